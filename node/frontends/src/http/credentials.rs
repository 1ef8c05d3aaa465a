//! Finds out who makes a request, from its token or from the certificate of its connection.

use std::sync::Arc;

use axum::http::header::{AUTHORIZATION, ORIGIN};
use axum::http::request::Parts;
use pando_node_api::{Api, Caller};
use pando_protocol::message::{Call, Freshness, Query};
use pando_protocol::rejection::Rejection;
use pando_protocol::token::TokenRefusal;

use super::problem::{HttpErrorKind, HttpProblem};
use super::rate::RequestRate;
use crate::http_peer::HttpPeer;

/// Checks the credentials of health checks and scrapes on one port.
#[derive(Clone)]
pub(super) struct ViewerCheck {
    pub api: Arc<Api>,
    pub rate: Arc<RequestRate>,
    /// Whether the port has TLS or is on loopback.
    pub takes_credentials: bool,
}

impl ViewerCheck {
    /// Refuses a request unless its caller may make this query.
    pub async fn allows(&self, parts: &Parts, query: Query) -> Result<(), HttpProblem> {
        if !self.takes_credentials {
            let why = "this request needs credentials, and this port takes none: start the node with --https, and use that port";
            return Err(HttpErrorKind::TlsRequired.because(why));
        }
        // A token costs a question to the leader.
        if let Some(peer) = parts.extensions.get::<HttpPeer>()
            && parts.headers.contains_key(AUTHORIZATION)
        {
            self.rate.admit(peer)?;
        }
        let caller = Box::pin(authenticate(parts, &self.api)).await?;
        Ok(caller.may(&Call::Read {
            query,
            freshness: Freshness::Stale,
        })?)
    }
}

/// The caller of a request. A token counts before a certificate.
pub(super) async fn authenticate(parts: &Parts, api: &Arc<Api>) -> Result<Caller, HttpProblem> {
    let missing = || {
        let advice = "send the header `Authorization: Bearer TOKEN` with a token from `pando token create`, or use TLS with the \
            certificate of an admin, operator, viewer or producer";
        HttpErrorKind::Unauthenticated.because(format!("the request has no credentials: {advice}"))
    };
    if let Some(header) = parts.headers.get(AUTHORIZATION) {
        let words = header.to_str().ok().and_then(|text| text.split_once(' '));
        let (_, secret) = words
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
            .ok_or_else(missing)?;
        return Ok(api
            .authenticate(secret)
            .await?
            .ok_or(Rejection::Token(TokenRefusal::Invalid))?);
    }
    let holder = parts
        .extensions
        .get::<HttpPeer>()
        .and_then(|peer| peer.certificate.clone())
        .ok_or_else(missing)?;
    // A browser adds its certificate to the requests of any site.
    if parts.headers.contains_key(ORIGIN) {
        return Err(HttpErrorKind::Forbidden.because("a web page cannot use a certificate for the API: send a token"));
    }
    api.ensure_not_revoked(&holder).await?;
    Ok(holder)
}
