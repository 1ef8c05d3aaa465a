//! Carries *surviving* runs from one session to the next.
//! A run survives a disconnect if its `on_disconnect` is not `"stop"`.
//!
//! ```text
//!   Held(s1) ── s1 is over ──► Asking ── s2 is granted ──► Held(s2) with an Adoption ── it is applied ──► Held(s2)
//! ```
//!
//! The new session first reports which runs it takes over (the *adoption*), and only then what happened to them. Until
//! the cluster has applied that report, the leader's list of runs for this node lacks them. The node neither stops them
//! for that reason nor starts them again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_protocol::cause::{Exit, ExitHow};
use pando_protocol::ids::{Incarnation, Path, SessionId};
use pando_protocol::session::{Desired, Ending, Observation};
use pando_supervision::desired::{Action, Local, plan};

use super::runs::SessionRuns;

/// The most restart reports that are stored for one run while the node is cut off. Further restarts are merged into the
/// newest report, which counts them, so a crash loop cannot fill the memory during a long outage.
const MAX_RESTART_REPORTS: usize = 16;

/// The runs that continue after their session has ended because of their `on_disconnect`, while the node has no new
/// session.
#[derive(Debug, Default)]
pub struct SurvivingRuns {
    /// The runs that outlived their session, including ended ones whose exit the cluster may not know.
    pub runs: SessionRuns,
    /// The reports about the surviving runs that the cluster may not have received, in order.
    unreported: Vec<Observation>,
    /// Earlier sessions of this node whose runs have kept running. The cluster may still list the runs under them.
    sessions: BTreeSet<SessionId>,
}

impl SurvivingRuns {
    /// Collects the runs that outlive a session that has ended. `unconfirmed` has the reports that the cluster did not
    /// confirm. Those about the collected runs are kept, to be sent again under the next session.
    pub fn of(
        session: SessionId,
        mut runs: SessionRuns,
        adoption: Option<Adoption>,
        unconfirmed: impl Iterator<Item = Observation>,
    ) -> Self {
        let (former, waiting) = adoption
            .map(|adoption| (adoption.sessions, adoption.unreported))
            .unwrap_or_default();
        let about = |observation: &Observation| run_of(observation).map(|(_, incarnation)| incarnation);
        let mut unreported: Vec<Observation> = unconfirmed.chain(waiting).collect();
        let observed: BTreeSet<Incarnation> = unreported.iter().filter_map(about).collect();
        runs.retain_survivors(&observed);
        if runs.is_empty() {
            return Self::default();
        }
        unreported.retain(|observation| about(observation).is_some_and(|incarnation| runs.holds(incarnation)));
        let unreported = unreported
            .into_iter()
            .map(|observation| runs.restart_after(observation))
            .collect();
        let sessions = former.into_iter().chain([session]).collect();
        Self {
            runs,
            unreported,
            sessions,
        }
    }

    /// The ended sessions under which the cluster may still list a run that has outlived them.
    pub fn sessions(&self) -> &BTreeSet<SessionId> {
        &self.sessions
    }

    /// Stores a report about a run while the node has no session, to be sent under the next one.
    pub fn note(&mut self, mut observation: Observation) {
        let run = run_of(&observation).map(|(_, incarnation)| incarnation);
        let is_about_it = |earlier: &Observation| run_of(earlier).map(|(_, incarnation)| incarnation) == run;
        let is_restart = |earlier: &Observation| matches!(earlier, Observation::Restarted(_));
        match &mut observation {
            Observation::Checked { .. } => {
                self.unreported
                    .retain(|earlier| !(is_about_it(earlier) && matches!(earlier, Observation::Checked { .. })));
            }
            Observation::Rechecked { .. } => {
                self.unreported
                    .retain(|earlier| !(is_about_it(earlier) && matches!(earlier, Observation::Rechecked { .. })));
            }
            Observation::Restarted(restart) => {
                // The run has restarted, so drop the stored reports about its previous process. Only its earlier
                // restarts still need to be reported.
                self.unreported
                    .retain(|earlier| !is_about_it(earlier) || is_restart(earlier));
                if self.unreported.iter().filter(|earlier| is_about_it(earlier)).count() >= MAX_RESTART_REPORTS
                    && let Some(newest) = self.unreported.iter().rposition(is_about_it)
                    && let Observation::Restarted(former) = self.unreported.remove(newest)
                {
                    restart.count = former.count.saturating_add(1);
                    restart.first = former.first;
                }
            }
            _ => {}
        }
        self.unreported.push(observation);
    }

    /// Passes the runs that outlived the last session on to a new one. Also returns the record of this takeover, which
    /// the new session must report to the cluster, or `None` if there are no such runs.
    pub fn pass_on(self) -> (SessionRuns, Option<Adoption>) {
        if self.sessions.is_empty() {
            debug_assert!(
                self.runs.is_empty(),
                "a run passes to a new session only through an adoption"
            );
            return (self.runs, None);
        }
        let runs = self.runs.listed();
        (
            self.runs,
            Some(Adoption {
                sessions: self.sessions,
                runs,
                unreported: self.unreported,
                report_number: None,
            }),
        )
    }
}

