//! Checks that a crashing child gets no more restarts than its budget, and a poison message no more than its attempts.
//!
//! A crash can go uncharged only if its session ends or is being emptied before the report arrives. If the same child
//! or message crashes again while that session is still in normal use, the cluster must have charged the first crash.
//!
//! There are two other exceptions. A message is not charged while its worker is being stopped, as for a handover. And
//! the switch to version 7 of the rules drops the crashes that have no payer yet.

use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::ids::SessionId;
use pando_supervision::Cluster;

use crate::clients::{MAX_ATTEMPTS, MAX_RESTARTS};
use crate::ground_truth::Crash;
use crate::mail::name_in;
use crate::surroundings::violate;

/// The switch to this version of the rules drops the crashes that have no payer yet.
const ENDS_ACCUSATIONS: u32 = 7;

#[derive(Default)]
pub struct Charges {
    /// For each culprit: how many crashes must have been charged, and the session of its last crash.
    accounts: BTreeMap<Option<String>, (u32, Option<SessionId>)>,
    /// The sessions whose node was drained or shut down.
    emptied: BTreeSet<SessionId>,
    /// The newest version of the rules that any state has had.
    rules: u32,
    /// The messages whose crash had no payer yet, in the last state before the switch.
    accused: Vec<String>,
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
        self.rules = self.rules.max(cluster.head.rules);
        if self.rules < ENDS_ACCUSATIONS {
            self.accused = accused_messages(cluster);
            return;
        }
        for name in self.accused.drain(..) {
            self.accounts.entry(Some(name)).and_modify(|(_, last)| *last = None);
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

/// The messages that were part of a crash for which the rules before version 7 have not chosen a payer yet.
fn accused_messages(cluster: &Cluster) -> Vec<String> {
    let messages = cluster.mail.values().flat_map(|mailbox| {
        let open = mailbox.accusations.values().flat_map(|accusation| &accusation.open);
        let strikes = mailbox.workers.values().flat_map(|worker| &worker.streak);
        let undecided = strikes
            .filter(|strike| strike.crashes > 0)
            .map(|strike| &strike.message);
        open.chain(undecided).filter_map(|number| mailbox.messages.get(*number))
    });
    messages
        .map(|message| name_in(message.content.payload.bytes()))
        .collect()
}
