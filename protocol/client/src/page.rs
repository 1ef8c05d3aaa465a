//! Defines requests for the web page, and their translation from and to HTTP.
//!
//! A browser talks either to a node or to `pando dashboard`. Both use this module, so both make the same checks and
//! send the same headers. To fetch a page from a node, a client sends a [`PageRequest`] on a stream of
//! [`Channel::Page`](crate::message::Channel::Page). The node answers at once with a [`PageReceipt`], and then with a
//! [`PageResponse`].

use http::header::{CACHE_CONTROL, COOKIE, HOST, ORIGIN};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use serde::{Deserialize, Serialize};

/// The most bytes in a form, and in the address of a page.
pub const MAX_FORM: usize = 8 << 10;
/// The HTTP header in which a browser sends the version of the page that it shows, so that an unchanged page need not
/// be sent again.
const VERSION_HEADER: &str = "pando-version";
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; frame-ancestors 'none'; base-uri 'none'";

/// What a browser asks for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageRequest {
    /// The part of the path after `/ui/`.
    pub page: String,
    /// The query string.
    pub query: String,
    /// The encoded form of a POST request.
    pub form: Option<String>,
    /// The version of the page's content that the browser already shows. If the page has not changed since, the
    /// response is empty.
    pub version: Option<String>,
}

/// A node's immediate acknowledgement of a page request, sent before the page is rendered. It lets a client tell a dead
/// node from a slow page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PageReceipt {
    /// The response follows.
    Current,
    /// The response follows, but the node has no leader. Another node may know more.
    Stale,
    /// The node did nothing, for this reason.
    Refused(String),
}

/// What a browser gets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageResponse {
    /// The HTTP status.
    pub status: u16,
    /// The HTTP headers, except for those that every response has.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: String,
}

impl PageRequest {
    /// Reads an HTTP request. `body` is `None` if it could not be read within [`MAX_FORM`] bytes. The error is the
    /// response to a request that is not for a page, is too large, or is a form from another site.
    pub fn from_http(head: &Parts, body: Option<&[u8]>) -> Result<Self, PageResponse> {
        let path = head.uri.path();
        let query = head.uri.query().unwrap_or_default();
        let page = match path.strip_prefix("/ui/") {
            Some(page) if !page.contains('/') => page,
            None if matches!(path, "/" | "/ui") => return Err(PageResponse::redirect("ui/")),
            _ => {
                return Err(PageResponse::text(
                    404,
                    "There is no such page. The dashboard is at /ui/.",
                ));
            }
        };
        let body = if path.len() + query.len() <= MAX_FORM {
            body
        } else {
            None
        };
        let Some(body) = body else {
            return Err(PageResponse::text(
                413,
                &format!("An address or a form may have at most {MAX_FORM} bytes."),
            ));
        };
        let form = match head.method {
            Method::GET | Method::HEAD => None,
            Method::POST => {
                ensure_same_origin(&head.headers).map_err(|why| {
                    PageResponse::text(
                        403,
                        &format!("This form did not come from the dashboard. Nothing was changed.{why}"),
                    )
                })?;
                Some(String::from_utf8_lossy(body).into_owned())
            }
            _ => return Err(PageResponse::text(405, "Use GET or POST.").with("allow", "GET, HEAD, POST")),
        };
        let version = header(&head.headers, VERSION_HEADER).map(str::to_owned);
        Ok(Self {
            page: page.into(),
            query: query.into(),
            form,
            version,
        })
    }
}

impl PageResponse {
    /// A response with a body of this media type.
    pub fn new(status: u16, media_type: &str, body: String) -> Self {
        Self {
            status,
            headers: Vec::new(),
            body,
        }
        .with("content-type", format!("{media_type}; charset=utf-8"))
    }

    /// A response of plain text.
    pub fn text(status: u16, text: &str) -> Self {
        Self::new(status, "text/plain", format!("{text}\n"))
    }

    /// A response without a body.
    pub fn empty(status: u16) -> Self {
        Self {
            status,
            headers: Vec::new(),
            body: String::new(),
        }
    }

    /// Sends the browser to a relative address.
    pub fn redirect(address: &str) -> Self {
        Self::empty(303).with("location", address)
    }

    /// Adds a header.
    pub fn with(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// Sets a login cookie, or removes it if `secret` is empty. The cookie has no `Path` attribute, so the browser
    /// sends it only to URLs in the same directory as this page, or below it.
    pub fn with_cookie(self, name: &str, secret: &str, is_tls: bool) -> Self {
        let secure = if is_tls { "; Secure" } else { "" };
        let end = if secret.is_empty() { "; Max-Age=0" } else { "" };
        self.with(
            "set-cookie",
            format!("{name}={secret}; HttpOnly; SameSite=Lax{secure}{end}"),
        )
    }

    /// The HTTP response, with the content security policy.
    pub fn into_http(self) -> Response<String> {
        let mut response = Response::new(self.body);
        *response.status_mut() = StatusCode::from_u16(self.status).unwrap_or(StatusCode::BAD_GATEWAY);
        let headers = response.headers_mut();
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        for (name, value) in self.headers {
            if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
                headers.insert(name, value);
            }
        }
        for (name, value) in [
            ("content-security-policy", POLICY),
            ("x-content-type-options", "nosniff"),
            ("referrer-policy", "same-origin"),
            ("cross-origin-resource-policy", "same-origin"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        response
    }
}

/// The value of the cookie with this name.
pub fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let mut pairs = headers
        .get_all(COOKIE)
        .iter()
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs.find_map(|pair| str::from_utf8(pair).ok()?.trim().strip_prefix(name)?.strip_prefix('='))
}

/// Refuses a form that was posted from another origin, to prevent cross-site request forgery. A `SameSite` cookie is
/// not enough, because all ports of a host count as one site, and because a login by client certificate uses no cookie.
///
/// The origin may match `Host` or `X-Forwarded-Host`. Trusting the latter is safe, because a form on another site
/// cannot set headers. If neither matches, the error explains how to configure a proxy.
fn ensure_same_origin(headers: &HeaderMap) -> Result<(), String> {
    if let Some(site) = header(headers, "sec-fetch-site") {
        return if site == "same-origin" {
            Ok(())
        } else {
            Err(String::new())
        };
    }
    let origin = header(headers, ORIGIN.as_str()).and_then(|origin| origin.split_once("://"));
    let (_, origin) = origin.ok_or_else(String::new)?;
    let host = header(headers, HOST.as_str()).unwrap_or_default();
    if [Some(host), first_forwarded(headers, "x-forwarded-host")].contains(&Some(origin)) {
        return Ok(());
    }
    Err(format!(
        " The browser sent it from {origin}, but the request is for {host}. If a proxy is in between, let it pass the \
         header Host on unchanged. In nginx that is `proxy_set_header Host $http_host;`."
    ))
}

/// Whether a browser has used HTTPS to reach a proxy that passes its request on.
pub fn came_over_https(headers: &HeaderMap) -> bool {
    first_forwarded(headers, "x-forwarded-proto").is_some_and(|scheme| scheme.eq_ignore_ascii_case("https"))
        || header(headers, ORIGIN.as_str()).is_some_and(|origin| origin.starts_with("https://"))
}

/// The first value of an `X-Forwarded-*` header. Each proxy appends its own value, so the first one describes the
/// browser's request.
fn first_forwarded<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    header(headers, name)?.split(',').next().map(str::trim)
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
