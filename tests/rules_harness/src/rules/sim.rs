//! Simulates one cluster with fake runners, and checks every step.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_protocol::cause::ExitHow;
use pando_protocol::ids::{ClientId, NodeName, SessionId};
use pando_protocol::message::{Change, Write};
use pando_protocol::rejection::Rejection;
use pando_protocol::session::{Observation, SessionRequest};
use pando_protocol::spec::Signal;
use pando_supervision::desired::{Local, desired};
use pando_supervision::{Applied, Cluster, Command, Done, EndProof, Event, EventKind, Stamp, apply, next_deadline};

use super::copies::Copies;
use super::coverage::Coverage;
use super::ledger::Ledger;
use super::payers::Step;
use super::picture::picture;
use super::removal_waits::RemovalWaits;
use super::runner::Runner;
use super::{drains, groups, places, unreachable};
use crate::{follow_ups, invariants};

/// The wall clock of the first step, in milliseconds.
const WALL: u64 = 1_700_000_000_000;

/// A cluster, its machines, and all that was asked of it.
#[derive(Debug, Clone, Default)]
pub struct Sim {
    /// The state.
    pub cluster: Cluster,
    /// Cluster time.
    pub now: Duration,
    /// The machines.
    pub runners: BTreeMap<NodeName, Runner>,
    /// Runners whose node process is gone while their children still run.
    pub ghosts: Vec<Runner>,
    /// What runs on them.
    pub copies: Copies,
    /// Every command so far.
    pub log: Vec<(Stamp, Command)>,
    /// Every event so far.
    pub events: Vec<Event>,
    /// The newest sequence of each client.
    pub sequences: BTreeMap<u128, u64>,
    /// The reference model of budgets and delays.
    pub ledger: Ledger,
    /// Runners that neither hear nor say anything, while what they run goes on.
    pub silent: BTreeSet<NodeName>,
    /// What was reached.
    pub coverage: Coverage,
    /// Whether a machine says its version when it has joined. Children with newer keys wait for that.
    pub announces_versions: bool,
    /// Whether the run of a job succeeds at once if its machine behaves.
    pub jobs_succeed: bool,
    /// Whether the workers handle their messages once jobs succeed.
    pub handles_mail: bool,
    /// Whether a worker that may finish its messages runs on until the test ends it.
    pub finishes_slowly: bool,
    /// Whether commands are only applied. A long story then fits into a debug build.
    pub skips_checks: bool,
    removal_waits: RemovalWaits,
    next_nonce: u64,
    /// Whether a tree has had a policy or a job. The ledger knows only plain budgets, so the invariants of policies replace them.
    has_policies: bool,
}

impl Sim {
    /// Applies a command now and checks everything that must hold.
    pub fn step(&mut self, command: Command) -> Result<Applied, String> {
        let stamp = Stamp {
            at: self.now,
            wall: self.wall(),
        };
        self.log.push((stamp, command.clone()));
        self.run_guards();
        if self.skips_checks {
            return Ok(apply(&mut self.cluster, stamp, command));
        }
        let is_due = next_deadline(&self.cluster).is_some_and(|due| due <= self.now);
        // From version 3 of the rules, only the first of the commands with one time runs the timers.
        let skips_timers = self.now <= self.cluster.head.now && self.cluster.head.rules >= 3;
        if !is_due || skips_timers {
            return self.checked(stamp, command);
        }
        // What is due is checked as a step of its own; that it makes no difference is checked too.
        let mut direct = self.cluster.clone();
        let at_once = apply(&mut direct, stamp, command.clone()).outcome;
        self.checked(stamp, Command::Tick)?;
        let applied = self.checked(stamp, command)?;
        if direct != self.cluster || at_once != applied.outcome {
            return Err("what is due happens before the command: a tick before it makes a difference".into());
        }
        Ok(applied)
    }

    /// The wall clock, in milliseconds.
    pub fn wall(&self) -> u64 {
        WALL + u64::try_from(self.now.as_millis()).unwrap_or(0)
    }

    /// Lets the guards do what is due by now.
    pub fn run_guards(&mut self) {
        for runner in self.runners.values_mut().chain(&mut self.ghosts) {
            runner.guard(self.now, &mut self.copies);
        }
    }

