//! Simulates one machine: its clocks, its node process, its guard, and the service manager that starts the node.

mod handover;

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use clap::Parser;
use pando_node::config::{Arguments, Config};
use pando_node::handover::Inheritance;
use pando_node::node::{NodeEnd, StartedNode};
use pando_node_consensus::control::{Control, members_of};
use pando_node_consensus::sessions::LeaseGrowth;
use pando_node_runner::HandoverControl;
use pando_node_runner::children::Machine as _;
use pando_protocol::ids::NodeName;
use pando_supervision::{Cluster, cluster};
use tokio::task::JoinHandle;

use self::handover::PlayedHandover;
use crate::children::Child;
use crate::durable::Image;
use crate::ground_truth::GroundTruth;
use crate::guard::Guard;
use crate::host::{PlayedHost, ProcessLink};
use crate::network::{self, address};
use crate::parts::Part;
use crate::process::Process;
use crate::schedule::{Hardware, Setup};
use crate::surroundings::{now, shared, trace, violate};
use crate::triggers::{self, Trigger};
use crate::{c_library, obituaries};

/// The wall clock at the start of a run: 2030-01-01.
pub const FIRST_WALL_MS: u64 = 1_893_456_000_000;
/// The service manager waits this long before it starts a node again.
const RESTART_MS: u64 = 100;
/// A node that wakes up after its lease must kill the children of a hung guard within a beat and this many
/// milliseconds. Its timers stand still during the sleep, so it may notice only at its next beat.
const HUNG_GUARD_MS: u64 = 115;

/// What the current faults do to a machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct Condition {
    /// Whether any fault harms the machine or one of its links.
    pub has_fault: bool,
    pub is_kept_down: bool,
    pub is_paused: bool,
    pub is_guard_paused: bool,
    pub is_suspended: bool,
    pub wall_ahead_ms: u64,
    /// The node runs only once in this many milliseconds. It is 0 if the node is not starved.
    pub starved_ms: u64,
}

pub struct Machine {
    index: usize,
    name: NodeName,
    pub hardware: Hardware,
    pub condition: Condition,
    pub has_had_fault: bool,
    /// Whether its files were damaged, and its node has not started since.
    pub needs_repair: bool,
    /// The newest term that its voter has known.
    term: u64,
    config: Config,
    /// How often it has lost power.
    pub boots: u64,
    /// Its boot clock in milliseconds.
    clock: u64,
    node: Option<Node>,
    link: Arc<ProcessLink>,
    pub guard: Option<Guard>,
    /// What is left of a guard that sends its obituaries.
    last_words: Option<(Process, JoinHandle<()>)>,
    next_start: u64,
    last_slept: Option<u64>,
    /// Whether its guard was paused when its last sleep ended, or just after that.
    woke_without_guard: bool,
    /// The machine of which it is a clone, if any.
    twin_of: Option<usize>,
    /// Whether it is a clone, and its node has exited.
    pub has_given_up: bool,
    handover: PlayedHandover,
}

struct Node {
    control: Arc<OnceLock<Control>>,
    handover: Arc<OnceLock<HandoverControl>>,
    main: JoinHandle<anyhow::Result<NodeEnd>>,
    process: Process,
    /// The milliseconds that it has not run for.
    behind: u64,
    may_end: bool,
}

/// The folder with the certificate of a node or a client.
pub fn identity_folder(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!("{name}-identity"))
}

