//! What the guard decides, without a clock or a process: `step(now, event)` says what is to be done.
//!
//! A session may start runs while it is the newest and its kill time has not come; what is over stays over. A run is over
//! when its whole tree is. A run that is kept goes on when its session is over, and only ends by itself, by an order of its
//! own, or with the node: its probes may still start then. A kept run with a limit is also stopped that long after the last
//! renewal of the session under which the log holds it.
//!
//! No step visits runs that it does not change.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use pando_protocol::ids::SessionId;
use pando_protocol::spec::Signal;

use super::FENCE_MARGIN;
use super::clock::BootTime;
use super::words::{
    EndedHow, FromGuard, FromReaper, Outlives, RunEnding, RunId, StartOrder, StopLimit, ToGuard, ToReaper,
};

/// How long a reaper may take to end its tree after SIGKILL was ordered. Then it is killed itself: its child dies with it,
/// and the rest falls to the guard. A stopped or starved reaper must not hold up a fence.
pub const REAPER_PATIENCE: Duration = Duration::from_millis(40);

/// Of the sessions that ended while something was kept, the newest so many are named in an obituary. The cluster is told with
/// each new session which run goes on under it, so that older ones matter only where none of those was ever heard; the next
/// node process proves them over.
const SESSIONS_NAMED: usize = 16;

/// A limit is at least so many beats long. A shorter one would stop a run between two regular renewals.
const SHORTEST_LIMIT: u32 = 2;

/// What happens to the guard.
#[derive(Debug)]
pub enum GuardInput {
    /// The node says something. A start's descriptors are kept by the caller.
    Node(ToGuard),
    /// The node process is gone.
    NodeGone,
    /// A reaper says something.
    Reaper(RunId, FromReaper),
    /// A reaper is gone, and all its words were heard.
    ReaperGone(RunId),
    /// A reaper could not be made; why.
    NoReaper(RunId, String),
    /// Nothing is left that fell to the guard.
    OrphansGone,
    /// Time passed.
    Tick,
}

/// What the guard is to do.
#[derive(Debug, PartialEq, Eq)]
pub enum GuardAction {
    /// Fork a reaper for this order.
    Fork(StartOrder),
    /// Close what came with this start: it will not be.
    Refuse(RunId),
    /// Tell the node.
    Tell(FromGuard),
    /// Tell the reaper.
    Order(RunId, ToReaper),
    /// SIGKILL to the reaper itself.
    KillReaper(RunId),
    /// Kill what has no reaper, and say when nothing of it is left.
    EndOrphans,
    /// Everything is gone: report the death of the node under these sessions, and end.
    End(Vec<SessionId>),
}

/// The state of the guard.
#[derive(Debug, Default)]
pub struct GuardRules {
    /// The newest session that was ever renewed, and whether it is to be named in an obituary.
    newest: Option<(SessionId, bool)>,
    /// Sessions with something left to do or to run.
    sessions: BTreeMap<SessionId, GuardedSession>,
    runs: BTreeMap<RunId, GuardedRun>,
    /// The [`GuardedRun::deadline`] of each run that has one.
    deadlines: BTreeSet<(BootTime, RunId)>,
    /// The runs whose reaper is gone without a last word.
    lost: BTreeSet<RunId>,
    /// How many runs outlive their session.
    kept_runs: usize,
    /// Sessions that ended while something was kept: an obituary names them too, since what was kept may count under any.
    kept: BTreeSet<SessionId>,
    /// The length of a lease, and the shortest limit.
    pace: Option<(Duration, Duration)>,
    end: Option<GuardEnd>,
    actions: Vec<GuardAction>,
}

#[derive(Debug)]
struct GuardedSession {
    kill_at: BootTime,
    over: bool,
    /// Whether the node was told that nothing of it is left. It stays known while it has limited runs.
    is_gone: bool,
    /// The runs that end with it.
    runs: BTreeSet<RunId>,
    /// The runs whose limit counts from its last renewal, by that limit.
    limited: BTreeSet<(Duration, RunId)>,
}

#[derive(Debug)]
struct GuardedRun {
    /// The session that it started under, or the one from which its limit counts.
    session: SessionId,
    keep: bool,
    /// Its limit, until that is reached.
    limit: Option<StopLimit>,
    reaper: ReaperState,
    /// Its program runs.
    started: bool,
    /// Its reaper was told to stop it.
    is_stopping: bool,
    /// When a stop is over that came before: the reaper hears of it only once the program runs, and that may hang.
    kill_at: Option<BootTime>,
    /// When the grace period after its limit ends. Nothing postpones this, because the cluster relies on it.
    last_moment: Option<BootTime>,
}

