//! Makes the calls about certificates and the creators of tokens.

use std::time::{Duration, UNIX_EPOCH};

use pando_protocol::ids::NodeName;
use pando_protocol::message::{Call, Found, Freshness, Query, Reply};
use pando_protocol::token::{ListedToken, Revocation};
use pando_protocol::trouble::Trouble;
use pando_protocol::{human, sentences};

use super::{CALL_LIMIT, Connection, Read, unexpected};
use crate::exit::Failure;

/// A node needs a few seconds to begin using a new certificate.
const RENEWAL_LIMIT: Duration = CALL_LIMIT.saturating_mul(2);

impl Connection {
    /// The tokens, with their creators.
    pub async fn listed_tokens(&self, freshness: Freshness) -> Result<Read<Vec<ListedToken>>, Failure> {
        self.read(Query::ListedTokens, freshness, found!(ListedTokens)).await
    }

    /// The revoked certificates.
    pub async fn revocations(&self, freshness: Freshness) -> Result<Read<Vec<Revocation>>, Failure> {
        self.read(Query::Revocations, freshness, found!(Revocations)).await
    }

    /// The certificate that a node shows, after it has installed `new`.
    pub async fn certificate(&self, node: &NodeName, new: Option<String>) -> Result<Vec<u8>, Failure> {
        match self
            .client
            .call(
                Call::Certificate {
                    node: node.clone(),
                    new,
                },
                RENEWAL_LIMIT,
            )
            .await?
        {
            Reply::Certificate(shown) => Ok(shown),
            other => Err(unexpected(&other)),
        }
    }

    /// The warning if the certificate of this client expires soon. It belongs to no node, so it names `answered_by`.
    pub fn own_trouble(&self, answered_by: &NodeName) -> Option<Trouble> {
        let identity = self.client.identity();
        let end = identity
            .valid_until()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs()
            * 1000;
        let message =
            sentences::certificate_ends(&format!("your certificate ({})", identity.name()), end, human::now())?;
        let advice = "run `pando certs renew --ca DIR` on the computer that has the CA";
        Some(Trouble::new(
            "certificate_expires",
            answered_by.clone(),
            message,
            advice,
        ))
    }
}
