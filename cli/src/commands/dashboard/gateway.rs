//! Listens for a browser on loopback, and passes its requests to the cluster with the user's certificate.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, anyhow};
use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::response::Response;
use pando_client::identity::Identity;
use pando_client::page::{self, MAX_FORM, PageRequest, PageResponse};
use pando_client::{Client, tls};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::context::Context;
use crate::exit::Failure;

/// A running gateway. It stops listening when it is dropped.
pub struct PageGateway {
    state: Arc<GatewayState>,
    _server: JoinSet<std::io::Result<()>>,
}

struct GatewayState {
    client: Client,
    address: SocketAddr,
    /// Other users of this machine can reach the port too, so a browser must know this secret.
    key: String,
    single_use_key: String,
    is_used: AtomicBool,
}

impl PageGateway {
    /// Starts to listen. Port 0 stands for a free port.
    pub async fn start(context: &Context, port: u16) -> Result<Self, Failure> {
        let client = Client::new(
            Identity::load(&context.identity).map_err(Failure::usage)?,
            context.endpoints.clone(),
        )?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
            .await
            .with_context(|| format!("cannot listen on 127.0.0.1:{port} (choose another --port, or leave it out)"))
            .map_err(Failure::failed)?;
        let address = listener.local_addr().map_err(Failure::failed)?;
        let key = random_key()?;
        let single_use_key = random_key()?;
        let state = Arc::new(GatewayState {
            client,
            address,
            key,
            single_use_key,
            is_used: AtomicBool::new(false),
        });
        let mut server = JoinSet::new();
        server.spawn(axum::serve(listener, Router::new().fallback(serve).with_state(state.clone())).into_future());
        Ok(Self { state, _server: server })
    }

    /// Fetches the first page once.
    pub async fn check(&self) -> Result<(), Failure> {
        self.state.client.page(&PageRequest::default()).await?;
        Ok(())
    }

    /// The link that logs a browser in.
    pub fn link(&self) -> String {
        self.link_with(&self.state.key)
    }

    /// A link that works once. It is for the command line of a browser, which other users can read.
    pub fn single_use_link(&self) -> String {
        self.link_with(&self.state.single_use_key)
    }

    fn link_with(&self, key: &str) -> String {
        format!("http://{}/ui/?key={key}", self.state.address)
    }
}

async fn serve(State(state): State<Arc<GatewayState>>, request: Request) -> Response<String> {
    state
        .respond(request)
        .await
        .unwrap_or_else(|refusal| refusal)
        .into_http()
}

impl GatewayState {
    async fn respond(&self, request: Request) -> Result<PageResponse, PageResponse> {
        let (head, body) = request.into_parts();
        let request = PageRequest::from_http(&head, to_bytes(body, MAX_FORM).await.ok().as_deref())?;
        // All ports of a host share their cookies.
        let cookie = format!("pando-{}", self.address.port());
        if request.query.strip_prefix("key=").is_some_and(|key| self.admits(key)) {
            return Ok(PageResponse::redirect("./").with_cookie(&cookie, &self.key, false));
        }
        if !page::cookie(&head.headers, &cookie).is_some_and(|key| is_same(key, &self.key)) {
            let advice = "You are not logged in. Open the whole link that `pando dashboard` or `pando dev` printed.";
            return Err(PageResponse::text(401, advice));
        }
        self.client.page(&request).await.map_err(|error| {
            let response = PageResponse::text(503, &format!("pando: {error}"));
            if request.form.is_none() {
                response.with("refresh", "3")
            } else {
                response
            }
        })
    }

    fn admits(&self, key: &str) -> bool {
        is_same(key, &self.key) || (is_same(key, &self.single_use_key) && !self.is_used.swap(true, Ordering::Relaxed))
    }
}

/// Compares in a time that does not depend on the first difference.
fn is_same(given: &str, secret: &str) -> bool {
    let differences = given
        .bytes()
        .zip(secret.bytes())
        .fold(0, |all, (a, b)| std::hint::black_box(all | (a ^ b)));
    given.len() == secret.len() && differences == 0
}

fn random_key() -> Result<String, Failure> {
    let mut bytes = [0; 16];
    let filled = tls::provider().secure_random.fill(&mut bytes);
    filled.map_err(|_| Failure::failed(anyhow!("the system gives no random numbers")))?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}
