//! Finds the mailboxes that are blocked by other mailboxes or by dead letters, for `pando status`.

use pando_protocol::human;
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::trouble::Trouble;
use pando_supervision::Cluster;

use super::ProblemKind;

/// The status names this many mailboxes of each kind, so that it stays short. The metrics have all of them.
const NAMED: usize = 20;

/// The troubles of mailboxes. They belong to no node, so they name `own`, which reports them.
pub fn find(cluster: &Cluster, own: &NodeName) -> Vec<Trouble> {
    let paused = cluster
        .mail
        .iter()
        .filter(|(_, mailbox)| !mailbox.overfull_targets.is_empty());
    let paused = paused.take(NAMED).map(|(path, mailbox)| {
        let targets: Vec<&str> = mailbox.overfull_targets.iter().map(Path::as_str).collect();
        let message = format!(
            "{path} is paused, because its results have overfilled {}",
            targets.join(", ")
        );
        let advice =
            "it resumes once there is room; if nothing drains there, raise the limits, purge messages or delete state";
        Trouble::new(ProblemKind::TargetOverfull.as_str(), own.clone(), message, advice)
    });
    let held = cluster
        .mail
        .iter()
        .map(|(path, mailbox)| (path, mailbox.key_summary().held));
    let held = held.filter(|(_, count)| *count > 0).take(NAMED).map(|(path, count)| {
        let message = format!("dead letters hold {} of {path}", human::count(count, "key"));
        let advice = format!("redrive or purge those dead letters; `pando state ls {path}` names them");
        Trouble::new(ProblemKind::KeysHeld.as_str(), own.clone(), message, &advice)
    });
    paused.chain(held).collect()
}
