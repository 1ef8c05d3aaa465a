//! Which dead letters an address means. The list and the actions share this, so an action affects what the list showed.

use pando_protocol::ids::Path;
use pando_protocol::mail::{DeathKind, Letters};
use pando_protocol::rejection::Rejection;
use pando_supervision::mail::{self, MOVED_AT_ONCE};

use crate::web::pages::PageVisit;

/// The parameters that select dead letters.
pub const FILTERS: [&str; 3] = ["number", "cause", "text"];

/// The numbers of the selected dead letters, in ascending order.
pub fn selected(path: &Path, visit: &PageVisit) -> Result<Vec<u64>, Rejection> {
    let (address, cluster) = (&visit.address, &visit.survey.cluster);
    let cause = address.optional::<String>("cause")?.map(|word| {
        let kind = DeathKind::KNOWN.iter().copied().find(|kind| kind.as_str() == word);
        kind.ok_or_else(|| Rejection::BadRequest(format!("{word:?} is not a cause of dead letters")))
    });
    let letters = Letters {
        cause: cause.transpose()?,
        text: address.optional("text")?,
        ..numbered(address.optional("number")?.as_slice())
    };
    let mailbox = cluster.mailbox(path).ok_or_else(|| Rejection::NoMailbox { path: path.clone(), nearest: None })?;
    Ok(mail::select(mailbox, &letters, 0, cluster.head.now).collect())
}

/// Splits the letters into as many changes as they need. No batch is empty, because that would mean all letters.
pub fn batches(numbers: &[u64]) -> impl Iterator<Item = Letters> {
    numbers.chunks(MOVED_AT_ONCE).map(numbered)
}

fn numbered(numbers: &[u64]) -> Letters {
    Letters { ids: numbers.iter().map(|number| format!("#{number}")).collect(), ..Letters::default() }
}