    fn checked(&mut self, stamp: Stamp, command: Command) -> Result<Applied, String> {
        let before = self.cluster.clone();
        let earlier_events = self.events.len();
        self.check(&before, stamp, command).map_err(|broken| {
            let events: String = self.events[earlier_events..]
                .iter()
                .map(|event| event.sentence().into_owned() + "\n")
                .collect();
            format!(
                "{broken}\n\n{}\n{}\nevents:\n{events}",
                picture(&before),
                picture(&self.cluster)
            )
        })
    }

    fn check(&mut self, before: &Cluster, stamp: Stamp, command: Command) -> Result<Applied, String> {
        let applied = apply(&mut self.cluster, stamp, command.clone());
        self.events.extend(applied.events.iter().cloned());
        if let Some(panicked) = applied
            .events
            .iter()
            .find(|event| event.kind == EventKind::RulePanicked)
        {
            return Err(panicked.sentence().into_owned());
        }
        let held = |broken: Result<(), Vec<String>>| broken.map_err(|broken| broken.join("; "));
        held(invariants::check(&self.cluster))?;
        follow_ups::check_step(&self.cluster, self.log.len())?;
        let step = Step {
            before,
            command: &command,
            after: &self.cluster,
        };
        // A failed update applies the previous spec on top of what the command did. The state in between cannot be seen,
        // so no check can compare with it. Reverts that an operator asks for go through the same code, and are checked.
        let has = |kind| applied.events.iter().any(|event| event.kind == kind);
        if has(EventKind::UpdateHalted) && has(EventKind::TreeReverted) {
            self.removal_waits = Default::default();
            return self.twice_changes_nothing(stamp, &command, &applied).map(|()| applied);
        }
        held(invariants::check_step(before, &self.cluster))?;
        self.has_policies |= self
            .cluster
            .trees
            .values()
            .any(|tree| tree.policies != Default::default());
        self.has_policies |= self.cluster.members.keys().any(|path| self.cluster.is_job(path));
        if !self.has_policies {
            self.ledger.check(step, &applied)?;
        }
        self.removal_waits.check(step)?;
        places::check(step, &applied)?;
        groups::check(step, &applied)?;
        drains::check(step, &applied)?;
        unreachable::check(step)?;
        self.coverage.note(step, &applied);
        self.twice_changes_nothing(stamp, &command, &applied)?;
        Ok(applied)
    }

    /// Any command that comes again at the same time changes nothing and is answered the same.
    fn twice_changes_nothing(&self, stamp: Stamp, command: &Command, first: &Applied) -> Result<(), String> {
        let mut again = self.cluster.clone();
        let second = apply(&mut again, stamp, command.clone());
        if again != self.cluster {
            return Err(format!("a command applied twice changes nothing: {command:?} does"));
        }
        // A repeated last word of a session hears that the session is over, which it wanted.
        let may_differ = matches!(command, Command::Observe { .. });
        if second.outcome != first.outcome && !may_differ {
            let (first, second) = (&first.outcome, second.outcome);
            return Err(format!(
                "a repeated command is answered the same: {command:?} got {first:?}, then {second:?}"
            ));
        }
        Ok(())
    }

    /// A client's next write.
    pub fn write(&mut self, client: u128, change: Change) -> Write {
        let sequence = self.sequences.entry(client).or_default();
        *sequence += 1;
        Write {
            client: ClientId(client),
            sequence: *sequence,
            lowest_unanswered: *sequence,
            change,
            by: None,
        }
    }

    /// A machine asks for a session, under a new nonce.
    pub fn request(&mut self, node: &NodeName, proven_over: Vec<SessionId>) -> Option<SessionRequest> {
        self.next_nonce += 1;
        let nonce = self.next_nonce;
        let runner = self.runners.get_mut(node)?;
        runner.nonce = nonce;
        Some(runner.request(proven_over))
    }

    /// A machine without processes gets a session.
    pub fn join(&mut self, node: &NodeName, proven_over: Vec<SessionId>) -> Result<(), String> {
        self.join_after(node, proven_over, false)
    }

