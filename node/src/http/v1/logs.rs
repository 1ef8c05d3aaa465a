//! Streams the output of children as lines of JSON.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use futures_util::stream::unfold;
use pando_protocol::ids::Path;
use pando_protocol::json::LogJson;
use pando_protocol::logs::LogRequest;
use pando_protocol::message::Item;
use pando_protocol::timestamp;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};
use utoipa::{IntoParams, ToSchema};

use super::ApiResult;
use super::reading::json_line;
use super::request::{ApiRequest, parsed};
use crate::api::ItemStream;
use crate::http::problem::HttpProblem;

/// A refusal comes at once, but a followed log may be silent. The response begins after this time at the latest.
const FIRST_ITEMS: Duration = Duration::from_secs(3);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct LogParams {
    /// Keep sending new lines as they are written.
    #[serde(default)]
    follow: bool,
    /// Only this many of the newest lines of each child on each node. The default is 100, or all with `since`.
    tail: Option<u32>,
    /// Only lines since this time: an age such as `10m`, or a time such as `2026-12-24T14:30:00Z`.
    since: Option<String>,
}

/// One line of a stream of logs.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
enum LogItemJson {
    Line(LogJson),
    /// A remark, for example that a node cannot be reached.
    Note {
        note: String,
    },
    /// The stream ends early.
    Failed {
        problem: HttpProblem,
    },
}

/// Streams the output of the children at and below a path, one JSON object per line.
#[utoipa::path(
    get, path = "/v1/logs/{*path}", tag = "trees",
    params(LogParams),
    responses((status = 200, body = LogItemJson, content_type = "application/x-ndjson"))
)]
pub async fn read_logs(request: ApiRequest) -> ApiResult {
    let (LogParams { follow, tail, since }, path) = (request.params()?, request.path()?);
    let call = LogRequest::below(path.clone(), tail, follow, parsed(since.as_deref(), timestamp::since)?).into();
    let waiting = request.may_linger()?;
    let mut items = request.api.items(&request.caller, call).await?;
    let first = first_items(&mut items).await?;
    let body = unfold((Some(first), items, path, waiting), async |(first, mut items, path, waiting)| {
        let batch = if first.is_some() { first } else { items.next().await }?;
        let text: String = batch.into_iter().filter_map(|item| line(item, &path)).collect();
        Some((Ok::<_, Infallible>(text), (None, items, path, waiting)))
    });
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(body)).into_response())
}

/// Waits until it is clear whether the request is accepted. Notes may come before a refusal.
async fn first_items(items: &mut ItemStream) -> ApiResult<Vec<Item>> {
    let (end, mut first) = (Instant::now() + FIRST_ITEMS, Vec::new());
    while first.iter().all(|item| matches!(item, Item::Note(_)))
        && let Ok(Some(batch)) = timeout_at(end, items.next()).await
    {
        if let [Item::Failed(refusal)] = &batch[..] {
            return Err(refusal.clone().into());
        }
        first.extend(batch);
    }
    Ok(first)
}

fn line(item: Item, path: &Path) -> Option<String> {
    Some(json_line(&match item {
        Item::Log(line) => LogItemJson::Line(LogJson::new(line, path)),
        Item::Note(note) => LogItemJson::Note { note },
        Item::Failed(refusal) => LogItemJson::Failed { problem: refusal.into() },
        _ => return None,
    }))
}
