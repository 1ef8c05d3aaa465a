//! Finds the message that an id on the command line names.
//!
//! Django shows a task as `QUEUE:ID`, but its message has only the id `ID`. So if a mailbox does not know `QUEUE:ID`,
//! each command tries `ID`.

use pando_protocol::ids::Path;
use pando_protocol::mail::{ReportedState, StatusReport};
use pando_protocol::message::{Freshness, ViewAge};

use crate::connection::{Connection, no_leader};
use crate::exit::{Code, Failure};
use crate::sender::Sender;

/// Like [`Sender::status`], but also tries the id without its queue. An unknown message is reported under the whole id.
pub async fn status(
    sender: Sender<'_>,
    of: &Path,
    id: &str,
    freshness: Freshness,
) -> Result<(StatusReport, Option<ViewAge>), Failure> {
    let (whole, view) = sender.status(of, id, freshness).await?;
    let (ReportedState::Unknown, Some(short)) = (whole.state, without_queue(id)) else {
        return Ok((whole, view));
    };
    let (status, later_view) = sender.status(of, short, freshness).await?;
    // The answer rests on both reads, so it is confirmed only if both are.
    let view = view.filter(|view| !view.confirmed).or(later_view);
    // A mailbox also finds `#7` for `7`, but `order:7` does not mean that message.
    let is_found = status.state != ReportedState::Unknown && status.id == short;
    Ok((if is_found { status } else { whole }, view))
}

/// The id to use in a command that only reads.
pub async fn for_read(connection: &Connection, of: &Path, id: String, freshness: Freshness) -> Result<String, Failure> {
    Ok(look_up(Sender::Cluster(connection), of, id, freshness).await?.0)
}

/// The id to use in a change. A leader must confirm it, because an old state may lack the message with the whole id.
pub async fn for_change(sender: Sender<'_>, of: &Path, id: String) -> Result<String, Failure> {
    if let Sender::Cluster(connection) = sender {
        connection.let_reads_wait_for_leader();
    }
    match look_up(sender, of, id, Freshness::Linearizable).await? {
        (_, Some(view)) if !view.confirmed => Err(no_leader(&view)),
        (id, _) => Ok(id),
    }
}

/// Like [`for_change`], for several ids.
pub async fn all_for_change(connection: &Connection, of: &Path, ids: Vec<String>) -> Result<Vec<String>, Failure> {
    let mut found = Vec::new();
    for id in ids {
        found.push(for_change(Sender::Cluster(connection), of, id).await?);
    }
    Ok(found)
}

async fn look_up(
    sender: Sender<'_>,
    of: &Path,
    id: String,
    freshness: Freshness,
) -> Result<(String, Option<ViewAge>), Failure> {
    if without_queue(&id).is_none() {
        return Ok((id, None));
    }
    match status(sender, of, &id, freshness).await {
        Ok((status, view)) => Ok((status.id, view)),
        Err(failure) if failure.code == Some(Code::Unreached) => Err(failure),
        // If the request itself is wrong, the command gets its own refusal.
        Err(_) => Ok((id, None)),
    }
}

/// The `ID` of `QUEUE:ID`. The number of a message, such as `#7`, is no such id.
fn without_queue(id: &str) -> Option<&str> {
    let (queue, short) = id.split_once(':')?;
    (!queue.is_empty() && !short.is_empty() && !short.starts_with('#')).then_some(short)
}