    /// The same; `was_stopped` where what is proven over was stopped, because the machine was told to go.
    fn join_after(&mut self, node: &NodeName, proven_over: Vec<SessionId>, was_stopped: bool) -> Result<(), String> {
        let over = self
            .runners
            .get_mut(node)
            .map(|runner| std::mem::take(&mut runner.over))
            .unwrap_or_default();
        let proven_over = proven_over.into_iter().chain(over).collect();
        let Some(mut request) = self.request(node, proven_over) else {
            return Ok(());
        };
        if was_stopped {
            request.stopped.clone_from(&request.proven_over);
        }
        let command = match self.announces_versions {
            true => Command::GrantKnownSession {
                request,
                rules: pando_supervision::RULES,
                enforces: None,
            },
            false => Command::GrantSession(request),
        };
        let granted = self.step(command)?.outcome;
        let (Ok(Done::Granted(session)), Some(runner)) = (&granted, self.runners.get_mut(node)) else {
            return Err(format!("{node} gets no session: {granted:?}"));
        };
        runner.begin(*session);
        Ok(())
    }

    /// A machine dies, and the cluster learns of it.
    pub fn lose(&mut self, node: &NodeName, proof: EndProof) -> Result<(), String> {
        self.run_guards();
        let Some(runner) = self.runners.get_mut(node) else {
            return Ok(());
        };
        let sessions: Vec<SessionId> = runner.former.iter().copied().chain(runner.session).collect();
        match proof {
            EndProof::Lease => runner.fall_silent(&mut self.copies),
            EndProof::Silence(time) => {
                runner.last_renewal_was(time);
                runner.fall_silent(&mut self.copies);
            }
            EndProof::Obituary(_) => runner.die(&mut self.copies),
        }
        for session in sessions {
            self.step(Command::EndSession {
                node: node.clone(),
                session,
                proof: proof.clone(),
            })?;
        }
        Ok(())
    }

    /// Several machines are cut off, and their sessions end in one command.
    pub fn lose_together(&mut self, nodes: &[NodeName]) -> Result<(), String> {
        self.run_guards();
        let mut ends = Vec::new();
        for (node, runner) in self.runners.iter_mut().filter(|(node, _)| nodes.contains(node)) {
            let sessions = runner.former.iter().copied().chain(runner.session);
            ends.extend(sessions.map(|session| (node.clone(), session, EndProof::Lease)));
            runner.fall_silent(&mut self.copies);
        }
        self.step(Command::EndSessions(ends)).map(drop)
    }

    /// Whether this is the only voter, and is up while processes of its expired sessions still run. The cluster would
    /// believe an operator who says that they are gone.
    pub fn would_trust_a_false_removal(&self, node: &NodeName) -> bool {
        let members = &self.cluster.head.leadership.members;
        let voters = members.iter().filter(|(_, votes)| **votes).map(|(name, _)| name);
        let is_up = self
            .cluster
            .nodes
            .get(node)
            .is_some_and(|known| known.current.is_some());
        let mut processes = self.runners.values().chain(&self.ghosts);
        voters.eq([node]) && is_up && processes.any(|runner| runner.name == *node && !runner.former.is_empty())
    }

    /// An operator says of a node that its machine is gone. It is, where that is accepted.
    pub fn remove_dead(&mut self, node: &NodeName, write: Write) -> Result<Applied, String> {
        let sessions = |known: &std::sync::Arc<pando_supervision::cluster::Node>| {
            known.sessions.values().all(|session| session.silent)
        };
        if self.cluster.nodes.get(node).is_some_and(sessions) {
            self.runners
                .get_mut(node)
                .into_iter()
                .for_each(|runner| runner.die(&mut self.copies));
            self.end_ghost_processes(node);
        }
        self.step(Command::Write(write))
    }

    /// The machines on which older processes of a node ran are gone.
    fn end_ghost_processes(&mut self, node: &NodeName) {
        let (mine, others): (Vec<Runner>, _) = self.ghosts.drain(..).partition(|ghost| ghost.name == *node);
        self.ghosts = others;
        mine.into_iter().for_each(|mut ghost| ghost.die(&mut self.copies));
    }

