//! Reports how many messages a purge deletes, grouped by their last error.

use pando_protocol::mail::Purgeable;
use pando_protocol::message::{Found, Query};
use serde::Serialize;
use utoipa::ToSchema;

use super::request::ApiRequest;

/// The matching messages by their last error, as counted just before the purge.
#[derive(Serialize, ToSchema)]
pub struct LastErrorsJson {
    /// The 20 most frequent errors.
    errors: Vec<ErrorCountJson>,
    /// The number of messages with other errors.
    others: u64,
    /// The number of messages that have no error.
    without_error: u64,
}

#[derive(Serialize, ToSchema)]
struct ErrorCountJson {
    error: String,
    count: u64,
}

impl LastErrorsJson {
    /// The result is `None` if no message has an error, or if the count fails. A purge must also work on an old or busy
    /// cluster, and gets its own refusal if the request is wrong.
    pub async fn count(request: &ApiRequest, among: Purgeable) -> Option<Self> {
        let of = request.path().ok()?;
        let (Found::LastErrors(counts), _) = request.read(Query::LastErrors { of, among }).await.ok()? else {
            return None;
        };
        if counts.errors.is_empty() {
            return None;
        }
        let errors = counts.errors.into_iter();
        Some(Self {
            errors: errors.map(|(error, count)| ErrorCountJson { error, count }).collect(),
            others: counts.others,
            without_error: counts.without_error,
        })
    }
}
