//! Serves browsers that talk to this node directly.
//! They log in with a token or a client certificate, or a proxy adds a token for them.

use std::sync::Arc;
use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use axum::response::Response;
use axum::routing::any;
use axum::{Extension, Router};
use pando_client::page::{self, MAX_FORM, PageRequest, PageResponse};
use pando_protocol::message::Freshness;
use pando_protocol::rejection::Rejection;
use pando_protocol::token::TokenRefusal;
use tokio::time::timeout;

use super::address::PageAddress;
use super::pages::PageContent;
use super::{Dashboard, assets, pages};
use crate::http_peer::HttpPeer;

/// The time for a form to arrive.
const FORM_LIMIT: Duration = Duration::from_secs(10);

/// The routes of the web page.
pub fn router(dashboard: Arc<Dashboard>) -> Router {
    let paths = ["/", "/ui", "/ui/", "/ui/{*page}"];
    paths
        .into_iter()
        .fold(Router::new(), |router, path| router.route(path, any(serve)))
        .with_state(dashboard)
}

async fn serve(
    State(dashboard): State<Arc<Dashboard>>,
    Extension(peer): Extension<HttpPeer>,
    request: Request,
) -> Response<String> {
    let (head, body) = request.into_parts();
    let Ok(body) = timeout(FORM_LIMIT, to_bytes(body, MAX_FORM)).await else {
        return PageResponse::text(408, "The form did not arrive in time. Nothing was changed.").into_http();
    };
    let request = match PageRequest::from_http(&head, body.ok().as_deref()) {
        Ok(request) => request,
        Err(response) => return response.into_http(),
    };
    let peer = HttpPeer {
        is_tls: peer.is_tls || page::came_over_https(&head.headers),
        ..peer
    };
    let response = dashboard.respond_to_browser(&request, &head.headers, peer).await;
    response
        .unwrap_or_else(|refusal| dashboard.notice(None, pages::refusal(&refusal)))
        .into_http()
}

/// The token of Pando in the header `Authorization`. A login proxy may pass on credentials of its own there.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, secret) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    Some(secret.trim()).filter(|secret| scheme.eq_ignore_ascii_case("bearer") && secret.starts_with("pando_"))
}

impl Dashboard {
    async fn respond_to_browser(
        &self,
        request: &PageRequest,
        headers: &HeaderMap,
        peer: HttpPeer,
    ) -> Result<PageResponse, Rejection> {
        if let Some(asset) = assets::find(request) {
            return Ok(asset);
        }
        self.api.is_current()?;
        match (request.page.as_str(), &request.form) {
            ("login", Some(form)) => return self.log_in(&PageAddress::parse("login", form), peer.is_tls).await,
            ("login", None) => return Ok(self.login_form(&PageAddress::parse("login", &request.query), None)),
            ("logout", Some(_)) => {
                return Ok(PageResponse::redirect("./login").with_cookie(&self.cookie_name(), "", peer.is_tls));
            }
            _ => {}
        }
        let holder = match bearer(headers).or_else(|| page::cookie(headers, &self.cookie_name())) {
            Some(token) if request.form.is_none() && request.version.is_some() => self.api.recognize(token).await?,
            Some(token) => self.api.authenticate(token).await?,
            None => None,
        };
        // A login form would not help, because the header counts before the cookie.
        if holder.is_none() && bearer(headers).is_some() {
            let refusal = pages::refusal(&TokenRefusal::Invalid.into());
            return Ok(self
                .notice(None, PageContent { status: 401, ..refusal })
                .with("www-authenticate", "Bearer"));
        }
        let Some(caller) = holder.or(peer.certificate) else {
            let login = PageAddress::of("login")
                .with("page", &request.page)
                .with("query", &request.query);
            return Ok(PageResponse::redirect(&login.to_string()));
        };
        Ok(self.respond(&caller, request).await)
    }

    async fn log_in(&self, form: &PageAddress, is_tls: bool) -> Result<PageResponse, Rejection> {
        let token = form.text("token");
        let Some(caller) = self.api.authenticate(token).await? else {
            return Ok(self.login_form(form, Some("This token is unknown, has expired or was revoked.")));
        };
        if self.api.inspect(&caller, Freshness::Stale).await.is_err() {
            let message = "This token may not read. The page needs the role viewer, operator or admin.";
            return Ok(self.login_form(form, Some(message)));
        }
        let next = PageAddress::parse(form.text("page"), form.text("query"));
        Ok(PageResponse::redirect(&next.to_string()).with_cookie(&self.cookie_name(), token, is_tls))
    }

    fn login_form(&self, address: &PageAddress, message: Option<&str>) -> PageResponse {
        self.notice(None, pages::login(address, message))
    }

    fn cookie_name(&self) -> String {
        format!("pando-token-{}", self.api.cluster)
    }
}
