//! Limits the requests that one address makes in a second.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Extension;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tokio::time::Instant;

use super::problem::{HttpErrorKind, HttpProblem};
use crate::http_peer::HttpPeer;

/// Counts the requests of the current second. Older counts are dropped, so the memory is bounded.
pub(super) struct RequestRate {
    limit: u32,
    second: Mutex<(Instant, HashMap<IpAddr, u32>)>,
}

impl RequestRate {
    pub(super) fn new(limit: u32) -> Self {
        Self {
            limit,
            second: Mutex::new((Instant::now(), HashMap::new())),
        }
    }

    /// Counts a request, and refuses it if its address has made too many.
    pub(super) fn admit(&self, peer: &HttpPeer) -> Result<(), HttpProblem> {
        let address = peer.address.ip().to_canonical();
        let limit = self.limit;
        if self.admits(address, Instant::now()) {
            return Ok(());
        }
        let why = format!("{address} makes more requests than the {limit} a second that --http-rate allows: slow down");
        Err(HttpErrorKind::RateLimited.because(why))
    }

    fn admits(&self, address: IpAddr, now: Instant) -> bool {
        let mut second = self.second.lock().unwrap_or_else(PoisonError::into_inner);
        if now.saturating_duration_since(second.0) >= Duration::from_secs(1) {
            *second = (now, HashMap::new());
        }
        let count = second.1.entry(address).or_default();
        *count += 1;
        *count <= self.limit
    }
}

pub(super) async fn limit(
    State(rate): State<Arc<RequestRate>>,
    Extension(peer): Extension<HttpPeer>,
    request: Request,
    next: Next,
) -> Response {
    match rate.admit(&peer) {
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_has_its_own_allowance_in_each_second() {
        let rate = RequestRate::new(2);
        let begun = rate.second.lock().unwrap().0;
        let admits = |(host, ms)| rate.admits([127, 0, 0, host].into(), begun + Duration::from_millis(ms));
        assert_eq!(
            [(1, 0), (1, 1), (1, 999), (2, 999), (1, 1_000)].map(admits),
            [true, true, false, true, true]
        );
    }
}
