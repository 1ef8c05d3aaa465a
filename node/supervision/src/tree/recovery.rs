//! Implements the key `recover`, which starts a failed tree or held child again. See `docs/supervision.md#recovery`.
//!
//! ```text
//!           it fails            the pause is over          the culprit stays healthy
//!   (none) ─────────► Pause ───────────────────────► Try ───────────────────────────► (none)
//!                       ▲────────── it fails ─────────┘
//! ```
//!
//! A try renews only budgets and backoff. It leaves alone all that is known about messages, sick workers, updates and
//! lost nodes. `ended_on_purpose.rs` says which children it leaves down.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::cause::{CauseChain, CauseClass};
use pando_protocol::ids::Path;
use pando_protocol::spec::RecoverPace;

use crate::state::cluster::{Cluster, DownReason, Downtime, DowntimeStage, Member};
use crate::state::event_facts::EventFacts;
use crate::state::intensity::{delay, pseudo_random};
use crate::state::policies::last_class;
use crate::state::queries::{goes_on, is_meant_to_run};
use crate::state::steps::CHILD;
use crate::state::subtree::{entries_within, upwards};
use crate::state::transition::Transition;
use crate::tree::isolation::start_if_wanted;
use crate::versions::TRY_OUTLASTS_NORMAL_EXITS;

impl Transition<'_> {
    /// Plans the next try of a member that has just failed, and reports that. Returns whether there will be one.
    pub(super) fn plan_recovery(&mut self, path: &Path) -> bool {
        self.review_downtime(path);
        self.cluster.downtime(path).is_some()
    }

    /// Takes the next steps of the recoveries that cover these members.
    pub(crate) fn advance_recoveries(&mut self, changed: &BTreeSet<Path>) {
        let around = changed.iter().flat_map(|path| self.cluster.downtimes_around(path));
        let affected: BTreeSet<Path> = around.map(|(at, _)| at).collect();
        for path in affected {
            self.review_downtime(&path);
        }
    }

    /// Makes the recoveries of a tree follow its new spec.
    pub(super) fn review_recoveries_of(&mut self, root: &Path) {
        let mut affected = self.cluster.index.downtimes.within(root);
        if self
            .cluster
            .policies(root)
            .is_some_and(|policies| !policies.recover.is_empty())
        {
            let failed = entries_within(&self.cluster.members, root).filter(|(_, member)| member.failure().is_some());
            affected.extend(failed.map(|(path, _)| path.clone()));
        }
        for path in affected {
            self.review_downtime(&path);
        }
    }

    /// Ends the downtimes at and below a member that an operator or a new spec starts afresh.
    pub(super) fn clear_downtimes(&mut self, top: &Path) {
        self.cancel_downtimes(top);
        if self.cluster.supervisor(top).is_none() {
            return;
        }
        for above in upwards(top) {
            if let Some(mut downtime) = self.cluster.downtime(&above).cloned()
                && downtime.stage == DowntimeStage::Try
            {
                downtime.started_afresh.insert(top.clone());
                self.cluster.set_downtime(&above, Some(downtime));
            }
        }
    }

    /// Ends the downtimes at and below a member, although no try has lasted.
    pub(super) fn cancel_downtimes(&mut self, top: &Path) {
        for path in self.cluster.index.downtimes.within(top) {
            self.cluster.set_downtime(&path, None);
            self.report(&path, None, EventFacts::DowntimeCancelled);
        }
    }

    /// Lets the pauses begin anew, because a run of this process has been ready for its `backoff.reset_after`.
    pub(crate) fn reset_recovery_pauses(&mut self, process: &Path) {
        let around = self.cluster.downtimes_around(process).into_iter();
        let own = around.filter(|(_, downtime)| downtime.culprit == *process && downtime.stage == DowntimeStage::Try);
        for (path, mut downtime) in Vec::from_iter(own.map(|(path, downtime)| (path, downtime.clone()))) {
            if self.cluster.recovery_of(&path).is_some_and(|pace| pace.one_start) {
                downtime.earlier_tries = downtime.tries;
                self.cluster.set_downtime(&path, Some(downtime));
            }
        }
    }

    /// Handles the timer of a downtime.
    pub(crate) fn end_stage_of_downtime(&mut self, path: &Path) {
        self.count_work(CHILD);
        let Some(downtime) = self.cluster.downtime(path).cloned() else {
            return;
        };
        match downtime.stage {
            DowntimeStage::Pause if may_start(&self.cluster, path) => self.try_again(path),
            DowntimeStage::Try if has_lasted(&self.cluster, path, &downtime.culprit) => {
                let Downtime { tries, since, .. } = downtime;
                self.cluster.set_downtime(path, None);
                self.report(path, None, EventFacts::DowntimeEnded { tries, since });
            }
            DowntimeStage::Pause | DowntimeStage::Try => {}
        }
        self.review_downtime(path);
    }

    fn try_again(&mut self, path: &Path) {
        self.count_work(CHILD * self.cluster.walk(path).len());
        self.begin_try(path);
        self.reindex_below(path);
        self.member(path).forget_failures();
        match path.parent() {
            None => self.start(path),
            Some(_) => {
                self.set_down(path, DownReason::Supervisor);
                start_if_wanted(self, path);
            }
        }
    }

    /// Begins, ends or adjusts the downtime of a member, so that it fits the member's state and spec.
    fn review_downtime(&mut self, path: &Path) {
        let pace = match self.cluster.recovery_of(path) {
            Some(pace) if is_meant_to_run(&self.cluster, path) || self.cluster.is_asleep(path) => pace,
            Some(_) | None => return self.cluster.set_downtime(path, None),
        };
        let failure = self.cluster.member(path).and_then(Member::failure).cloned();
        let stage = self.cluster.downtime(path).map(|downtime| downtime.stage);
        match (stage, failure) {
            (None, Some(cause)) if may_start(&self.cluster, path) => self.begin_pause(path, cause, pace),
            (Some(DowntimeStage::Try), Some(cause)) => self.begin_pause(path, cause, pace),
            // Its supervisor has started it.
            (Some(DowntimeStage::Pause), None) => self.begin_try(path),
            (None, _) | (Some(DowntimeStage::Pause), Some(_)) | (Some(DowntimeStage::Try), None) => {}
        }
        let due = end_of_stage(&self.cluster, path, pace);
        self.cluster.set_downtime_timer(path, due);
    }

    fn begin_pause(&mut self, path: &Path, cause: Arc<CauseChain>, pace: RecoverPace) {
        let known = self.cluster.downtime(path);
        let tries = known.map_or(0, |known| known.tries);
        let earlier_tries = known.map_or(0, |known| known.earlier_tries);
        let pause = delay(
            &pace.pauses(),
            tries - earlier_tries,
            pseudo_random(path, self.cluster.head.next_incarnation),
        );
        let facts = match known {
            Some(_) => EventFacts::TryFailed {
                number: tries,
                cause: cause.to_string(),
                pause,
            },
            None => EventFacts::DowntimeBegan {
                is_tree: path.parent().is_none(),
                cause: cause.to_string(),
                pause,
            },
        };
        let downtime = Downtime {
            culprit: cause.innermost().map_or(path, |innermost| &innermost.path).clone(),
            first_cause: known.map_or(cause, |known| known.first_cause.clone()),
            since: known.map_or(self.wall(), |known| known.since),
            tries,
            stage: DowntimeStage::Pause,
            due: Some(self.now() + pause),
            started_afresh: BTreeSet::new(),
            earlier_tries,
        };
        self.cluster.set_downtime(path, Some(downtime));
        self.report(path, None, facts);
    }

    fn begin_try(&mut self, path: &Path) {
        let Some(mut downtime) = self.cluster.downtime(path).cloned() else {
            return;
        };
        downtime.tries = downtime.tries.saturating_add(1);
        downtime.stage = DowntimeStage::Try;
        downtime.due = None;
        self.report(path, None, EventFacts::TryBegan { number: downtime.tries });
        self.cluster.set_downtime(path, Some(downtime));
    }
}

