//! Defines the authenticated request that every handler gets, with methods to read its path, parameters and body.

use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::{FromRequestParts, Query, RawPathParams, Request};
use axum::http::header::CONTENT_ENCODING;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Uri};
use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use pando_node_api::{Api, Caller, REQUEST_LIMIT};
use pando_node_host::memory::Reserved;
use pando_protocol::ids::Path;
use pando_protocol::rejection::Rejection;
use pando_protocol::{human, input};
use serde::de::DeserializeOwned;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};

use super::{ApiResult, document};
use crate::http::credentials::authenticate;
use crate::http::problem::{HttpErrorKind, HttpProblem, malformed};
use crate::switch::switch;

/// Requests that wait or stream. They may take half of a port's connections, so health checks still get through.
const MAX_WAITING: usize = 256;
/// The longest wait that a request may ask for.
pub const MAX_WAIT: Duration = Duration::from_secs(300);

/// A route without a body reads this much of one, to see whether it has content.
const MAX_IDLE_BODY: usize = 64;

/// What the routes share.
pub struct RouteState {
    api: Arc<Api>,
    waiting: Arc<Semaphore>,
}

impl RouteState {
    pub fn new(api: Arc<Api>) -> Self {
        Self {
            api,
            waiting: Arc::new(Semaphore::new(MAX_WAITING)),
        }
    }
}

/// A request with a known caller and only documented parameters.
pub struct ApiRequest {
    pub api: Arc<Api>,
    pub caller: Caller,
    pub uri: Uri,
    headers: HeaderMap,
    /// The path or name in the route.
    subject: String,
    parameters: Vec<(String, String)>,
    waiting: Arc<Semaphore>,
}

impl FromRequestParts<Arc<RouteState>> for ApiRequest {
    type Rejection = HttpProblem;

    async fn from_request_parts(parts: &mut Parts, state: &Arc<RouteState>) -> ApiResult<Self> {
        let caller = Box::pin(authenticate(parts, &state.api)).await?;
        let in_route = RawPathParams::from_request_parts(parts, state)
            .await
            .map_err(malformed)?;
        Ok(Self {
            api: state.api.clone(),
            caller,
            uri: parts.uri.clone(),
            subject: in_route
                .iter()
                .next()
                .map(|(_, value)| value.to_owned())
                .unwrap_or_default(),
            parameters: documented_parameters(parts, &route_of(&parts.uri, &in_route))?,
            headers: std::mem::take(&mut parts.headers),
            waiting: state.waiting.clone(),
        })
    }
}

impl ApiRequest {
    /// The path in the route.
    pub fn path(&self) -> ApiResult<Path> {
        input::path(&self.subject).map_err(malformed)
    }

    /// The name in the route.
    pub fn name<T: FromStr<Err: Display>>(&self) -> ApiResult<T> {
        self.subject.parse().map_err(malformed)
    }

    /// A group of query parameters.
    pub fn params<T: DeserializeOwned>(&self) -> ApiResult<T> {
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(&self.parameters)
            .finish();
        let uri: Uri = format!("/?{query}").parse().map_err(malformed)?;
        Query::try_from_uri(&uri).map(|Query(params)| params).map_err(|error| {
            let why = std::error::Error::source(&error).map_or_else(|| error.body_text(), ToString::to_string);
            malformed(format!("a query parameter is wrong: {why}"))
        })
    }

    /// All values of a query parameter that may be repeated.
    pub fn repeated(&self, name: &str) -> Vec<String> {
        self.parameters
            .iter()
            .filter(|(given, _)| given == name)
            .map(|(_, value)| value.clone())
            .collect()
    }

    pub fn header(&self, name: &str) -> ApiResult<Option<&str>> {
        let text = self
            .headers
            .get(name)
            .map(|value| str::from_utf8(value.as_bytes()))
            .transpose();
        text.map_err(|_| malformed(format!("the header {name} is not UTF-8")))
    }

    /// Reads a body of at most `limit` bytes. Keep the reservation until the request is answered.
    pub async fn body(&self, body: Body, limit: usize) -> ApiResult<(Bytes, Reserved)> {
        if self
            .headers
            .get(CONTENT_ENCODING)
            .is_some_and(|encoding| encoding != "identity")
        {
            return Err(malformed(
                "compressed bodies are not supported: send the body without Content-Encoding",
            ));
        }
        let too_large = || {
            HttpErrorKind::TooLarge.because(format!("the body is too large: this route takes at most {limit} bytes"))
        };
        let length = body.size_hint().exact().unwrap_or(limit as u64);
        if length > limit as u64 {
            return Err(too_large());
        }
        let reserved = self.api.reserve_request(length as usize)?;
        match collect(Limited::new(body, limit)).await {
            Ok(Ok(collected)) => Ok((collected, reserved)),
            Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
            Ok(Err(error)) => Err(malformed(format!("the body cannot be read: {error}"))),
            Err(late) => Err(stalled(late)),
        }
    }

