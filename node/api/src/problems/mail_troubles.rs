//! Finds the mailboxes that are blocked by other mailboxes or by dead letters, for `pando status`.

use pando_protocol::human;
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::trouble::Trouble;
use pando_supervision::Cluster;
use pando_supervision::mail::{Mailbox, is_paused_for_room};

use super::ProblemKind;

/// The status names this many mailboxes of each kind, so that it stays short. The metrics have all of them.
const NAMED: usize = 20;

/// The troubles of mailboxes. They belong to no node, so they name `own`, which reports them.
pub fn find(cluster: &Cluster, own: &NodeName) -> Vec<Trouble> {
    let paused = cluster
        .mail
        .iter()
        .filter_map(|(path, mailbox)| Some(format!("{path} {}", pause_for_room(cluster, path, mailbox)?)));
    let paused = paused.take(NAMED).map(|message| {
        let advice =
            "it resumes once there is room; if nothing drains there, raise the limits, purge messages or delete state";
        Trouble::new(ProblemKind::TargetOverfull.as_str(), own.clone(), message, advice)
    });
    let held = cluster
        .mail
        .iter()
        .map(|(path, mailbox)| (path, mailbox.key_summary().held));
    let held = held.filter(|(_, count)| *count > 0).take(NAMED).map(|(path, count)| {
        let message = format!("dead letters block {} of {path}", human::count(count, "key"));
        let advice = format!("redrive or purge those dead letters; `pando state ls {path}` names them");
        Trouble::new(ProblemKind::KeysHeld.as_str(), own.clone(), message, &advice)
    });
    paused.chain(held).collect()
}

/// Says whether a mailbox or some of its tenants pause for an overfull target. The phrase follows the mailbox's path.
pub fn pause_for_room(cluster: &Cluster, path: &Path, mailbox: &Mailbox) -> Option<String> {
    if mailbox.overfull_targets.is_empty() {
        return None;
    }
    let targets = Vec::from_iter(mailbox.overfull_targets.iter().map(Path::as_str)).join(", ");
    if is_paused_for_room(cluster, path) {
        return Some(format!("is paused, because its results have overfilled {targets}"));
    }
    let pauses_unnamed = mailbox.tenants.unnamed.is_paused && mailbox.load_of(None).messages > 0;
    (pauses_unnamed || !mailbox.tenants.paused.is_empty())
        .then(|| format!("pauses the tenants that have overfilled {targets}"))
}