    /// The guards of a node's older processes report that all is gone.
    pub fn send_obituaries(&mut self, node: &NodeName) -> Result<(), String> {
        let mine = self.ghosts.iter().filter(|ghost| ghost.name == *node);
        let sessions: BTreeSet<SessionId> = mine
            .flat_map(|ghost| ghost.former.iter().chain(&ghost.over).chain(&ghost.session).copied())
            .collect();
        self.end_ghost_processes(node);
        for session in sessions {
            let proof = EndProof::Obituary("an older process died".into());
            self.step(Command::EndSession {
                node: node.clone(),
                session,
                proof,
            })?;
        }
        Ok(())
    }

    /// A machine is told to go.
    pub fn leave(&mut self, node: &NodeName) -> Result<(), String> {
        let Some(runner) = self.runners.get_mut(node).filter(|runner| !runner.leaving) else {
            return Ok(());
        };
        runner.leaving = true;
        runner.say(Observation::Leaving);
        Ok(())
    }

    /// A machine that goes is short of time, and stops what runs there.
    pub fn stop_alone(&mut self, node: &NodeName) {
        if let Some(runner) = self.runners.get_mut(node).filter(|runner| runner.leaving) {
            runner.stop_alone();
        }
    }

    /// A machine that goes and runs nothing any more says so, and is off.
    pub fn finish_leaving(&mut self, node: &NodeName) -> Result<(), String> {
        self.act(node)?;
        let Some(runner) = self.runners.get_mut(node).filter(|runner| runner.leaving) else {
            return Ok(());
        };
        if runner.runs.values().any(|run| run.state != Local::Over) {
            return Ok(());
        }
        runner.say(Observation::Left);
        while self.deliver_one(node)? {}
        if let Some(runner) = self.runners.get_mut(node) {
            runner.die(&mut self.copies);
        }
        Ok(())
    }

    /// A machine is started anew and proves that nothing of its old session runs.
    pub fn come_back_with_proof(&mut self, node: &NodeName, old: SessionId) -> Result<(), String> {
        if let Some(runner) = self.runners.get_mut(node) {
            runner.die(&mut self.copies);
        }
        self.join(node, vec![old])
    }

    /// A machine was stopped while nobody heard it, and is started again.
    pub fn come_back_after_a_stop(&mut self, node: &NodeName, old: SessionId) -> Result<(), String> {
        if let Some(runner) = self.runners.get_mut(node) {
            runner.die(&mut self.copies);
        }
        self.join_after(node, vec![old], true)
    }

    /// A machine's node process is started anew while what the old one started still runs.
    pub fn come_back_beside_old_processes(&mut self, node: &NodeName) -> Result<(), String> {
        if let Some(runner) = self.runners.get_mut(node) {
            self.ghosts.push(runner.clone());
            runner.forget();
        }
        self.join(node, Vec::new())
    }

    /// The leases of a machine's old sessions end, and their guards have killed what ran. So does the lease of a session that
    /// was granted to a request nobody waits for any more.
    pub fn expire_old_sessions(&mut self, node: &NodeName) -> Result<(), String> {
        self.run_guards();
        let (mine, others): (Vec<Runner>, _) = self.ghosts.drain(..).partition(|ghost| ghost.name == *node);
        self.ghosts = others;
        for mut ghost in mine {
            ghost.fall_silent(&mut self.copies);
            self.ghosts.push(ghost); // What it keeps runs on, and nobody else knows that the rest does not.
        }
        let held = self.runners.get(node).and_then(|runner| runner.session);
        let granted = self
            .cluster
            .nodes
            .get(node)
            .map(|known| known.sessions.keys().copied().collect::<Vec<_>>());
        for session in granted
            .unwrap_or_default()
            .into_iter()
            .filter(|session| Some(*session) != held)
        {
            self.step(Command::EndSession {
                node: node.clone(),
                session,
                proof: EndProof::Lease,
            })?;
        }
        Ok(())
    }

    /// A runner looks at what should run and acts.
    pub fn act(&mut self, node: &NodeName) -> Result<(), String> {
        let Some(runner) = self.runners.get_mut(node) else {
            return Ok(());
        };
        let Some(session) = runner.session else { return Ok(()) };
        match desired(&self.cluster, node, session, self.log.len() as u64) {
            Some(desired) => runner.act(&desired, self.now),
            None => {
                runner.fall_silent(&mut self.copies);
                Ok(())
            }
        }
    }

