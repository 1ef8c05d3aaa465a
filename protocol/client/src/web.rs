//! Builds the HTTP client with which Pando calls other servers: for downloads, alerts and traces.

mod proxies;

use std::error::Error;
use std::time::Duration;

use reqwest::blocking::Client;
use reqwest::redirect::Policy;
use reqwest::{Proxy, Url};

pub use self::proxies::Variables;
use crate::tls;

/// A blocking client for this URL. It uses the proxy that `variables` name for the URL, and follows no redirect.
/// `limit` is the time for the head of an answer, and again for each read of its body.
pub fn client_for(url: &Url, limit: Duration, variables: Variables<'_>) -> Result<Client, String> {
    // The library takes its cryptography from this setting of the process. An error means that it is set already.
    _ = tls::provider().install_default();
    let mut builder = Client::builder()
        .user_agent("pando")
        .redirect(Policy::none())
        .timeout(limit)
        .no_proxy();
    let proxy = proxies::proxy_for(url, variables)?;
    if !proxy.iter().chain([url]).any(|one| one.scheme() == "https") {
        // Plain HTTP must also work on a machine without certificate authorities.
        builder = builder.tls_certs_only([]);
    }
    if let Some(proxy) = proxy {
        builder = builder.proxy(Proxy::all(proxy).map_err(reason)?);
    }
    builder.build().map_err(reason)
}

/// Reads a variable of this process.
pub fn own_variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// The innermost cause of an error. It has no URL, because that may hold a password.
pub fn reason(error: reqwest::Error) -> String {
    let error = error.without_url();
    let mut innermost: &dyn Error = &error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}
