//! Simulates the guard of a machine, with the shipped guard logic and socket, and simulated reapers.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use pando_node_guard::messages::{
    Configuration, EndedHow, FromGuard, FromReaper, MESSAGE_LIMIT, Renewal, RunEnding, RunId, ToGuard, ToReaper,
};
use pando_node_guard::socket::{self, Parcel};
use pando_node_guard::{BootTime, GuardAction, GuardInput, GuardRules};
use pando_node_runner::children::Victims;
use pando_protocol::ids::SessionId;

use crate::chances;
use crate::children::Child;
use crate::ground_truth::GroundTruth;
use crate::schedule::Hardware;
use crate::surroundings::{now, trace, violate};
use crate::triggers::{self, Trigger};

/// A node must bear a shorter pause of its guard. Its own limit is a lease and 30 s.
const LONG_PAUSE: Duration = Duration::from_millis(31_950);
/// The time from the decision of a node to the death of its guard.
const KILL_ON_ITS_WAY: Duration = Duration::from_millis(3);

/// A guard with its children. It runs apart from its node, so it goes on while the node is paused or dead.
pub struct Guard {
    machine: usize,
    hardware: Hardware,
    rules: GuardRules,
    node: Option<OwnedFd>,
    is_killed: bool,
    /// A paused guard reads nothing. Its reapers and children go on.
    pub is_paused: bool,
    /// Until this time, the lease of a handover keeps it from fencing.
    pub keeps_lease_until: u64,
    /// When it last ran, on the boot clock.
    last_ran: BootTime,
    /// When it last hung.
    last_hung: Option<BootTime>,
    /// The endings that its reapers have reported meanwhile.
    unread: Vec<GuardInput>,
    buffer: Vec<u8>,
    outgoing: VecDeque<Parcel>,
    /// The descriptors of the start that is being handled.
    output: Vec<OwnedFd>,
    pub children: BTreeMap<RunId, Child>,
    pub configuration: Option<Configuration>,
    /// The newest renewal that its node has sent.
    renewal: Option<(SessionId, Renewal)>,
    /// The sessions for its obituaries, once everything is gone.
    pub ended: Option<Vec<SessionId>>,
}

impl Guard {
    pub fn new(machine: usize, hardware: Hardware, node: OwnedFd) -> Self {
        Self {
            machine,
            hardware,
            rules: GuardRules::default(),
            node: Some(node),
            is_killed: false,
            is_paused: false,
            keeps_lease_until: 0,
            last_ran: BootTime::after_boot(Duration::ZERO),
            last_hung: None,
            unread: Vec::new(),
            buffer: vec![0; MESSAGE_LIMIT],
            outgoing: VecDeque::new(),
            output: Vec::new(),
            children: BTreeMap::new(),
            configuration: None,
            renewal: None,
            ended: None,
        }
    }

    /// The session of the newest renewal.
    pub fn session(&self) -> Option<SessionId> {
        self.renewal.map(|(session, _)| session)
    }

    /// The session of the newest renewal, and how long its children may still run. It is `None` while the guard is paused.
    pub fn lease_left(&self) -> Option<(SessionId, Duration)> {
        let (session, renewal) = self.renewal.filter(|_| !self.is_paused && !self.is_killed)?;
        Some((session, renewal.kill_at.since(self.last_ran)))
    }

    /// Kills the guard. Its reapers then kill their children, and nobody sends an obituary.
    pub fn kill(&mut self) {
        (self.node, self.is_killed) = (None, true);
        let at = now() + self.hardware.kill_ms;
        self.children.values_mut().for_each(|child| child.kill(at));
    }

    /// Whether its node has a reason to kill it. The node may decide that just before the guard continues.
    pub fn may_be_killed(&self, clock: BootTime) -> bool {
        self.hangs(clock) || self.last_hung.is_some_and(|hung| clock <= hung.plus(KILL_ON_ITS_WAY))
    }

    /// Whether it has been silent for long.
    fn hangs(&self, clock: BootTime) -> bool {
        self.is_paused && self.last_ran.plus(LONG_PAUSE) <= clock
    }

    /// Kills children as the node does if this guard is late.
    pub fn kill_below(&mut self, victims: &Victims) {
        let is_victim = |child: &&mut Child| match victims {
            Victims::AllBut(spared) => spared.iter().all(|run| run.incarnation != child.incarnation),
            Victims::Only(runs) => runs.iter().any(|run| run.incarnation == child.incarnation),
        };
        let at = now() + self.hardware.kill_ms;
        self.children
            .values_mut()
            .filter(is_victim)
            .for_each(|child| child.kill(at));
    }