impl Machine {
    pub fn new(index: usize, setup: &Setup, folder: &Path) -> Self {
        let name = format!("n{}", index + 1);
        let voters = Vec::from_iter((0..setup.voters).map(|voter| format!("n{}={}", voter + 1, address(voter))));
        let flags = [
            "run".to_owned(),
            format!("--name={name}"),
            format!("--data={}", folder.join(&name).display()),
            format!("--identity={}", identity_folder(folder, &name).display()),
            format!("--advertise={}", address(index)),
            format!("--voters={}", voters.join(",")),
            format!("--label=host={name}"),
            format!("--network={}", if setup.has(Part::Wan) { "wan" } else { "lan" }),
            "--http=off".to_owned(),
        ];
        let mut config = Arguments::parse_from(flags).check().expect("correct flags");
        if setup.has(Part::Growth) {
            let shrinks_after = config.times.lease / 2;
            config.lease_growth = Some(LeaseGrowth {
                nodes_per_step: setup.machines.len() - 1,
                shrinks_after,
            });
        }
        let rules = setup.first_rules;
        Self {
            index,
            name: name.parse().expect("a name"),
            hardware: setup.machines[index],
            condition: Condition::default(),
            config: Config {
                rules,
                log_bytes: Some(setup.log_bytes),
                joins: index >= setup.voters,
                ..config
            },
            has_had_fault: false,
            needs_repair: false,
            term: 0,
            boots: 0,
            clock: 0,
            node: None,
            link: Arc::default(),
            guard: None,
            last_words: None,
            next_start: 0,
            last_slept: None,
            woke_without_guard: false,
            twin_of: None,
            has_given_up: false,
            handover: PlayedHandover::default(),
        }
    }

    pub fn name(&self) -> &NodeName {
        &self.name
    }

    /// Its data folder.
    pub fn data(&self) -> &Path {
        &self.config.data
    }

    /// The lease that its flags give, in milliseconds.
    pub fn configured_lease_ms(&self) -> u64 {
        self.config.times.lease.as_millis() as u64
    }

    /// The programs that run on it.
    pub fn children(&self) -> impl Iterator<Item = &Child> {
        self.guard.iter().flat_map(|guard| guard.children.values())
    }

    /// The control plane of its node, once that has started.
    pub fn control(&self) -> Option<&Control> {
        self.node.as_ref()?.control.get()
    }

    /// Whether its voter reports that it has refused a second process of some node.
    pub fn reports_twin(&self) -> bool {
        let Some((node, control)) = self.node.as_ref().zip(self.control()) else {
            return false;
        };
        node.process.on_its_clock(|| !control.twins.recent().is_empty())
    }

    /// Whether its node has a vote. A wiped machine has lost it, even if no leader has noticed that yet.
    pub fn votes(&self) -> bool {
        self.control()
            .is_some_and(|control| control.votes() && control.published.borrow().applied.is_some())
    }

    /// Whether its node has a vote that the other voters have committed. Until then, a voter that has lost its data
    /// cannot stand in for another one.
    pub fn has_committed_vote(&self) -> bool {
        let is_listed_as_learner = |control: &Control| {
            let members = members_of(&control.published.borrow().membership);
            let mut members = members.iter().flat_map(|all| &all.members);
            members.any(|member| member.name == *self.name() && !member.votes)
        };
        self.votes() && !self.control().is_some_and(is_listed_as_learner)
    }

    /// Whether its node has a vote, or was one of the first voters.
    pub fn may_vote(&self) -> bool {
        !self.config.joins || self.votes()
    }

