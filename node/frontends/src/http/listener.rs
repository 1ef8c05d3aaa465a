//! Accepts HTTP connections, with or without TLS, and limits their number and their time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::Uri;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use super::tls::HttpsAcceptor;
use crate::http_peer::HttpPeer;

/// Open connections of one port. Further ones wait in the kernel's queue.
const MAX_CONNECTIONS: usize = 512;
/// The bytes of a request line and its headers. Hyper may accept up to twice as many.
const MAX_HEAD: usize = 64 << 10;
/// A connection is closed if the head of its next request has not arrived in this time.
const IDLE_LIMIT: Duration = Duration::from_secs(20);
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(5);
/// A connection is closed if its client takes no data for this long.
const STALL_LIMIT: Duration = Duration::from_secs(30);
/// A refused client may go on sending for this long. Closing earlier would reset the connection and lose the refusal.
const LINGER: Duration = Duration::from_secs(2);
/// If accepting fails, file descriptors are usually short. Trying again at once would not help.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves one port until `stop`.
pub(super) async fn accept(
    listener: TcpListener,
    tls: Option<Arc<HttpsAcceptor>>,
    routes: Router,
    stop: CancellationToken,
) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return connections.shutdown().await,
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((stream, address)) => _ = connections.spawn(connection(stream, address, tls.clone(), routes.clone())),
                Err(error) => {
                    tracing::debug!(%error, "an HTTP connection was not accepted");
                    sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
}

async fn connection(stream: TcpStream, address: SocketAddr, tls: Option<Arc<HttpsAcceptor>>, routes: Router) {
    // These fail only if the connection is gone already.
    _ = stream.set_nodelay(true);
    _ = sockopt::set_tcp_user_timeout(&stream, STALL_LIMIT.as_millis() as u32);
    _ = sockopt::set_tcp_keepidle(&stream, STALL_LIMIT).and(sockopt::set_socket_keepalive(&stream, true));
    let (mut stream, certificate) = match &tls {
        None => (Either::Left(stream), None),
        Some(tls) => match timeout(HANDSHAKE_LIMIT, tls.accept(stream))
            .await
            .unwrap_or_else(|late| Err(late.into()))
        {
            Ok((stream, certificate)) => (Either::Right(stream), certificate),
            Err(error) => return tracing::debug!(%address, %error, "a TLS handshake failed"),
        },
    };
    let served = requests(
        &mut stream,
        HttpPeer {
            address,
            is_tls: tls.is_some(),
            certificate,
        },
        routes,
    )
    .await;
    // Proxies often speak HTTP/1.0, in which a close is the regular end of a stream. Only a reset says that it broke off.
    if served.is_err_and(|error| error.is_user()) {
        let socket = match &stream {
            Either::Left(plain) => plain,
            Either::Right(encrypted) => encrypted.get_ref().0,
        };
        _ = sockopt::set_socket_linger(socket, Some(Duration::ZERO));
    }
}

/// The same URI without the slashes that joining URLs leaves in front of a route of the API, or behind it.
fn tidied(uri: &Uri) -> Option<Uri> {
    let path = uri.path().trim_start_matches('/');
    let path = path
        .strip_suffix('/')
        .filter(|rest| !rest.ends_with('/'))
        .unwrap_or(path);
    if !path.starts_with("v1/") || path.len() + 1 == uri.path().len() {
        return None;
    }
    format!(
        "/{path}{}",
        uri.query().map(|query| format!("?{query}")).unwrap_or_default()
    )
    .parse()
    .ok()
}

async fn requests(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    peer: HttpPeer,
    routes: Router,
) -> hyper::Result<()> {
    let routes = TowerToHyperService::new(routes);
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(peer.clone());
        if let Some(uri) = tidied(request.uri()) {
            *request.uri_mut() = uri;
        }
        routes.call(request)
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(IDLE_LIMIT)
        .max_buf_size(MAX_HEAD);
    http.serve_connection(TokioIo::new(&mut stream), service).await?;
    _ = timeout(LINGER, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io;

    use axum::body::Body;
    use axum::routing::get;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_stream_that_breaks_off_does_not_look_complete_in_http_1_0() {
        let broken =
            async || Body::from_stream(futures_util::stream::iter([Ok("half"), Err(io::Error::other("lost"))]));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        tokio::spawn(accept(
            listener,
            None,
            Router::new().route("/", get(broken)),
            CancellationToken::new(),
        ));
        client.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
        assert_eq!(
            client.read_to_end(&mut Vec::new()).await.unwrap_err().kind(),
            io::ErrorKind::ConnectionReset
        );
    }
}
