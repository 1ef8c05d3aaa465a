//! Defines the errors that explain why a client has no reply.

use std::time::Duration;

use super::identity::IdentityError;
use pando_protocol::fixed_texts::is_certificate_mismatch;
use pando_protocol::rejection::Rejection;

/// Why a request has no reply.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No endpoint answered.
    #[error("no node of the cluster was reached ({}): {}", listed(.tried), advice(.tried))]
    Unreachable {
        /// Each endpoint that was tried, and why it failed.
        tried: Vec<(String, String)>,
    },
    /// The cluster refused.
    #[error(transparent)]
    Refused(#[from] Rejection),
    /// A node answered with something that this version does not understand.
    #[error("the node at {endpoint} sent an answer that this version does not understand: {why}")]
    Protocol {
        /// The node's endpoint.
        endpoint: String,
        /// Why the answer cannot be read.
        why: String,
    },
    /// The certificates cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The list of endpoints is invalid, or this machine cannot run a client.
    #[error("{0}")]
    Unusable(String),
    /// No reply to a read came in time.
    #[error(
        "no reply from {endpoint} within {limit:.1?}: the node or its connection to the leader hangs; try again or \
         another node"
    )]
    TimedOut {
        /// The endpoint that was asked.
        endpoint: String,
        /// The time limit of the call.
        limit: Duration,
    },
}

/// The advice to show if no node was reached. If every attempt failed because the certificates did not match, it tells
/// the user to check the certificate. Otherwise it tells the user to check the endpoints.
fn advice(tried: &[(String, String)]) -> &'static str {
    if !tried.is_empty() && tried.iter().all(|(_, why)| is_certificate_mismatch(why)) {
        "use a certificate that the CA of this cluster made: check --identity or PANDO_IDENTITY, or choose its \
         context with --context or PANDO_CONTEXT"
    } else {
        "check that it runs, and the endpoints in --endpoints, PANDO_ENDPOINTS or the context file"
    }
}

fn listed(tried: &[(String, String)]) -> String {
    tried
        .iter()
        .map(|(endpoint, why)| format!("{endpoint}: {why}"))
        .collect::<Vec<_>>()
        .join("; ")
}
