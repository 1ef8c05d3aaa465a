//! Checks that a crashing child gets no more restarts than its budget, and a poison message no more than its attempts.
//!
//! A crash can go uncharged only if its session ends or is being emptied before the report arrives. If the same child
//! or message crashes again while that session is still in normal use, the cluster must have charged the first crash.
//!
//! There is one other exception. A message is not charged while its worker is being stopped, as for a handover.

use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::ids::SessionId;
use pando_supervision::Cluster;

use crate::clients::{MAX_ATTEMPTS, MAX_RESTARTS};
use crate::ground_truth::Crash;
use crate::surroundings::violate;

#[derive(Default)]
pub struct Charges {
    /// For each culprit: how many crashes must have been charged, and the session of its last crash.
    accounts: BTreeMap<Option<String>, (u32, Option<SessionId>)>,
    /// The sessions whose node was drained or shut down.
    emptied: BTreeSet<SessionId>,
}

impl Charges {
    /// Reads a state that is new.
    pub fn note(&mut self, cluster: &Cluster) {
        for node in cluster.nodes.values() {
            let emptied = node
                .sessions
                .iter()
                .filter(|(_, session)| node.drained || session.leaving);
            self.emptied.extend(emptied.map(|(id, _)| *id));
        }
    }

    /// Whether a session is *stable*: it is current and was never emptied, so all its reports count.
    pub fn is_stable(&self, session: SessionId, cluster: &Cluster) -> bool {
        is_current(session, cluster) && !self.emptied.contains(&session)
    }

    pub fn check(
        &mut self,
        Crash {
            message,
            session,
            is_during_stop,
        }: Crash,
        cluster: &Cluster,
    ) {
        if !is_current(session, cluster) {
            return;
        }
        let (charged, last) = self.accounts.entry(message.clone()).or_default();
        *charged += u32::from(
            last.replace(session)
                .is_some_and(|last| is_current(last, cluster) && !self.emptied.contains(&last)),
        );
        if is_during_stop {
            *last = None;
        }
        match message {
            None if *charged > MAX_RESTARTS => {
                violate(
                    "budgets are exact",
                    format!("a budget of {MAX_RESTARTS} allowed {charged} restarts"),
                );
            }
            Some(name) if *charged >= MAX_ATTEMPTS => {
                violate(
                    "messages die only by the rule",
                    format!("{name} ran again after {charged} attempts"),
                );
            }
            _ => {}
        }
    }
}

/// Whether this is the current session of its node.
pub fn is_current(session: SessionId, cluster: &Cluster) -> bool {
    cluster.nodes.values().any(|node| node.current == Some(session))
}