    /// What the cluster knows of its node.
    pub fn node_in<'c>(&self, cluster: &'c Cluster) -> Option<&'c cluster::Node> {
        cluster.nodes.get(&self.name).map(AsRef::as_ref)
    }

    /// Whether it holds the session that the cluster takes for its current one.
    pub fn is_up_in(&self, cluster: &Cluster) -> bool {
        let held = self.guard.as_ref().and_then(Guard::session);
        held.is_some() && self.node_in(cluster).is_some_and(|node| node.current == held)
    }

    /// Whether it takes work, and the cluster has never had a reason to avoid it.
    pub fn was_never_avoided(&self, cluster: &Cluster) -> bool {
        let takes_work = |node: &cluster::Node| node.current.is_some() && !node.drained && node.losses == 0;
        !self.has_had_fault && self.node_in(cluster).is_some_and(takes_work)
    }

    /// Whether its node runs at full speed, and has not been told to go.
    pub fn is_active(&self) -> bool {
        self.gets_processor_time() && self.condition.starved_ms == 0
    }

    /// Whether its node is active, or only starved.
    pub fn gets_processor_time(&self) -> bool {
        let runs = self.node.as_ref().is_some_and(|node| !node.may_end) && self.control().is_some();
        runs && !self.condition.is_paused && !self.is_between_programs() && !self.condition.is_suspended
    }

    fn is_held_up(&self) -> bool {
        self.condition.is_paused || self.condition.starved_ms > 0 || self.is_between_programs()
    }

    /// Whether the machine sleeps, or has woken up so recently that its guard may not have killed anything yet. If
    /// that guard hangs, the node must first wait for it.
    pub fn has_just_slept(&self) -> bool {
        let by_node = self.config.times.beat.as_millis() as u64 + HUNG_GUARD_MS;
        let late = self.hardware.guard_late_ms + if self.woke_without_guard { by_node } else { 0 };
        self.last_slept
            .is_some_and(|at| now() <= at + late + self.hardware.kill_ms + 3)
    }

    pub fn has_ever_slept(&self) -> bool {
        self.last_slept.is_some()
    }

    pub fn kill_node(&mut self) {
        network::udp::close(self.index);
        self.node = None;
        self.handover.next_program = None;
        self.next_start = now() + RESTART_MS;
    }

    pub fn kill_guard(&mut self) {
        if let Some(guard) = &mut self.guard {
            guard.kill();
            self.node.iter_mut().for_each(|node| node.may_end = true);
            self.handover.may_end = true;
        }
    }

    pub fn shut_down(&mut self) {
        self.link.sigterm.cancel();
        self.node.iter_mut().for_each(|node| node.may_end = true);
    }

    pub fn lose_power(&mut self) {
        let left = self.image();
        self.kill_node();
        (self.guard, self.last_words, self.link) = (None, None, Arc::default());
        self.boots += 1;
        left.put_into(&self.config.data);
    }

    /// What is synced of its data folder.
    pub fn image(&self) -> Image {
        Image::of(&self.config.data)
    }

    /// Puts an old copy into the data folder of a machine without power, and runs `pando-node skip-numbers`.
    pub fn restore_folder(&mut self, copy: &Image) {
        copy.put_into(&self.config.data);
        shared().current = self.index;
        let data = self.config.data.clone();
        let process = Process::new();
        let skipping = process.spawn(async move { pando_node::number_floor::record(&data).await });
        process
            .result(skipping)
            .expect("no panic")
            .expect("the numbers can be skipped");
        self.lose_power();
    }

    /// Restarts the machine with the name, the machine id and a copy of the data folder of another one.
    pub fn become_twin_of(&mut self, original: &Self) {
        self.lose_power();
        original.image().put_into(&self.config.data);
        let Config {
            name, identity, joins, ..
        } = original.config.clone();
        self.config = Config {
            name,
            identity,
            joins,
            ..self.config.clone()
        };
        self.twin_of = Some(original.index);
    }

    pub fn wipe(&mut self) {
        self.lose_power();
        std::fs::remove_dir_all(&self.config.data).expect("the data folder can be removed");
    }

    /// Lets the machine run for a millisecond of global time.
    pub fn step(&mut self, truth: &mut GroundTruth) {
        let now = now();
        let clock = now.saturating_add_signed(now as i64 * self.hardware.drift / 1_000_000);
        let passed = clock - std::mem::replace(&mut self.clock, clock);
        self.last_slept = self.condition.is_suspended.then_some(now).or(self.last_slept);
        self.woke_without_guard &= !self.condition.is_suspended;
        self.woke_without_guard |= self.condition.is_guard_paused && self.has_just_slept();
        if self.condition.is_suspended || passed == 0 {
            return;
        }
        shared().current = self.index;
        c_library::set_wall_clock(FIRST_WALL_MS + clock + self.condition.wall_ahead_ms);
        let is_gone = self.node.is_none() && self.handover.next_program.is_none() && self.guard.is_none();
        if is_gone && !self.condition.is_kept_down && now >= self.next_start {
            self.start_node();
        }
        self.start_next_program();
        self.link.clock.store(clock, Ordering::Relaxed);
        self.run_guard(passed, truth);
        let is_disk_full = shared().disks[self.index].is_full;
        c_library::set_disk_full(is_disk_full);
        self.run_node(passed);
        c_library::set_disk_full(false);
        self.needs_repair &= self.control().is_none();
        let term = self.control().map_or(0, |control| control.leadership.borrow().term);
        if term > self.term {
            self.term = term;
            triggers::note(Trigger::Term);
        }
    }

    fn start_node(&mut self) {
        self.handover.keeps_lease_until = 0;
        trace(format!(
            "n{}: the node starts with rules {}",
            self.index + 1,
            self.config.rules
        ));
        let identity = self.twin_of.unwrap_or(self.index);
        self.link = Arc::new(ProcessLink {
            machine: self.index,
            identity,
            boots: self.boots,
            ..Default::default()
        });
        self.start_program(None, false);
    }

    fn start_program(&mut self, inheritance: Option<Inheritance>, may_end: bool) {
        let (config, host) = (self.config.clone(), Arc::new(PlayedHost(self.link.clone())));
        self.config.rules = pando_supervision::RULES;
        let (process, control) = (Process::new(), Arc::<OnceLock<Control>>::default());
        let shown = control.clone();
        let handover = Arc::<OnceLock<HandoverControl>>::default();
        let shown_handover = handover.clone();
        let main = process.spawn(async move {
            let node = StartedNode::start(config, host, inheritance).await?;
            _ = shown_handover.set(node.handover());
            if let Some(control) = node.control() {
                _ = shown.set(control);
            }
            node.run().await
        });
        self.node = Some(Node {
            control,
            handover,
            main,
            process,
            behind: 0,
            may_end,
        });
    }

    fn run_node(&mut self, passed: u64) {
        let Some(node) = &mut self.node else { return };
        node.behind += passed;
        if !self.condition.is_paused && node.behind >= self.condition.starved_ms {
            node.process.run(std::mem::take(&mut node.behind));
        }
        let Some(Node {
            main, process, may_end, ..
        }) = self.node.take_if(|node| node.main.is_finished())
        else {
            return;
        };
        let why = match process.result(main) {
            Some(Ok(NodeEnd::HandsOver(handover))) => return self.exec(handover, may_end),
            ended => ended.and_then(Result::err).map(|error| format!("{error:#}")),
        };
        trace(format!("n{}: the node exits", self.index + 1));
        self.has_given_up = self.twin_of.is_some();
        if !may_end && !self.has_given_up && !why.as_ref().is_some_and(|why| self.may_refuse_to_start(why)) {
            violate(
                "nodes end only if they are told to",
                format!("n{} exits: {why:?}", self.index + 1),
            );
        }
        self.kill_node();
    }

    /// A node cannot start without a guard, and cannot make or repair a data folder on a full disk. Its service tries again.
    fn may_refuse_to_start(&self, why: &str) -> bool {
        let must_write =
            !self.config.data.join("node.id").exists() || (self.needs_repair && why.contains("the disk is full"));
        let lacks_room = must_write && shared().disks[self.index].is_full;
        lacks_room || (self.condition.is_guard_paused && why.starts_with("cannot start the guard"))
    }

    fn run_guard(&mut self, passed: u64, truth: &mut GroundTruth) {
        if let Some(socket) = self.link.guard_socket.lock().expect("a lock").take() {
            self.guard = Some(Guard::new(self.index, self.hardware, socket));
        }
        let is_node_well = self.node.is_some() && !self.is_held_up();
        if let Some(guard) = &mut self.guard {
            self.link
                .victims
                .lock()
                .expect("a lock")
                .drain(..)
                .for_each(|victims| guard.kill_below(&victims));
            let clock = PlayedHost(self.link.clone()).now();
            if self.link.kills_guard.swap(false, Ordering::Relaxed) {
                guard.kill();
                self.node
                    .iter_mut()
                    .for_each(|node| node.may_end |= guard.may_be_killed(clock));
            }
            guard.is_paused = self.condition.is_guard_paused && is_node_well;
            guard.keeps_lease_until = self.handover.keeps_lease_until;
            guard.step(clock, truth);
        }
        if let Some(guard) = self.guard.take_if(|guard| guard.ended.is_some()) {
            self.link.guard_ended.cancel();
            if let Some((configuration, sessions)) = guard.configuration.zip(guard.ended) {
                let process = Process::new();
                let sending = process.spawn(obituaries::send(self.index, configuration, sessions));
                self.last_words = Some((process, sending));
            }
        }
        self.last_words.iter_mut().for_each(|(process, _)| process.run(passed));
        self.last_words.take_if(|(_, sending)| sending.is_finished());
    }
}