    /// A runner starts what is due.
    pub fn start_due(&mut self, node: &NodeName) -> Result<(), String> {
        let Some(runner) = self.runners.get_mut(node) else {
            return Ok(());
        };
        for incarnation in runner.in_state(Local::Waiting) {
            if runner.runs[&incarnation].due <= self.now {
                runner.start(incarnation, self.now, &mut self.copies)?;
            }
        }
        Ok(())
    }

    /// A runner's oldest word reaches the cluster. Whether there was one.
    pub fn deliver_one(&mut self, node: &NodeName) -> Result<bool, String> {
        let Some(runner) = self.runners.get_mut(node) else {
            return Ok(false);
        };
        let Some(session) = runner.session else {
            return Ok(false);
        };
        let Some((number, observation)) = runner.outbox.pop_front() else {
            return Ok(false);
        };
        runner.told.push((session, number, observation.clone()));
        let word = Command::Observe {
            node: node.clone(),
            session,
            number,
            observation: observation.clone(),
        };
        let is_over = self.step(word)?.outcome == Err(Rejection::SessionOver(session));
        let Some(runner) = self.runners.get_mut(node) else {
            return Ok(false);
        };
        match is_over {
            true => {
                runner.outbox.push_front((number, observation)); // Told by nobody yet.
                runner.fall_silent(&mut self.copies);
            }
            false => runner.note_reported(&observation),
        }
        Ok(true)
    }

    /// Lets every runner act, start what is due, end what should end, and tell of it, until nothing more happens.
    pub fn settle(&mut self) -> Result<(), String> {
        let nodes: Vec<NodeName> = self
            .runners
            .keys()
            .filter(|node| !self.silent.contains(*node))
            .cloned()
            .collect();
        // Each round starts or stops at least one member, and no member needs that more than a few times.
        for _ in 0..50 + 10 * self.cluster.members.len() {
            let mut moved = false;
            for node in &nodes {
                self.act(node)?;
                self.start_due(node)?;
                self.finish_starts_and_stops(node);
                if self.handles_mail && self.jobs_succeed {
                    super::sleep::handle_all(self, node);
                }
                while self.deliver_one(node)? {
                    moved = true;
                }
            }
            if !moved {
                return Ok(());
            }
        }
        Err(format!("the cluster never comes to rest\n\n{}", picture(&self.cluster)))
    }

    /// What was started is ready, what is to stop stops.
    pub fn finish_starts_and_stops(&mut self, node: &NodeName) {
        let now = self.now;
        let Some(runner) = self.runners.get_mut(node) else {
            return;
        };
        for incarnation in runner.in_state(Local::Stopping) {
            let run = self.cluster.run(&runner.runs[&incarnation].path);
            if self.finishes_slowly && run.is_some_and(|run| run.finishing.is_some()) {
                continue;
            }
            runner.exit(
                incarnation,
                ExitHow::Signal(Signal::TERM),
                Some(""),
                now,
                &mut self.copies,
            );
        }
        for incarnation in runner.in_state(Local::Running) {
            if self.jobs_succeed
                && let Some(code) = runner.runs[&incarnation].success_of_job()
            {
                runner.exit(incarnation, ExitHow::Code(code), Some(""), now, &mut self.copies);
            } else if runner.runs[&incarnation].ready.is_none() {
                runner.ready(incarnation, now);
            }
        }
    }

    /// Lets time pass until then, with runners that behave; everything that is due on the way happens when it is due.
    pub fn advance_to(&mut self, until: Duration) -> Result<(), String> {
        self.settle()?;
        while let Some(next) = self.next_time().filter(|next| *next <= until) {
            self.now = self.now.max(next);
            self.step(Command::Tick)?;
            self.settle()?;
        }
        self.now = self.now.max(until);
        self.step(Command::Tick)?;
        self.settle()
    }

    /// When something happens next without anybody's doing: in the cluster or on a machine.
    pub fn next_time(&self) -> Option<Duration> {
        let due = self.runners.values().filter_map(Runner::next_due).min();
        [next_deadline(&self.cluster), due].into_iter().flatten().min()
    }
}