    /// Lets the guard and its children run for a millisecond.
    pub fn step(&mut self, clock: BootTime, truth: &mut GroundTruth) {
        let now = now();
        let ended = self
            .children
            .iter_mut()
            .filter_map(|(run, child)| Some((*run, child.step(now, truth)?)));
        for (run, ending) in Vec::from_iter(ended) {
            let child = self.children.remove(&run).expect("the child has just run");
            trace(format!("n{}: {} ends: {:?}", self.machine + 1, child.path, ending.how));
            triggers::note(Trigger::Exit);
            self.unread.push(GuardInput::Reaper(run, FromReaper::Ended(ending)));
        }
        if self.is_killed {
            self.ended = self.children.is_empty().then(Vec::new);
            return;
        }
        if self.is_paused {
            self.last_hung = self.hangs(clock).then_some(clock);
            return;
        }
        self.last_ran = clock;
        for input in std::mem::take(&mut self.unread) {
            self.decide(clock, input, truth);
        }
        while let Some(input) = self.receive() {
            if let GuardInput::Node(ToGuard::Renew { session, renewal }) = input {
                self.renewal = Some((session, renewal));
            }
            self.decide(clock, input, truth);
        }
        let late = Duration::from_millis(self.hardware.guard_late_ms);
        if self
            .rules
            .next_deadline()
            .is_some_and(|deadline| deadline.plus(late) <= clock)
        {
            self.decide(clock, GuardInput::Tick, truth);
        }
        while let (Some(node), Some(parcel)) = (&self.node, self.outgoing.front())
            && socket::send(node, parcel).is_ok()
        {
            self.outgoing.pop_front();
        }
    }

    fn receive(&mut self) -> Option<GuardInput> {
        match socket::receive::<ToGuard>(self.node.as_ref()?, &mut self.buffer) {
            Ok(Some((message, descriptors))) => {
                match &message {
                    ToGuard::Configure(configuration) => self.configuration = Some(configuration.clone()),
                    ToGuard::Start(_) => self.output = descriptors,
                    _ => {}
                }
                Some(GuardInput::Node(message))
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
            Ok(None) | Err(_) => {
                self.node = None;
                Some(GuardInput::NodeGone)
            }
        }
    }

    fn decide(&mut self, clock: BootTime, input: GuardInput, truth: &mut GroundTruth) {
        let mut started = Vec::new();
        for action in self.rules.step(clock, input) {
            match action {
                GuardAction::Fork(order) if order.run.probe > 0 => {
                    self.run_readiness_check(order.run);
                    started.push(order.run);
                }
                GuardAction::Fork(order) => {
                    let backoff_left = order
                        .not_before
                        .map_or(0, |end| end.since(clock).as_micros().div_ceil(1_000) as u64);
                    let child = Child::start(&order, std::mem::take(&mut self.output), now(), backoff_left, truth);
                    trace(format!("n{}: {} starts as {}", self.machine + 1, child.path, order.run));
                    triggers::note(Trigger::Start);
                    truth.started.push((child.path.clone(), child.incarnation));
                    self.children.insert(order.run, child);
                    started.push(order.run);
                }
                GuardAction::Refuse(_) => self.output.clear(),
                GuardAction::NotifyNode(message) => {
                    if matches!(message, FromGuard::Fenced { .. }) && now() < self.keeps_lease_until {
                        violate(
                            "a handover keeps the children",
                            format!("n{} is fenced during its handover", self.machine + 1),
                        );
                    }
                    if matches!(message, FromGuard::Fenced { .. }) && !self.children.is_empty() {
                        chances::note("no child runs twice");
                    }
                    if matches!(message, FromGuard::Fenced { .. }) && self.children.values().any(Child::outlives_lease)
                    {
                        chances::note("on_disconnect holds");
                    }
                    if let FromGuard::Gone { session } = message {
                        trace(format!("n{}: nothing is left of session {session}", self.machine + 1));
                    }
                    self.outgoing
                        .push_back(Parcel::new(&message).expect("the guard's messages are small"));
                }
                GuardAction::Order(run, order) => self.order(run, &order, truth),
                // A played reaper never hangs, so its report is about to come.
                GuardAction::KillReaper(_) | GuardAction::EndOrphans => {}
                GuardAction::End(sessions) => self.ended = Some(sessions),
            }
        }
        for run in started {
            let pid = 1_000 + run.incarnation.0 as u32;
            self.decide(clock, GuardInput::Reaper(run, FromReaper::Started { pid }), truth);
        }
    }

    /// Plays a command that checks whether a child is ready. It ends in the next millisecond.
    fn run_readiness_check(&mut self, check: RunId) {
        self.output.clear();
        let is_ready = self
            .children
            .get(&RunId { probe: 0, ..check })
            .is_some_and(|child| child.serves(now()));
        let ending = RunEnding::without_details(EndedHow::Code((!is_ready).into()), false);
        self.unread.push(GuardInput::Reaper(check, FromReaper::Ended(ending)));
    }

    fn order(&mut self, run: RunId, order: &ToReaper, truth: &mut GroundTruth) {
        let Some(child) = self.children.get_mut(&run) else {
            return;
        };
        // `serving` checks the children that may run twice.
        let is_checked = child.is_steady() && !child.continues() && !child.may_be_interrupted();
        if is_checked && matches!(order, ToReaper::Stop { .. } | ToReaper::Kill) {
            truth.interrupted.push((self.machine, child.path.clone()));
        }
        if *order == ToReaper::Kill && child.outlives_lease() && child.is_steady() && self.node.is_some() {
            let details = format!(
                "{} is killed on n{} without a stop signal",
                child.path,
                self.machine + 1
            );
            violate("on_disconnect holds", details);
        }
        if matches!(order, ToReaper::Stop { .. }) {
            triggers::note(Trigger::Stop);
        }
        match order {
            ToReaper::Stop { signal, grace } => child.stop(*signal, *grace, now()),
            ToReaper::Kill => child.kill(now() + self.hardware.kill_ms),
            ToReaper::Signal(_) | ToReaper::Extend(_) => {}
        }
    }
}
