//! Serves the HTTP ports of a node.
//!
//! ```text
//!   --http, any address ───────────► health and metrics
//!   --http on loopback, --https ─┬─► health and metrics
//!                                └─► rate limit ──► /v1, /ui ──► api::answer
//! ```
//!
//! The routes only translate. Permissions, forwarding and freshness belong to [`pando_node_api`].

mod credentials;
mod health;
mod listener;
mod problem;
mod rate;
mod text_format;
mod tls;
mod v1;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use axum::middleware::from_fn_with_state;
use axum::routing::any;
use axum::{Extension, Router};
use futures_util::future::{BoxFuture, join_all};
use pando_node_api::Api;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use self::credentials::ViewerCheck;
pub use self::health::{HttpState, SCRAPE_QUEUE_LIMIT};
use self::problem::{HttpErrorKind, HttpProblem};
use self::rate::RequestRate;
pub use self::text_format::prefers_plain_text;
use self::tls::HttpsAcceptor;
pub use self::v1::openapi;
use crate::web::{self, Dashboard};

/// The HTTP port with TLS.
#[derive(Debug, Clone)]
pub struct HttpsConfig {
    /// Where it listens.
    pub address: SocketAddr,
    /// The file with its certificate chain.
    pub certificate: PathBuf,
    /// The file with its private key.
    pub key: PathBuf,
}

/// The open HTTP ports of a node.
pub struct HttpPorts {
    ports: Vec<(TcpListener, Option<Arc<HttpsAcceptor>>)>,
    rate: u32,
}

impl HttpPorts {
    /// Opens the configured ports, or returns `None` if there are none. `rate` is the value of `--http-rate`, and
    /// `identity` is the folder with the certificate of the node.
    pub async fn open(
        http: Option<SocketAddr>,
        https: Option<&HttpsConfig>,
        rate: u32,
        identity: &Path,
        cluster: &str,
    ) -> Result<Option<Self>> {
        let mut ports = Vec::new();
        if let Some(address) = http {
            let advice = || format!("cannot serve metrics and health on {address}: choose another --http");
            ports.push((TcpListener::bind(address).await.with_context(advice)?, None));
        }
        if let Some(https) = https {
            let tls =
                HttpsAcceptor::new(https, identity, cluster).context("cannot use --https-cert and --https-key")?;
            let advice = || format!("cannot serve the HTTP API on {}: choose another --https", https.address);
            ports.push((
                TcpListener::bind(https.address).await.with_context(advice)?,
                Some(Arc::new(tls)),
            ));
        }
        Ok((!ports.is_empty()).then_some(Self { ports, rate }))
    }

    /// Checks that [`Self::open`] could read the certificate for HTTPS.
    pub fn check(https: &HttpsConfig, identity: &Path, cluster: &str) -> Result<()> {
        HttpsAcceptor::new(https, identity, cluster)
            .map(drop)
            .context("cannot use --https-cert and --https-key")
    }

    /// Serves until `stop`.
    pub fn serve(
        self,
        node_state: HttpState,
        api: Arc<Api>,
        dashboard: Arc<Dashboard>,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(self.serve_ports(node_state, api, dashboard, stop))
    }

    async fn serve_ports(
        self,
        node_state: HttpState,
        api: Arc<Api>,
        dashboard: Arc<Dashboard>,
        stop: CancellationToken,
    ) {
        let health = health::routes(node_state);
        let rate = Arc::new(RequestRate::new(self.rate));
        let private = private_routes(&api, dashboard).layer(from_fn_with_state(rate.clone(), rate::limit));
        let ports = self.ports.into_iter().map(|(port, tls)| {
            let is_loopback = port
                .local_addr()
                .is_ok_and(|address| address.ip().to_canonical().is_loopback());
            let takes_credentials = tls.is_some() || is_loopback;
            let further = if takes_credentials { private.clone() } else { refusals() };
            let check = ViewerCheck {
                api: api.clone(),
                rate: rate.clone(),
                takes_credentials,
            };
            let routes = health.clone().layer(Extension(check)).merge(further).fallback(no_route);
            listener::accept(port, tls, routes, stop.clone())
        });
        join_all(ports).await;
    }
}

/// The routes that take credentials, which must not cross a network unencrypted.
fn private_routes(api: &Arc<Api>, dashboard: Arc<Dashboard>) -> Router {
    v1::router(api.clone()).merge(web::router(dashboard))
}

async fn no_route() -> HttpProblem {
    HttpErrorKind::NoRoute
        .because("there is no such route: a node has /healthz, /readyz, /metrics, /ui/ and the API below /v1/")
}

fn refusals() -> Router {
    let why = "without TLS the API is served only if --http is a loopback address: start the node with --https, and use that port";
    Router::new().route(
        "/v1/{*rest}",
        any(move || async move { HttpErrorKind::TlsRequired.because(why) }),
    )
}
