//! Carries *surviving* runs from one session to the next. A run survives a disconnect if its `on_disconnect` is not
//! `"stop"`.
//!
//! ```text
//!   Held(s1) ── s1 is over ──► Asking ── s2 is granted ──► Held(s2) with an Adoption ── it is applied ──► Held(s2)
//! ```
//!
//! The new session first reports which runs it adopts, and only then what happened to them. Until the cluster has
//! applied that report, the desired state does not name these runs. The runner neither stops them for that reason nor
//! starts them again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_protocol::cause::{Exit, ExitHow};
use pando_protocol::ids::{Incarnation, Path, SessionId};
use pando_protocol::session::{Desired, Ending, Observation};
use pando_supervision::desired::{Action, Local, plan};

use super::runs::SessionRuns;

/// The restarts of one run that are reported one by one. Further ones only raise the count of the newest report, so a
/// crash loop needs no more memory in a longer outage.
const MAX_RESTART_REPORTS: usize = 16;

/// The runs that have survived a session, while the runner has no new one.
#[derive(Debug, Default)]
pub struct SurvivingRuns {
    /// The surviving runs, including ended ones whose exit the cluster may not know.
    pub runs: SessionRuns,
    /// The observations about these runs that the cluster may not have, in order.
    unreported: Vec<Observation>,
    /// The ended sessions to which the cluster may still assign these runs.
    sessions: BTreeSet<SessionId>,
}

impl SurvivingRuns {
    /// Collects the surviving runs of a session that is over. `unconfirmed` holds the session's unconfirmed
    /// observations.
    pub fn of(
        session: SessionId,
        mut runs: SessionRuns,
        adoption: Option<Adoption>,
        unconfirmed: impl Iterator<Item = Observation>,
    ) -> Self {
        let (former, waiting) = adoption.map(|adoption| (adoption.sessions, adoption.unreported)).unwrap_or_default();
        let about = |observation: &Observation| run_of(observation).map(|(_, incarnation)| incarnation);
        let mut unreported: Vec<Observation> = unconfirmed.chain(waiting).collect();
        let observed: BTreeSet<Incarnation> = unreported.iter().filter_map(about).collect();
        runs.retain_survivors(&observed);
        if runs.is_empty() {
            return Self::default();
        }
        unreported.retain(|observation| about(observation).is_some_and(|incarnation| runs.holds(incarnation)));
        let unreported = unreported.into_iter().map(|observation| runs.restart_after(observation)).collect();
        let sessions = former.into_iter().chain([session]).collect();
        Self { runs, unreported, sessions }
    }

    /// The ended sessions to which the cluster may still assign a surviving run.
    pub fn sessions(&self) -> &BTreeSet<SessionId> {
        &self.sessions
    }

    /// Stores an observation about a surviving run for the next session.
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
                // The other observations were about the process that has ended, so only the restarts stay.
                self.unreported.retain(|earlier| !is_about_it(earlier) || is_restart(earlier));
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

    /// Passes the runs to a new session, with the adoption that it must report.
    pub fn hand_over(self) -> (SessionRuns, Option<Adoption>) {
        if self.sessions.is_empty() {
            debug_assert!(self.runs.is_empty(), "a run passes to a new session only through an adoption");
            return (self.runs, None);
        }
        let runs = self.runs.listed();
        (self.runs, Some(Adoption { sessions: self.sessions, runs, unreported: self.unreported, report_number: None }))
    }
}

/// The surviving runs that a session takes over from older sessions. This value exists until the cluster has applied
/// the report of the adoption.
#[derive(Debug)]
pub struct Adoption {
    sessions: BTreeSet<SessionId>,
    runs: BTreeMap<Incarnation, Path>,
    /// The observations about these runs that must wait until the adoption is reported.
    unreported: Vec<Observation>,
    /// The observation number of the adoption's report, once it is sent.
    report_number: Option<u64>,
}

impl Adoption {
    /// The older sessions.
    pub fn sessions(&self) -> &BTreeSet<SessionId> {
        &self.sessions
    }

    /// Stores an observation about an adopted run if the report has not been sent yet. Returns whether it did.
    pub fn holds_back(&mut self, observation: &Observation) -> bool {
        let is_ours = run_of(observation).is_some_and(|(_, incarnation)| self.runs.contains_key(&incarnation));
        let waits = is_ours && self.report_number.is_none();
        if waits {
            self.unreported.push(observation.clone());
        }
        waits
    }

    /// Returns the report of the adoption, followed by the stored observations. The caller must then call
    /// [`Self::set_report_number`]. Returns nothing if the report was sent before, or if other processes of the older
    /// sessions may still run.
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

    /// Whether the report of the adoption is among the observations up to `through`.
    pub fn is_applied(&self, through: u64) -> bool {
        self.report_number.is_some_and(|report_number| report_number <= through)
    }
}

/// Works like [`plan`], but does not stop an adopted run only because the desired state does not name it yet.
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
        | Observation::Checked { path, incarnation, .. }
        | Observation::Rechecked { path, incarnation, .. }
        | Observation::Stopping { path, incarnation }
        | Observation::WorkerReady { path, incarnation, .. } => Some((path, *incarnation)),
        Observation::Restarted(restart) => Some((&restart.path, restart.incarnation)),
        Observation::Leaving | Observation::Left | Observation::Kept { .. } | Observation::Settled(_) => None,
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
    Observation::Exited { path, incarnation, exit, started: Vec::new() }
}
