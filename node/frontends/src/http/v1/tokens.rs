//! Creates, lists and revokes tokens.

use pando_protocol::ids::TokenName;
use pando_protocol::input;
use pando_protocol::json::NewTokenJson;
use pando_protocol::message::{Change, Query};
use pando_protocol::token::{DEFAULT_TOKEN_DAYS, ListedToken, TokenChange, TokenHash, TokenRole, new_secret};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::routes;

use super::children::{ChangedJson, changed};
use super::pages::PageParams;
use super::reading::{StaleParams, outcome, read};
use super::request::{ApiRequest, parsed};
use super::{ApiResult, ApiRoutes};
use crate::http::problem::HttpErrorKind;

pub fn routes() -> ApiRoutes {
    ApiRoutes::default()
        .routes(routes!(list_tokens))
        .routes(routes!(create_token, revoke_token))
}

/// Lists the tokens without their secrets.
#[utoipa::path(
    get, path = "/v1/tokens", tag = "tokens",
    params(PageParams, StaleParams),
    responses((status = 200, body = Vec<ListedToken>))
)]
async fn list_tokens(request: ApiRequest) -> ApiResult {
    let (rows, view) = read!(request, Query::ListedTokens, ListedTokens);
    request.page(rows, |row| row.name.as_str(), &view)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct TokenParams {
    /// What the token allows.
    role: TokenRole,
    /// Allow only requests about this path and what lies below it.
    path: Option<String>,
    /// For how many days the token is valid.
    #[param(minimum = 1, maximum = 3_650, default = 30)]
    days: Option<u32>,
}

/// Creates a token. Its secret cannot be shown again.
#[utoipa::path(
    post, path = "/v1/tokens/{token}", tag = "tokens",
    params(TokenParams),
    responses((status = 200, body = NewTokenJson))
)]
async fn create_token(request: ApiRequest) -> ApiResult {
    let TokenParams { role, path, days } = request.params()?;
    let name = request.name::<TokenName>()?;
    let path = parsed(path.as_deref(), input::path)?;
    let days = days.unwrap_or(DEFAULT_TOKEN_DAYS);
    let token = new_secret().map_err(|error| HttpErrorKind::Internal.because(error))?;
    let change = TokenChange::Create {
        name: name.clone(),
        role,
        path,
        days,
        hash: TokenHash::of(&token),
    };
    request.api.change(&request.caller, Change::Token(change)).await?;
    outcome(&NewTokenJson { name, token })
}

/// Revokes a token.
#[utoipa::path(delete, path = "/v1/tokens/{token}", tag = "tokens", responses((status = 200, body = ChangedJson)))]
async fn revoke_token(request: ApiRequest) -> ApiResult {
    changed(&request, Change::Token(TokenChange::Revoke(request.name()?))).await
}