/// When the present stage of a downtime should end. A new spec may shorten it.
fn end_of_stage(cluster: &Cluster, path: &Path, pace: RecoverPace) -> Option<Duration> {
    let downtime = cluster.downtime(path)?;
    let longest = match downtime.stage {
        DowntimeStage::Pause if may_start(cluster, path) => {
            pace.pauses().longest(downtime.tries - downtime.earlier_tries)
        }
        DowntimeStage::Pause => return None,
        DowntimeStage::Try if is_quiet(cluster, path, &downtime.culprit) => pace.healthy_for,
        DowntimeStage::Try if has_crashed_at_a_cost(cluster, &downtime.culprit) => return None,
        // The time runs on through free restarts. Otherwise a worker that often exits to free memory would never last.
        DowntimeStage::Try => return downtime.due,
    };
    let latest = cluster.head.now + longest;
    Some(downtime.due.map_or(latest, |due| due.min(latest)))
}

/// Whether all supervisors above a member are up. If one is not, it starts the member when it comes up.
fn may_start(cluster: &Cluster, path: &Path) -> bool {
    path.parent().is_none_or(|parent| goes_on(cluster, &parent))
}

fn has_lasted(cluster: &Cluster, path: &Path, culprit: &Path) -> bool {
    let worker = cluster
        .mailbox_of(culprit)
        .and_then(|at| cluster.mailbox(&at)?.workers.get(culprit));
    let is_sick = cluster.run(culprit).is_some() && worker.is_some_and(|worker| worker.is_sick());
    is_quiet(cluster, path, culprit) && !is_sick
}

/// Whether the member at `path` is up, and its culprit is healthy or can no longer make it fail.
fn is_quiet(cluster: &Cluster, path: &Path, culprit: &Path) -> bool {
    if !goes_on(cluster, path) {
        return false;
    }
    let is_up_as_supervisor = cluster.supervisor(culprit).is_some() && goes_on(cluster, culprit);
    let fails_alone = upwards(culprit).take_while(|at| at != path).any(|at| {
        cluster
            .member(&at)
            .is_some_and(|member| member.has_failed_alone() || member.downtime.is_some())
    });
    cluster.healthy_run(culprit).is_some() || is_up_as_supervisor || fails_alone || !is_meant_to_run(cluster, culprit)
}

/// Whether a budget has paid for the last ending of this member, and that ending counts against its try.
fn has_crashed_at_a_cost(cluster: &Cluster, path: &Path) -> bool {
    let Some(member) = cluster.member(path) else {
        return false;
    };
    let is_excused = cluster.follows(TRY_OUTLASTS_NORMAL_EXITS) && last_class(member) == Some(CauseClass::Normal);
    !is_excused && member.history.last().is_some_and(|entry| entry.charged)
}
