//! Lists, shows and deletes the state of keys.

use pando_node_api::mismatch;
use pando_protocol::keyed::KeyRow;
use pando_protocol::message::{Change, Found, Query, ViewAge};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::routes;

use super::mailboxes::{PurgeParams, PurgedJson, moved};
use super::pages::PageParams;
use super::reading::{StaleParams, outcome};
use super::request::ApiRequest;
use super::{ApiResult, ApiRoutes};
use crate::http::problem::HttpErrorKind;

pub fn routes() -> ApiRoutes {
    ApiRoutes::default()
        .routes(routes!(list_states, delete_states))
        .routes(routes!(get_state, delete_state))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct OneKeyParams {
    /// The key.
    key: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
struct KeysParams {
    /// Only the state of these keys. Repeat the parameter for each.
    #[param(required = false)]
    key: Vec<String>,
}

/// Lists the keys that have state or messages, in order and with their whole states.
#[utoipa::path(
    get, path = "/v1/states/{*path}", tag = "state",
    params(PageParams, StaleParams),
    responses((status = 200, body = Vec<KeyRow>))
)]
async fn list_states(request: ApiRequest) -> ApiResult {
    let of = request.path()?;
    let page = request.params::<PageParams>()?;
    let query = |after, limit, whole| Query::Keys {
        of: of.clone(),
        after,
        limit,
        whole,
    };
    let limit = page.limit()?;
    let (rows, view) = keys(&request, query(page.after.unwrap_or_default(), limit, true)).await?;
    let next = match rows.last() {
        Some(last) if !keys(&request, query(last.key.clone(), 1, false)).await?.0.is_empty() => {
            Some(form_urlencoded::byte_serialize(last.key.as_bytes()).collect::<String>())
        }
        _ => None,
    };
    Ok(request.linked(request.show(&rows, &view)?, next))
}

/// Shows the state of one key. A key without state is not found.
#[utoipa::path(
    get, path = "/v1/state/{*path}", tag = "state",
    params(OneKeyParams, StaleParams),
    responses((status = 200, body = KeyRow))
)]
async fn get_state(request: ApiRequest) -> ApiResult {
    let (row, view) = existing(&request).await?;
    request.show(&row, &view)
}

/// Deletes the state of one key for good. This is refused while a worker holds a message of the key.
#[utoipa::path(
    delete, path = "/v1/state/{*path}", tag = "state",
    params(OneKeyParams),
    responses((status = 200, body = PurgedJson))
)]
async fn delete_state(request: ApiRequest) -> ApiResult {
    let OneKeyParams { key } = request.params()?;
    let change = Change::DeleteStates {
        from: request.path()?,
        keys: Some(vec![key]),
    };
    request.caller.check_change(change.clone())?;
    // The cluster would refuse a key without state too, but a client could not tell that from a busy key.
    existing(&request).await?;
    outcome(&PurgedJson::new(moved(&request, change).await?))
}

/// Deletes the state of several keys, or of all keys, for good. Either all are deleted or none.
#[utoipa::path(
    delete, path = "/v1/states/{*path}", tag = "state",
    params(KeysParams, PurgeParams),
    responses((status = 200, body = PurgedJson))
)]
async fn delete_states(request: ApiRequest) -> ApiResult {
    let given = KeysParams {
        key: request.repeated("key"),
    };
    let from = request.path()?;
    let keys = Some(given.key).filter(|keys| !keys.is_empty());
    PurgeParams::confirm(&request, keys.is_some())?;
    outcome(&PurgedJson::new(
        moved(&request, Change::DeleteStates { from, keys }).await?,
    ))
}

/// The key that the request names, if it has state.
async fn existing(request: &ApiRequest) -> ApiResult<(KeyRow, ViewAge)> {
    let OneKeyParams { key } = request.params()?;
    let of = request.path()?;
    let (mut rows, view) = keys(
        request,
        Query::Key {
            of: of.clone(),
            key: key.clone(),
        },
    )
    .await?;
    let missing = || {
        HttpErrorKind::NotFound.because(format!(
            "the key {key:?} of {of} has no state: GET /v1/states{of} lists the keys"
        ))
    };
    Ok((rows.pop().filter(|row| row.bytes.is_some()).ok_or_else(missing)?, view))
}

async fn keys(request: &ApiRequest, query: Query) -> ApiResult<(Vec<KeyRow>, ViewAge)> {
    match request.read(query).await? {
        (Found::Keys { keys, .. }, view) => Ok((keys, view)),
        _ => Err(mismatch().into()),
    }
}
