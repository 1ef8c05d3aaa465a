//! Describes the messages for which a planned stop or an update waits.

use std::time::Duration;

use pando_protocol::ids::Path;

use crate::state::cluster::Cluster;
use crate::state::text::time_span;

/// Says which message a finishing worker still holds, and how much time it has left. It is `None` once the stop
/// signal is due.
pub(super) fn awaited_message(cluster: &Cluster, worker: &Path) -> Option<String> {
    let left = time_left(cluster, worker)?;
    let messages = held_messages(cluster, worker)?;
    Some(format!(
        "it finishes {messages} first, for up to {} more",
        time_span(left)
    ))
}

/// Names the oldest message that a worker holds, and counts the others.
pub(super) fn held_messages(cluster: &Cluster, worker: &Path) -> Option<String> {
    let (mailbox, run) = cluster.ready_worker(worker)?;
    let (_, number) = run.held.get_min()?;
    let id = mailbox.messages.get(*number)?.content.shown_id(*number);
    Some(match run.held.len() - 1 {
        0 => format!("message {id}"),
        others => format!("message {id} and {others} more"),
    })
}

/// Whether a worker of this member's tree holds a message, and still has time to finish it.
pub(super) fn awaits_messages(cluster: &Cluster, path: &Path) -> bool {
    let root = Path::root(&path.tree());
    let mut workers = cluster.finishing_within(&root);
    workers.any(|worker| time_left(cluster, worker).is_some() && held_messages(cluster, worker).is_some())
}

/// The time is rounded up to seconds.
fn time_left(cluster: &Cluster, worker: &Path) -> Option<Duration> {
    let run = cluster.run(worker).filter(|run| !cluster.is_unreachable(run))?;
    let finishing = run.finishing.as_ref()?;
    let left = (finishing.since + finishing.within).checked_sub(cluster.head.now)?;
    Some(Duration::from_secs(left.as_secs() + u64::from(left.subsec_nanos() > 0)))
}
