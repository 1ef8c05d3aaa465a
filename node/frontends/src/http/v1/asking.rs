//! Sends a message and waits for its reply.

use std::time::Duration;

use axum::body::Body;
use pando_node_api::mismatch;
use pando_protocol::mail::{Payload, Shown};
use pando_protocol::message::{Asked, Found, Query};
use pando_protocol::sentences;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use utoipa::{IntoParams, ToSchema};

use super::ApiResult;
use super::reading::outcome;
use super::request::{ApiRequest, wait_limit};
use super::sending::{ContextParams, KeyParams, MessageParams, RawBytes, single_message};
use crate::http::problem::HttpErrorKind;

const DEFAULT_WAIT: Duration = Duration::from_secs(30);
/// A free worker answers within milliseconds. The pauses between two looks grow from the first of these to the second.
const SHORTEST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct AskParams {
    /// How long to wait for the reply, at most `5m`.
    #[param(default = "30s")]
    timeout: Option<String>,
    /// Give up as soon as an attempt fails. The message is still retried.
    #[serde(default)]
    fail_fast: bool,
}

/// The reply of a worker.
#[derive(Serialize, ToSchema)]
struct ReplyJson {
    /// The id of the message.
    id: String,
    /// The reply, if there is one and it is UTF-8.
    reply: Option<String>,
    /// The reply, if it is not UTF-8.
    reply_base64: Option<String>,
}

/// Sends the body as one message, and waits for the reply of the worker.
#[utoipa::path(
    post, path = "/v1/ask/{*path}", tag = "messages",
    params(AskParams, MessageParams, KeyParams, ContextParams),
    request_body(content = RawBytes, content_type = "application/octet-stream"),
    responses((status = 200, body = ReplyJson))
)]
pub async fn ask(request: ApiRequest, body: Body) -> ApiResult {
    let AskParams { timeout, fail_fast } = request.params()?;
    let begun = Instant::now();
    let of = request.path()?;
    let by = request.caller.reply_name();
    let limit = wait_limit(timeout.as_deref(), DEFAULT_WAIT)?;
    let _waiting = request.may_linger()?;
    let (id, number, sent) = single_message(&request, body, Some(by.clone())).await?;
    // Attempts that ended before this request do not count for `fail_fast`.
    let mut tolerated = (sent.accepted > 0).then_some(0);
    let mut pause = SHORTEST_PAUSE;
    let mut seen = sentences::attempts(0, None);
    let (kind, why) = loop {
        sleep(pause).await;
        match request
            .read(Query::Asked {
                of: of.clone(),
                number,
                by: by.clone(),
            })
            .await
            .map(|(found, _)| found)
        {
            Ok(Found::Asked(Asked::Done { reply })) => return outcome(&ReplyJson::new(id, reply)),
            Ok(Found::Asked(Asked::Dead { why })) => break (HttpErrorKind::NoReply, why),
            Ok(Found::Asked(Asked::Unknown)) => break (HttpErrorKind::NoReply, sentences::REPLY_FORGOTTEN.into()),
            Ok(Found::Asked(Asked::Open { attempts, last })) => {
                seen = sentences::attempts(attempts, last.as_deref());
                if fail_fast && attempts > *tolerated.get_or_insert(attempts) {
                    break (HttpErrorKind::AttemptFailed, seen);
                }
            }
            Ok(_) => return Err(mismatch().into()),
            Err(problem) if problem.is_passing() => {}
            Err(problem) => return Err(problem),
        }
        pause = (pause * 3 / 2).min(LONGEST_PAUSE);
        if begun.elapsed() + pause > limit {
            break (HttpErrorKind::TimedOut, sentences::reply_is_late(limit, &seen));
        }
    };
    Err(kind.because(sentences::no_reply(&id, &of, &why)))
}

impl ReplyJson {
    fn new(id: String, reply: Option<Payload>) -> Self {
        let (reply, reply_base64) = match reply.as_ref().map(Payload::shown) {
            Some(Shown::Text(text)) => (Some(text), None),
            Some(Shown::Base64(encoded)) => (None, Some(encoded)),
            None => (None, None),
        };
        Self {
            id,
            reply,
            reply_base64,
        }
    }
}