    /// The right to keep the connection for a wait or a stream.
    pub fn may_linger(&self) -> ApiResult<OwnedSemaphorePermit> {
        self.waiting.clone().try_acquire_owned().map_err(|_| {
            let why = format!("{MAX_WAITING} requests are waiting or streaming already");
            Rejection::Busy {
                node: self.api.own.clone(),
                why,
            }
            .into()
        })
    }
}

/// Reads an optional parameter with a parser of the command line.
pub fn parsed<T>(text: Option<&str>, parse: fn(&str) -> Result<T, String>) -> ApiResult<Option<T>> {
    text.map(parse).transpose().map_err(malformed)
}

/// Reads how long a request wants to wait.
pub fn wait_limit(text: Option<&str>, default: Duration) -> ApiResult<Duration> {
    let limit = parsed(text, human::parse_duration)?.unwrap_or(default);
    if limit > MAX_WAIT {
        return Err(malformed(format!(
            "a request may wait for at most {MAX_WAIT:?}: ask again after that time"
        )));
    }
    Ok(limit)
}

pub fn from_json<T: DeserializeOwned>(body: &[u8]) -> ApiResult<T> {
    serde_json::from_slice(input::without_bom(body))
        .map_err(|error| malformed(format!("the JSON in the body is wrong: {error}")))
}

/// The pattern of the route that matched. Every route has at most one parameter, which follows `/v1/KIND/`.
fn route_of(uri: &Uri, in_route: &RawPathParams) -> String {
    let parts: Vec<_> = uri.path().splitn(5, '/').skip(2).collect();
    match (in_route.iter().next(), &parts[..]) {
        (Some(("path", _)), [kind, ..]) => format!("/v1/{kind}/{{*path}}"),
        (Some((name, _)), [kind, _]) => format!("/v1/{kind}/{{{name}}}"),
        (Some((name, _)), [kind, _, action]) => format!("/v1/{kind}/{{{name}}}/{action}"),
        _ => uri.path().into(),
    }
}

/// Refuses unknown and empty parameters. If a mistyped filter or `dry_run` were ignored, a request would do more than was meant.
fn documented_parameters(parts: &Parts, route: &str) -> ApiResult<Vec<(String, String)>> {
    let Query(mut given) = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri).map_err(malformed)?;
    let Some(inputs) = document::inputs_of(&parts.method, route) else {
        return Ok(given);
    };
    for (name, value) in &mut given {
        let known = &inputs.parameters;
        if !known.contains(name) {
            let known = if known.is_empty() {
                "none".into()
            } else {
                known.join(", ")
            };
            return Err(malformed(format!(
                "unknown parameter {name:?}: this route takes {known}"
            )));
        }
        if value.is_empty() {
            return Err(malformed(format!(
                "the parameter {name} has no value: write {name}=VALUE, with %23 for a #"
            )));
        }
        if inputs.switches.contains(name) {
            *value = switch(value)
                .map_err(|why| malformed(format!("the parameter {name} is wrong: {why}")))?
                .to_string();
        }
    }
    Ok(given)
}

/// Refuses a body with content if the route reads none. Such a body most likely holds parameters that would narrow the request.
pub async fn without_unread_body(request: Request) -> ApiResult<Request> {
    if request.body().is_end_stream() {
        return Ok(request);
    }
    let (mut parts, body) = request.into_parts();
    let in_route = RawPathParams::from_request_parts(&mut parts, &())
        .await
        .map_err(malformed)?;
    let inputs = document::inputs_of(&parts.method, &route_of(&parts.uri, &in_route));
    let Some(inputs) = inputs.filter(|inputs| !inputs.has_body) else {
        return Ok(Request::from_parts(parts, body));
    };
    if let Ok(text) = collect(Limited::new(body, MAX_IDLE_BODY)).await.map_err(stalled)? {
        let marks: Vec<u8> = input::without_bom(&text)
            .iter()
            .copied()
            .filter(|one| !one.is_ascii_whitespace())
            .collect();
        if matches!(&marks[..], b"" | b"{}" | b"null") {
            return Ok(Request::from_parts(parts, Body::empty()));
        }
    }
    let advice = match inputs.parameters.join(", ") {
        names if names.is_empty() => "it has no parameters either, so leave the body out".into(),
        names => format!("put its parameters ({names}) into the query, as in ?NAME=VALUE"),
    };
    Err(malformed(format!(
        "this route takes no body: {advice}; nothing was changed"
    )))
}

fn stalled(_: Elapsed) -> HttpProblem {
    HttpErrorKind::SlowRequest.because(format!("the body made no progress for {REQUEST_LIMIT:?}"))
}

/// Reads a body for as long as it makes progress.
async fn collect(mut body: Limited<Body>) -> Result<Result<Bytes, axum::BoxError>, Elapsed> {
    let mut whole = Vec::new();
    let mut counted = 0;
    let mut until = Instant::now() + REQUEST_LIMIT;
    while let Some(frame) = timeout_at(until, body.frame()).await? {
        match frame {
            Ok(frame) => whole.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Err(error) => return Ok(Err(error)),
        }
        if whole.len() - counted >= pando_client::frames::PROGRESS_BYTES {
            counted = whole.len();
            until = Instant::now() + REQUEST_LIMIT;
        }
    }
    Ok(Ok(whole.into()))
}
