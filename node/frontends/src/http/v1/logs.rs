//! Streams the output of children as lines of JSON, or as server-sent events.

use std::convert::Infallible;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use futures_util::stream::unfold;
use pando_node_api::ItemStream;
use pando_protocol::ids::Path;
use pando_protocol::json::LogJson;
use pando_protocol::logs::{LogPositions, LogProgress, LogRequest, LogResume};
use pando_protocol::message::Item;
use pando_protocol::{codec, human, timestamp};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout, timeout_at};
use utoipa::{IntoParams, ToSchema};

use super::ApiResult;
use super::reading::json_line;
use super::request::{ApiRequest, parsed};
use super::streams::{EVENT_STREAM, KEEP_ALIVE, streamed};
use crate::http::problem::{HttpErrorKind, HttpProblem, malformed};

/// A refusal comes at once, but a followed log may be silent. The response begins after this time at the latest.
const FIRST_ITEMS: Duration = Duration::from_secs(3);
/// The id of an event holds the position in each log. In base64 it must fit into the 8 KiB that proxies allow for a header.
const MAX_ID_BYTES: usize = 5_000;
const MAX_RESUMED_LOGS: usize = 100;
/// The id of all events if the positions do not fit.
const NO_POSITION: &str = "none";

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
    /// Only lines up to this time, at which `tail` then ends. It cannot be combined with `follow`.
    until: Option<String>,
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
///
/// With `Accept: text/event-stream`, each object is the `data` of a server-sent event, and the stream can be resumed exactly.
#[utoipa::path(
    get, path = "/v1/logs/{*path}", tag = "trees",
    params(
        LogParams,
        ("Last-Event-ID" = Option<String>, Header, nullable = false, description = "Continues after the event with this `id`."),
    ),
    responses((status = 200, content((LogItemJson = "application/x-ndjson"), (String = "text/event-stream"))))
)]
pub async fn read_logs(request: ApiRequest) -> ApiResult {
    let LogParams {
        follow,
        tail,
        since,
        until,
    } = request.params()?;
    let path = request.path()?;
    let mut call = LogRequest::below(path.clone(), tail, follow, parsed(since.as_deref(), timestamp::since)?);
    call.options.until = parsed(until.as_deref(), timestamp::since)?;
    timestamp::check_span(call.options.since, call.options.until, follow).map_err(malformed)?;
    call.options.resume = request
        .header("last-event-id")?
        .filter(|id| !id.is_empty())
        .map(position_of)
        .transpose()?;
    let wants_events = request
        .header("accept")?
        .is_some_and(|kinds| kinds.to_ascii_lowercase().contains(EVENT_STREAM));
    let progress = wants_events.then(|| LogProgress::new(call.clone(), Duration::from_millis(human::now())));
    let waiting = request.may_linger()?;
    let mut items = request.api.items(&request.caller, call.into()).await?;
    let first = first_items(&mut items).await?;
    let begin = (Some(first), items, LogText { path, progress }, waiting);
    let body = unfold(begin, async |(first, mut items, mut form, waiting)| {
        let batch = if first.is_some() {
            first
        } else {
            timeout(KEEP_ALIVE, items.next()).await.unwrap_or(Some(vec![]))
        };
        Some((Ok::<_, Infallible>(form.of(batch?)), (None, items, form, waiting)))
    });
    Ok(streamed(
        if wants_events {
            EVENT_STREAM
        } else {
            "application/x-ndjson"
        },
        body,
    ))
}

/// Turns the items of one stream into text.
struct LogText {
    path: Path,
    /// Only server-sent events have it.
    progress: Option<LogProgress>,
}

impl LogText {
    /// The text for these items, or a sign of life if there are none.
    fn of(&mut self, batch: Vec<Item>) -> String {
        let Some(progress) = &mut self.progress else {
            // An empty line would break clients that parse every line. A blank in front of the next object does not.
            return if batch.is_empty() {
                " ".into()
            } else {
                batch.into_iter().filter_map(|item| line(item, &self.path)).collect()
            };
        };
        let mut text = String::from(if batch.is_empty() { ": waiting\n\n" } else { "" });
        for item in batch {
            progress.receive(&item);
            let kind = if matches!(item, Item::Failed(_)) {
                "event: problem\n"
            } else {
                ""
            };
            let data = line(item, &self.path)
                .map(|json| format!("{kind}data: {json}"))
                .unwrap_or_default();
            text += &format!("id: {}\n{data}\n", id_of(progress.position()));
        }
        text
    }
}

fn id_of(position: &LogResume) -> String {
    // Counting first spares a large tree the encoding for each line.
    let is_small = position.positions.values().map(LogPositions::len).sum::<usize>() <= MAX_RESUMED_LOGS;
    let encoded = is_small.then(|| codec::encode::<MAX_ID_BYTES>(position).ok()).flatten();
    encoded.map_or_else(|| NO_POSITION.into(), |bytes| BASE64_URL_SAFE_NO_PAD.encode(bytes))
}

fn position_of(id: &str) -> ApiResult<LogResume> {
    if id == NO_POSITION {
        let why = "this stream has too many logs to be resumed: ask again with `since`, or follow a narrower path";
        return Err(HttpErrorKind::TooOld.because(why));
    }
    let position = BASE64_URL_SAFE_NO_PAD
        .decode(id)
        .ok()
        .and_then(|bytes| codec::decode::<_, MAX_ID_BYTES>(&bytes).ok());
    position.ok_or_else(|| malformed("Last-Event-ID is no id from a stream of logs: send the last id unchanged"))
}

/// Waits until it is clear whether the request is accepted. Notes may come before a refusal.
async fn first_items(items: &mut ItemStream) -> ApiResult<Vec<Item>> {
    let end = Instant::now() + FIRST_ITEMS;
    let mut first = Vec::new();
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
        Item::Failed(refusal) => LogItemJson::Failed {
            problem: refusal.into(),
        },
        _ => return None,
    }))
}
