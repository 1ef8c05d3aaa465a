//! Reports that the certificate or the CA of this node expires soon.

use std::time::{SystemTime, UNIX_EPOCH};

use pando_client::identity::Identity;
use pando_protocol::trouble::Trouble;
use pando_protocol::{human, sentences};

use super::TroubleKind;

const ADVICE_FOR_AUTHORITY: &str = "make a new CA with new certificates, and restart all nodes; until then, \
    `pando certs renew --ca DIR --nodes` keeps the nodes connected for another year";

/// The trouble with whichever of the two ends first, if that is soon.
pub(super) fn expiry(identity: &Identity) -> Option<Trouble> {
    let own = identity.name();
    let end = millis(identity.valid_until());
    let authority_end = millis(identity.authority_valid_until());
    let is_of_authority = authority_end <= end;
    let what = if is_of_authority { "CA" } else { "certificate" };
    let first_end = end.min(authority_end);
    let message = sentences::certificate_ends(&format!("the {what} of {own}"), first_end, human::now())?;
    let mut trouble = TroubleKind::CertificateExpires.on(own.clone(), message);
    trouble.expires = Some(first_end);
    if is_of_authority {
        trouble.advice = ADVICE_FOR_AUTHORITY.into();
    }
    Some(trouble)
}

fn millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() * 1000
}
