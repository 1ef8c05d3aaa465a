//! Shows the status and the result of one message, and cancels it.

use pando_node_api::mismatch;
use pando_protocol::mail::{CancelReport, StatusReport};
use pando_protocol::message::{Change, MailChanged, Query};
use utoipa_axum::routes;

use super::mailboxes::IdParams;
use super::reading::{StaleParams, outcome, read};
use super::request::ApiRequest;
use super::{ApiResult, ApiRoutes};

pub fn routes() -> ApiRoutes {
    ApiRoutes::default()
        .routes(routes!(get_result))
        .routes(routes!(cancel_message))
}

/// Shows what has become of a message, with its reply. To a producer, the messages of others are `unknown`.
#[utoipa::path(
    get, path = "/v1/result/{*path}", tag = "messages",
    params(IdParams, StaleParams),
    responses((status = 200, body = StatusReport))
)]
async fn get_result(request: ApiRequest) -> ApiResult {
    let IdParams { id } = request.params()?;
    let query = Query::MessageStatus {
        of: request.path()?,
        id: id.clone(),
        by: request.caller.requester(),
    };
    let (status, view) = read!(request, query, MessageStatus);
    request.show(&StatusReport::new(id, status), &view)
}

/// Cancels a message that is scheduled, waits or runs. For any other, the field `cancelled` is false.
#[utoipa::path(
    post, path = "/v1/cancel/{*path}", tag = "messages",
    params(IdParams),
    responses((status = 200, body = CancelReport))
)]
async fn cancel_message(request: ApiRequest) -> ApiResult {
    let IdParams { id } = request.params()?;
    let change = Change::CancelMessage {
        of: request.path()?,
        id: id.clone(),
        by: request.caller.requester(),
    };
    match request.api.change(&request.caller, change).await?.mail {
        Some(MailChanged::Cancelled(cancellation)) => outcome(&CancelReport::new(id, cancellation)),
        _ => Err(mismatch().into()),
    }
}
