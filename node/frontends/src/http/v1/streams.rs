//! Defines the headers and keep-alive interval that let streamed answers pass through a proxy.

use std::time::Duration;

use axum::BoxError;
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::TryStream;

/// A silent stream sends a sign of life this often, so that proxies keep it open.
pub const KEEP_ALIVE: Duration = Duration::from_secs(15);
pub const EVENT_STREAM: &str = "text/event-stream";

/// An answer that a proxy passes on piece by piece, instead of collecting it in memory or on its disk.
pub fn streamed<S>(content_type: &'static str, pieces: S) -> Response
where
    S: TryStream<Ok: Into<Bytes>, Error: Into<BoxError>> + Send + 'static,
{
    (
        [(CONTENT_TYPE, content_type)],
        [("x-accel-buffering", "no")],
        Body::from_stream(pieces),
    )
        .into_response()
}
