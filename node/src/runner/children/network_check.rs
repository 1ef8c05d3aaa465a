//! HTTP and TCP checks. They need no process, use no proxy and follow no redirect.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::Request;
use hyper::body::Incoming;
use hyper::header::{ACCEPT, CONNECTION, HOST, USER_AGENT};
use hyper_util::rt::TokioIo;
use pando_protocol::spec::NetworkCheck;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::ports::RunPorts;
use super::probe::{CheckResult, TAIL_BYTES, in_one_line};

/// So much of a body is read. Servers log an error if a client leaves before the end.
const BODY_BYTES: usize = 64 << 10;
/// The status decides, so a body that is slow or endless gets only this long.
const BODY_LIMIT: Duration = Duration::from_millis(200);

/// Runs one check.
pub async fn run(check: &NetworkCheck, ports: &RunPorts, limit: Duration) -> CheckResult {
    let own_port = ports.number(check.port_name.as_deref());
    let address = format!("{}:{}", check.host, check.port.or(own_port).ok_or("has no port")?);
    let (end, late) = (Instant::now() + limit, |_| format!("got no answer from {address} within {limit:?}"));
    let stream = timeout_at(end, TcpStream::connect(&address)).await.map_err(late)?;
    let stream = stream.map_err(|error| format!("could not connect to {address}: {error}"))?;
    let Some(path) = &check.path else { return Ok(()) };

    let broken = |error: hyper::Error| format!("got no HTTP answer from {address}: {error}");
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(broken)?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let request = Request::get(path).header(HOST, &address).header(USER_AGENT, "pando-check").header(ACCEPT, "*/*");
    let request = request.header(CONNECTION, "close").body(Empty::<Bytes>::new());
    let request = request.map_err(|error| format!("has a URL that is not valid: {error}"))?;
    let response = timeout_at(end, sender.send_request(request)).await.map_err(late)?.map_err(broken)?;
    let status = response.status();
    let body = beginning(response.into_body()).await;
    if status.is_success() || status.is_redirection() {
        return Ok(());
    }
    Err(format!("got HTTP {status} from {address}{}{body}", if body.is_empty() { "" } else { ": " }))
}

async fn beginning(mut body: Incoming) -> String {
    let (end, mut bytes) = (Instant::now() + BODY_LIMIT, Vec::new());
    while bytes.len() < BODY_BYTES
        && let Ok(Some(Ok(frame))) = timeout_at(end, body.frame()).await
    {
        bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
    }
    let cut = if bytes.len() > TAIL_BYTES { "…" } else { "" };
    in_one_line(&bytes[..bytes.len().min(TAIL_BYTES)]) + cut
}
