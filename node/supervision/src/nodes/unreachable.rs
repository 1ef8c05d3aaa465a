//! Runs that outlive the lease of their node: `on_disconnect = keep`. See `docs/design.md#sessions-and-leases`.
//! `stop_after.rs` adds a time limit to these rules, and `cut_off.rs` adds a replacement.
//!
//! ```text
//!   s1 ── its lease ends ──► s1 is silent ── Kept, said under s2 ──► the same run, under s2
//!                              └── its report, an obituary, a proof by its node, `node remove --dead` ──► ended
//! ```
//!
//! *What may run is state* holds as ever: the run stays assigned until an entry ends it, and nothing is started in its place
//! meanwhile. It belongs to one session at any time. Its node process asks for a new session when a lease has ended, as always,
//! and says under that one, once, which runs of the older ones are left. So a run moves to a session that is known to have
//! begun, by the word of the very process that owns it, and never by a request for a session, which may come late or be granted
//! to nobody. A node process that starts anew knows of no runs: its proof ends them.

use std::collections::BTreeSet;

use pando_protocol::ids::{NodeName, Path, SessionId};
use pando_protocol::session::Ending;

use crate::command::EventKind;
use crate::nodes::loss::is_ending;
use crate::state::agenda::FollowUp;
use crate::state::cluster::{ProcessPhase, Run};
use crate::state::event_facts::EventFacts;
use crate::state::transition::Transition;
use crate::versions::RULES_8;

impl Transition<'_> {
    /// The lease of a run's node has ended, and the run still counts as running.
    pub(super) fn becomes_unreachable(&mut self, path: &Path, name: &NodeName) {
        if self.cluster.follows(RULES_8) {
            // The member is unchanged, but it no longer counts as healthy.
            self.member_for_review(path);
        }
        if let Some(wait) = self.begin_countdown(path) {
            return self.report(path, Some(name), EventFacts::UnreachableUntilReplaced { wait });
        }
        let text = format!("{path} is unreachable: {name} is silent, and nothing is started in its place");
        self.event(EventKind::ChildUnreachable, Some(path), Some(name), text);
    }

    /// A runner says under its session what is left of its older ones: that goes on under this one, all else is over.
    pub fn take_over(&mut self, name: &NodeName, id: SessionId, former: &[SessionId], left: &[Ending]) {
        let left: BTreeSet<&Ending> = left.iter().collect();
        for older in former.iter().filter(|older| **older < id) {
            let Some(session) = self.cluster.session(name, *older).filter(|_| !is_ending(&self.cluster, *older)) else {
                continue;
            };
            let was_silent = session.silent;
            let is_left = |path: &Path| {
                let run = self.cluster.run(path).filter(|run| run.survives_disconnect);
                run.is_some_and(|run| {
                    left.contains(&Ending { path: path.clone(), incarnation: run.incarnation, stop: None })
                })
            };
            let going_on: Vec<Path> = session.assigned.iter().filter(|path| is_left(path)).cloned().collect();
            for path in going_on {
                self.go_on_under(&path, id, was_silent);
            }
            self.end_session(name, *older, "its node says that this is gone");
        }
        left.iter().for_each(|run| self.take_back(run, name, id));
        self.agenda.add(FollowUp::OfferFreeSlots); // What is to leave a drained node may do so now.
        self.stop_last_runs(name, id);
    }

    fn go_on_under(&mut self, path: &Path, id: SessionId, was_silent: bool) {
        self.set_lost_at(path, None);
        self.agenda.add(FollowUp::OfferTurn(path.clone()));
        let ProcessPhase::Assigned(run) = &mut self.process(path).phase else { return };
        let Run { node, session: older, slots, incarnation, .. } = run.clone();
        run.session = id;
        if let Some(session) = self.session(&node, older) {
            session.remove_run(path, slots);
        }
        if let Some(session) = self.session(&node, id) {
            session.add_run(path, slots);
        }
        // The report may have been on its way until the lease of the new session had ended too.
        if self.cluster.session(&node, id).is_some_and(|session| session.silent) && self.begin_countdown(path).is_some()
        {
            return;
        }
        if was_silent {
            let text = format!("{path} goes on on {node} as incarnation {incarnation}: {node} is back");
            self.event(EventKind::ChildReachable, Some(path), Some(&node), text);
        }
    }
}