/// The takeover by a new session of the runs that outlived older sessions. This value exists until the cluster has
/// applied the report of the takeover.
#[derive(Debug)]
pub struct Adoption {
    sessions: BTreeSet<SessionId>,
    runs: BTreeMap<Incarnation, Path>,
    /// Reports about runs that outlived an earlier session. They wait until the new session has told the cluster that
    /// it takes these runs over.
    unreported: Vec<Observation>,
    /// The sequence number of the report that announces the takeover to the cluster, once it is sent.
    report_number: Option<u64>,
}

impl Adoption {
    /// The older sessions.
    pub fn sessions(&self) -> &BTreeSet<SessionId> {
        &self.sessions
    }

    /// Holds back a report about a run from an older session, if the cluster has not yet been told that this session
    /// takes the run over. Returns whether the report was held back.
    pub fn holds_back(&mut self, observation: &Observation) -> bool {
        let is_ours = run_of(observation).is_some_and(|(_, incarnation)| self.runs.contains_key(&incarnation));
        let waits = is_ours && self.report_number.is_none();
        if waits {
            self.unreported.push(observation.clone());
        }
        waits
    }

    /// Returns the reports to send when this session takes over runs from older sessions. The first announces the
    /// takeover, and its sequence number must be passed to [`Self::set_report_number`]. The others say what has
    /// happened to those runs meanwhile.
    ///
    /// The list is empty if the takeover was already announced. It is also empty while one of the older sessions is in
    /// `lingering`, the set of sessions whose killed processes are not gone yet.
    pub fn take_reports(&mut self, lingering: &BTreeSet<SessionId>) -> Vec<Observation> {
        if self.report_number.is_some() || !self.sessions.is_disjoint(lingering) {
            return Vec::new();
        }
        let ending = |(incarnation, path): (&Incarnation, &Path)| Ending {
            path: path.clone(),
            incarnation: *incarnation,
            stop: None,
        };
        let sessions = self.sessions.iter().copied().collect();
        let runs = self.runs.iter().map(ending).collect();
        let mut messages = vec![Observation::Kept { sessions, runs }];
        messages.append(&mut self.unreported);
        messages
    }

    /// Notes the observation number of the report.
    pub fn set_report_number(&mut self, number: u64) {
        debug_assert!(self.report_number.is_none(), "an adoption is reported only once");
        self.report_number = Some(number);
    }

    /// Whether the cluster has applied the takeover of the runs, given that it has applied all reports up to the
    /// sequence number `through`.
    pub fn is_applied(&self, through: u64) -> bool {
        self.report_number.is_some_and(|report_number| report_number <= through)
    }
}

/// Computes the starts and stops that make `runs` match `desired`, as [`plan`] does. A run that is being taken over
/// from an older session is stopped only on an explicit order, because `desired` may not list it yet.
pub fn plan_with(desired: &Desired, runs: &SessionRuns, adoption: Option<&Adoption>) -> Vec<Action> {
    let mut actions = plan(desired, &runs.states());
    if let Some(adoption) = adoption {
        let asked_for: BTreeSet<Incarnation> = desired.end.iter().map(|asked| asked.incarnation).collect();
        actions.retain(|action| match action {
            Action::Stop(Ending { incarnation, .. }) | Action::Promise(Ending { incarnation, .. }) => {
                asked_for.contains(incarnation) || !adoption.runs.contains_key(incarnation)
            }
            Action::Start(_) => true,
        });
    }
    actions
}

fn run_of(observation: &Observation) -> Option<(&Path, Incarnation)> {
    match observation {
        Observation::Started { path, incarnation, .. }
        | Observation::Ready { path, incarnation }
        | Observation::Exited { path, incarnation, .. }
        | Observation::NeverStarted { path, incarnation }
        | Observation::GivenBack { path, incarnation, .. }
        | Observation::Checked { path, incarnation, .. }
        | Observation::Rechecked { path, incarnation, .. }
        | Observation::Stopping { path, incarnation }
        | Observation::WorkerReady { path, incarnation, .. } => Some((path, *incarnation)),
        Observation::Restarted(restart) => Some((&restart.path, restart.incarnation)),
        Observation::Leaving
        | Observation::Left
        | Observation::Kept { .. }
        | Observation::Settled(_)
        | Observation::Unproven(_)
        | Observation::Lease(_) => None,
    }
}

/// The report for a run that the guard refused to start. If the run was asked to stop, it simply never started.
/// Otherwise its start has failed.
pub fn never_started(path: Path, incarnation: Incarnation, stood: Option<Local>) -> Observation {
    if stood == Some(Local::Stopping) {
        return Observation::NeverStarted { path, incarnation };
    }
    let how = ExitHow::StartFailed("the guard of the node did not accept it".into());
    let exit = Exit::new(how, Duration::ZERO);
    Observation::Exited {
        path,
        incarnation,
        exit,
        started: Vec::new(),
    }
}