impl GuardedSession {
    /// When the first of its limited runs must be stopped, and which.
    fn next_limit(&self, lease: Duration) -> Option<(BootTime, RunId)> {
        let (after, run) = self.limited.first()?;
        Some((self.kill_at.plus(FENCE_MARGIN + *after).minus(lease), *run))
    }
}

impl GuardedRun {
    /// When the run or its reaper is killed.
    fn deadline(&self) -> Option<BootTime> {
        match self.reaper {
            ReaperState::Works => self.kill_at.into_iter().chain(self.last_moment).min(),
            ReaperState::Kills(until) => Some(until),
            ReaperState::Killed | ReaperState::Lost(_) => None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReaperState {
    Works,
    /// Ordered to kill, and killed itself at this moment.
    Kills(BootTime),
    /// Killed by us.
    Killed,
    /// Gone without a last word; whether we killed it.
    Lost(bool),
}

/// Why the guard ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GuardEnd {
    NodeDied,
    NodeLeaves,
    Done,
}

impl GuardRules {
    /// Takes an event and says what is to be done, in this order.
    pub fn step(&mut self, now: BootTime, event: GuardInput) -> Vec<GuardAction> {
        // Before the event: a renewal that comes after the kill time must not undo it.
        self.fence(now);
        self.enforce_limits(now);
        match event {
            GuardInput::Node(word) => self.hear_node(now, word),
            GuardInput::NodeGone => self.end_all(now, GuardEnd::NodeDied),
            GuardInput::Reaper(run, FromReaper::Started { pid }) => self.started(run, pid),
            GuardInput::Reaper(run, FromReaper::MainEnded) => self.tell(FromGuard::MainEnded { run }),
            GuardInput::Reaper(run, FromReaper::Ended(ending)) => self.ended(run, ending),
            GuardInput::NoReaper(run, why) => {
                let how = EndedHow::StartFailed(why);
                self.ended(run, RunEnding::without_details(how, false));
            }
            GuardInput::ReaperGone(run) => self.reaper_gone(run),
            GuardInput::OrphansGone => self.bury_lost(),
            GuardInput::Tick => {}
        }
        self.fence(now);
        self.enforce_limits(now);
        self.enforce_deadlines(now);
        self.forget_empty_sessions();
        self.end_if_done();
        mem::take(&mut self.actions)
    }

    /// When time alone is a reason for the next step.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let fences = self.sessions.values().filter(|session| !session.over).map(|session| session.kill_at);
        let runs = self.deadlines.first().copied().into_iter().chain(self.next_limit());
        fences.chain(runs.map(|(at, _)| at)).min()
    }

    fn hear_node(&mut self, now: BootTime, word: ToGuard) {
        match word {
            ToGuard::Configure(_) => self.tell(FromGuard::Configured),
            ToGuard::Renew { session, kill_at } => self.renew(session, kill_at),
            ToGuard::Start(order) => self.start(now, order),
            ToGuard::Stop { run, signal, grace } => self.stop(now, run, signal, grace),
            ToGuard::Signal { run, signal } => self.order(run, ToReaper::Signal(signal)),
            ToGuard::Extend { run, time } => self.order(run, ToReaper::Extend(time)),
            ToGuard::Kill { run } => self.kill(now, run),
            ToGuard::EndSession { session } => self.end_session(now, session),
            ToGuard::Leave => self.end_all(now, GuardEnd::NodeLeaves),
            ToGuard::Call { number } => self.tell(FromGuard::Here { number }),
            ToGuard::Pace { lease, beat } => self.pace = Some((lease, (beat * SHORTEST_LIMIT).min(lease))),
            ToGuard::Limit { run, session, limit } => self.replace_limit(run, session, limit),
        }
    }

    fn renew(&mut self, session: SessionId, kill_at: BootTime) {
        let known = self.newest.map_or(SessionId(0), |(newest, _)| newest);
        match self.sessions.get_mut(&session) {
            Some(current) if current.over => return,
            // A renewal that was overtaken takes nothing back.
            Some(current) => current.kill_at = current.kill_at.max(kill_at),
            None if self.newest.is_some() && session <= known => return,
            None => {
                self.newest = Some((session, true));
                let (runs, limited) = Default::default();
                self.sessions.insert(session, GuardedSession { kill_at, over: false, is_gone: false, runs, limited });
            }
        }
        if let Some(current) = self.sessions.get(&session) {
            let kill_at = current.kill_at;
            self.tell(FromGuard::Renewed { session, kill_at });
        }
    }

    fn start(&mut self, now: BootTime, order: StartOrder) {
        let is_newest = self.newest.is_some_and(|(newest, _)| newest == order.session);
        let lives = self.sessions.get(&order.session).is_some_and(|session| !session.over && now < session.kill_at);
        let may_start = match order.outlives {
            Outlives::AndRestarts if order.run.probe == 0 => true,
            Outlives::Until(_) if self.pace.is_none() => false,
            _ => is_newest && lives || self.is_probe_of_kept(order.run),
        };
        if !may_start || self.end.is_some() || self.runs.contains_key(&order.run) {
            self.actions.push(GuardAction::Refuse(order.run));
            self.tell(FromGuard::NotStarted { run: order.run });
            return;
        }
        let keep = order.outlives != Outlives::Never;
        let run = GuardedRun {
            session: order.session,
            keep,
            limit: None,
            reaper: ReaperState::Works,
            started: false,
            is_stopping: false,
            kill_at: None,
            last_moment: None,
        };
        self.runs.insert(order.run, run);
        self.kept_runs += usize::from(keep);
        if let Some(session) = self.sessions.get_mut(&order.session).filter(|_| !keep) {
            session.runs.insert(order.run);
        }
        if let (Outlives::Until(limit), 0) = (order.outlives, order.run.probe) {
            self.set_limit(order.run, order.session, limit);
        }
        self.actions.push(GuardAction::Fork(order));
    }

    fn replace_limit(&mut self, run: RunId, session: SessionId, limit: StopLimit) {
        if self.sessions.get(&session).is_some_and(|session| !session.over) && self.take_limit(run).is_some() {
            self.set_limit(run, session, limit);
        }
    }

    fn set_limit(&mut self, run: RunId, id: SessionId, limit: StopLimit) {
        let Some((known, session)) = self.runs.get_mut(&run).zip(self.sessions.get_mut(&id)) else { return };
        let after = limit.after.max(self.pace.unwrap_or_default().1);
        (known.session, known.limit) = (id, Some(StopLimit { after, ..limit }));
        session.limited.insert((after, run));
    }

    fn take_limit(&mut self, run: RunId) -> Option<StopLimit> {
        let known = self.runs.get_mut(&run)?;
        let limit = known.limit.take()?;
        self.sessions.get_mut(&known.session)?.limited.remove(&(limit.after, run));
        Some(limit)
    }

    fn next_limit(&self) -> Option<(BootTime, RunId)> {
        let (lease, _) = self.pace?;
        self.sessions.values().filter_map(|session| session.next_limit(lease)).min()
    }

    /// The grace period counts from when the limit was reached, even if the guard wakes up late.
    fn enforce_limits(&mut self, now: BootTime) {
        while let Some((at, run)) = self.next_limit().filter(|(at, _)| *at <= now)
            && let Some(StopLimit { signal, grace, .. }) = self.take_limit(run)
        {
            self.tell(FromGuard::Overdue { run });
            if !grace.is_zero() && self.runs.get(&run).is_some_and(|known| !known.is_stopping) {
                self.order(run, ToReaper::Stop { signal, grace: Some(grace) });
            }
            self.change(run, |known| known.last_moment = Some(at.plus(grace)));
        }
    }

    /// Changes a run, and keeps its entry among the deadlines true.
    fn change(&mut self, run: RunId, change: impl FnOnce(&mut GuardedRun)) {
        let Some(known) = self.runs.get_mut(&run) else { return };
        if let Some(at) = known.deadline() {
            self.deadlines.remove(&(at, run));
        }
        change(known);
        self.deadlines.extend(known.deadline().map(|at| (at, run)));
    }

    fn is_probe_of_kept(&self, run: RunId) -> bool {
        let child = self.runs.get(&RunId { probe: 0, ..run });
        run.probe > 0 && child.is_some_and(|child| child.keep && child.reaper == ReaperState::Works)
    }

    fn started(&mut self, run: RunId, pid: u32) {
        self.change(run, |known| (known.started, known.kill_at) = (true, None));
        // The caller knows the reaper's number and puts it in.
        self.tell(FromGuard::Started { run, pid, reaper: 0 });
    }

    fn stop(&mut self, now: BootTime, run: RunId, signal: Signal, grace: Option<Duration>) {
        self.change(run, |known| {
            known.is_stopping = true;
            known.kill_at = grace.filter(|_| !known.started).map(|grace| now.plus(grace));
        });
        self.order(run, ToReaper::Stop { signal, grace });
    }

    fn enforce_deadlines(&mut self, now: BootTime) {
        while let Some((_, run)) = self.deadlines.first().copied().filter(|(at, _)| *at <= now) {
            if self.works(run) {
                // Its probes must not outlive it if the node hangs.
                let last = if run.probe == 0 { RunId { probe: u32::MAX, ..run } } else { run };
                self.kill_all(now, self.runs.range(run..=last).map(|(id, _)| *id).collect());
            } else {
                self.change(run, |known| known.reaper = ReaperState::Killed);
                self.actions.push(GuardAction::KillReaper(run));
            }
        }
    }

    fn works(&self, run: RunId) -> bool {
        self.runs.get(&run).is_some_and(|known| known.reaper == ReaperState::Works)
    }

    fn order(&mut self, run: RunId, order: ToReaper) {
        if self.works(run) {
            self.actions.push(GuardAction::Order(run, order));
        }
    }

    fn kill(&mut self, now: BootTime, run: RunId) {
        if self.works(run) {
            self.change(run, |known| known.reaper = ReaperState::Kills(now.plus(REAPER_PATIENCE)));
            self.actions.push(GuardAction::Order(run, ToReaper::Kill));
        }
    }

    fn kill_all(&mut self, now: BootTime, runs: Vec<RunId>) {
        for run in runs {
            self.kill(now, run);
        }
    }

    /// Kills what runs under a session that is over, but for what is kept.
    fn kill_unkept(&mut self, now: BootTime, session: SessionId) {
        // Whatever session it began under: the cluster counts it under the newest that took it over.
        if self.kept_runs > 0 {
            self.kept.insert(session);
            if self.kept.len() > SESSIONS_NAMED {
                self.kept.pop_first();
            }
        }
        self.kill_all(
            now,
            self.sessions.get(&session).into_iter().flat_map(|session| &session.runs).copied().collect(),
        );
    }

    fn end_session(&mut self, now: BootTime, session: SessionId) {
        if let Some((newest, named)) = &mut self.newest
            && *newest == session
        {
            *named = false;
        }
        if let Some(current) = self.sessions.get_mut(&session).filter(|current| !current.is_gone) {
            current.over = true;
            self.kill_unkept(now, session);
        }
    }

    fn end_all(&mut self, now: BootTime, end: GuardEnd) {
        // A node that left is not dead, also when its socket closes afterwards.
        self.end.get_or_insert(end);
        for session in self.sessions.values_mut() {
            session.over = true;
        }
        self.kill_all(now, self.runs.keys().copied().collect());
    }

    fn fence(&mut self, now: BootTime) {
        let due = self.sessions.iter_mut().filter(|(_, session)| !session.over && session.kill_at <= now);
        let due: Vec<SessionId> = due
            .map(|(id, session)| {
                session.over = true;
                *id
            })
            .collect();
        for session in due {
            self.tell(FromGuard::Fenced { session });
            self.kill_unkept(now, session);
        }
    }

    fn ended(&mut self, run: RunId, mut ending: RunEnding) {
        self.take_limit(run);
        let Some(known) = self.runs.remove(&run) else { return };
        if let Some(at) = known.deadline() {
            self.deadlines.remove(&(at, run));
        }
        if let Some(session) = self.sessions.get_mut(&known.session) {
            session.runs.remove(&run);
        }
        self.lost.remove(&run);
        self.kept_runs -= usize::from(known.keep);
        // The guard's own SIGKILL may come before the order to the reaper.
        ending.killed |= known.reaper != ReaperState::Works && ending.how == EndedHow::Signal(Signal::KILL);
        self.tell(FromGuard::Ended { run, ending });
    }

    fn reaper_gone(&mut self, run: RunId) {
        if self.runs.contains_key(&run) {
            self.change(run, |known| known.reaper = ReaperState::Lost(known.reaper != ReaperState::Works));
            self.lost.insert(run);
            self.actions.push(GuardAction::EndOrphans);
        }
    }

    /// Nothing is left of any lost run. Where we had ordered its end, it ended by our SIGKILL.
    fn bury_lost(&mut self) {
        for run in mem::take(&mut self.lost) {
            let killed = self.runs.get(&run).is_some_and(|known| known.reaper == ReaperState::Lost(true));
            let how = if killed { EndedHow::Signal(Signal::KILL) } else { EndedHow::ReaperLost };
            self.ended(run, RunEnding::without_details(how, killed));
        }
    }

    fn forget_empty_sessions(&mut self) {
        self.sessions.retain(|id, session| {
            if session.over && session.runs.is_empty() && !mem::replace(&mut session.is_gone, true) {
                self.actions.push(GuardAction::Tell(FromGuard::Gone { session: *id }));
            }
            !session.is_gone || !session.limited.is_empty()
        });
    }

    fn end_if_done(&mut self) {
        let Some(end) = self.end else { return };
        if end == GuardEnd::Done || !self.runs.is_empty() {
            return;
        }
        let newest = self.newest.filter(|(_, named)| *named).map(|(session, _)| session);
        let named = self.kept.iter().copied().chain(newest).filter(|_| end == GuardEnd::NodeDied);
        let named: BTreeSet<SessionId> = named.collect();
        self.end = Some(GuardEnd::Done);
        // The newest first: what runs counts there, more often than not.
        self.actions.push(GuardAction::End(named.into_iter().rev().collect()));
    }

    fn tell(&mut self, word: FromGuard) {
        self.actions.push(GuardAction::Tell(word));
    }
}

#[cfg(test)]
mod tests;
