//! Simulates a whole application with the defaults.
//! It has a database that stays, a migration, a web pool, a pool of queue workers and a cron job.
//! Its programs need their dependencies to get ready, and exit if one goes away.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_protocol::cause::ExitHow;
use pando_protocol::ids::{Incarnation, NodeName, Path};
use pando_protocol::mail::{NewMessage, Settlement, WorkerResult};
use pando_protocol::message::Change;
use pando_protocol::session::Observation;
use pando_protocol::spec::{Signal, TreeSpec};
use pando_supervision::desired::Local;
use pando_supervision::{Command, RULES, next_deadline};

use super::jobs::due_command_every;
use super::specs::{path, written};
use super::world::World;

/// The programs act this often.
pub const TICK: Duration = Duration::from_millis(250);
/// The programs of this version never get ready. Its migration succeeds.
pub const BROKEN: &str = "broken";
/// The node of the database.
pub const DATABASE_NODE: &str = "n1";
/// A program needs this long to get ready, to finish its run as a job, or to notice that it cannot.
const START: Duration = Duration::from_millis(500);
const SEND_EVERY_MS: u128 = 3_000;
const CRON_EVERY_MS: u64 = 60_000;

/// The spec of the application in this version. `sleep` has further keys of the queue workers.
fn spec(version: &str, sleep: &str) -> TreeSpec {
    let env = format!("env.VERSION = '{version}'");
    let pool = format!("{env}\ncount = 2\nafter = ['db', 'migrate']");
    written(
        "name = 'site'",
        &[
            (
                "db",
                &format!("place = {{ stay = true, node = '{DATABASE_NODE}' }}\nready.tcp = 5432"),
            ),
            ("migrate", &format!("{env}\njob = true\nafter = 'db'")),
            ("web", &format!("{pool}\nports.http = 'auto'\nready.http = '/'")),
            ("queue", &format!("{pool}\nmailbox = {{}}\n{sleep}")),
            ("report", &format!("{env}\ncron = '* * * * *'\nafter = 'db'")),
        ],
    )
}

/// The cluster with the application, and its surroundings.
#[derive(Debug, Clone)]
pub struct Application {
    /// The cluster and its machines.
    pub world: World,
    /// Whether the outside dependency of all programs but the database is away.
    pub is_dependency_away: bool,
    /// The node on which those programs cannot run.
    pub broken_node: Option<NodeName>,
    /// Whether no command can be committed.
    pub lacks_leader: bool,
    /// The key `sleep` of the queue workers, or nothing.
    pub sleep: &'static str,
    /// Whether messages are sent.
    pub is_sending: bool,
    /// The version with which each run has started.
    versions: BTreeMap<Incarnation, String>,
    /// The deliveries that a worker has begun.
    begun: BTreeSet<(Incarnation, u64)>,
    /// The length of the log when the runners have last heard from the leader.
    heard: usize,
}

impl Application {
    /// Three nodes without a tree.
    pub fn new(skips_checks: bool) -> Self {
        let mut world = World::under(RULES, &["n1", "n2", "n3"]);
        world.sim.skips_checks = skips_checks;
        world.sim.runners.values_mut().for_each(|runner| runner.is_slow = true);
        Self {
            world,
            is_dependency_away: false,
            broken_node: None,
            lacks_leader: false,
            sleep: "",
            is_sending: true,
            versions: BTreeMap::new(),
            begun: BTreeSet::new(),
            heard: 0,
        }
    }

    /// The spec of the application in this version.
    pub fn spec(&self, version: &str) -> TreeSpec {
        spec(version, self.sleep)
    }

    /// Makes a change that must be accepted.
    pub fn change(&mut self, change: Change) {
        let shown = format!("{change:?}");
        if let Err(refusal) = self.world.change(change) {
            panic!("{refusal}: {shown}");
        }
    }

    /// Lets this much time pass.
    pub fn run_for(&mut self, time: Duration) {
        let end = self.world.sim.now + time;
        while self.world.sim.now < end {
            self.tick();
        }
    }

    /// Lets one [`TICK`] pass.
    pub fn tick(&mut self) {
        self.world.sim.now += TICK;
        if !self.lacks_leader {
            self.lead();
        }
        for node in Vec::from_iter(self.world.sim.runners.keys().cloned()) {
            self.run_programs(&node);
        }
        if !self.lacks_leader {
            self.exchange();
        }
    }

    /// The versions of the ready workers of a pool.
    pub fn serving(&self, pool: &str) -> Vec<&str> {
        let pool = path(pool);
        let runs = self.world.sim.runners.values().flat_map(|runner| &runner.runs);
        let ready =
            runs.filter(|(_, run)| run.path.is_within(&pool) && run.state == Local::Running && run.ready.is_some());
        ready
            .map(|(incarnation, _)| self.versions[incarnation].as_str())
            .collect()
    }

    /// Proposes what a leader does by the clock, and sends a message now and then.
    fn lead(&mut self) {
        let sim = &self.world.sim;
        let sends = self.is_sending && sim.now.as_millis().is_multiple_of(SEND_EVERY_MS);
        if next_deadline(&sim.cluster).is_some_and(|due| due <= sim.now) {
            self.world.command(Command::Tick);
        }
        if let Some(command) = due_command_every(&self.world.sim, CRON_EVERY_MS) {
            self.world.command(command);
        }
        let to = path("/site/queue");
        if sends && self.world.sim.cluster.mailbox(&to).is_some() {
            let messages = vec![NewMessage::of("good")];
            let write = self.world.sim.write(
                1 << 64,
                Change::Send {
                    to,
                    messages,
                    asks: None,
                },
            );
            let outcome = self.world.command(Command::Write(write)).outcome;
            outcome.expect("the mailbox has room");
        }
    }

    /// Lets the runners report, hear their desired states, and start what is due.
    fn exchange(&mut self) {
        let sim = &mut self.world.sim;
        let nodes = Vec::from_iter(sim.runners.keys().cloned());
        loop {
            let has_news = std::mem::replace(&mut self.heard, sim.log.len()) != sim.log.len();
            for node in &nodes {
                if has_news {
                    held(sim.act(node));
                }
                held(sim.start_due(node));
                for (incarnation, run) in sim.runners[node]
                    .runs
                    .iter()
                    .filter(|(_, run)| run.state == Local::Running)
                {
                    self.versions
                        .entry(*incarnation)
                        .or_insert_with(|| run.variable("VERSION"));
                }
                while held(sim.deliver_one(node)) {}
            }
            if self.heard == sim.log.len() {
                return;
            }
        }
    }

    fn run_programs(&mut self, node: &NodeName) {
        let now = self.world.sim.now;
        let is_alive = |state| matches!(state, Local::Running | Local::Stopping);
        let runs = self.world.sim.runners[node]
            .runs
            .iter()
            .filter(|(_, run)| is_alive(run.state));
        for (incarnation, run) in Vec::from_iter(runs.map(|(incarnation, run)| (*incarnation, run.clone()))) {
            let is_job = run.success_of_job().is_some();
            let can_run = self.can_run(node, &run.path) && (is_job || self.versions[&incarnation] != BROKEN);
            if run.state == Local::Stopping {
                self.exit(node, incarnation, ExitHow::Signal(Signal::TERM));
            } else if now < run.started + START {
                continue;
            } else if !can_run {
                self.exit(node, incarnation, ExitHow::Code(1));
            } else if is_job {
                self.exit(node, incarnation, ExitHow::Code(0));
            } else if run.ready.is_none() {
                self.get_ready(node, incarnation);
            } else {
                self.handle_message(node, incarnation);
            }
        }
    }

    fn can_run(&self, node: &NodeName, child: &Path) -> bool {
        let has_database = || !self.serving("/site/db").is_empty();
        child.name() == "db" || (!self.is_dependency_away && self.broken_node.as_ref() != Some(node) && has_database())
    }

    fn get_ready(&mut self, node: &NodeName, incarnation: Incarnation) {
        let sim = &mut self.world.sim;
        let runner = sim.runners.get_mut(node).expect("it is known");
        runner.ready(incarnation, sim.now);
    }

    /// The deliveries that the cluster has assigned to a run, and that it has not finished.
    fn deliveries(&self, node: &NodeName, incarnation: Incarnation) -> Vec<u64> {
        let sim = &self.world.sim;
        let session = sim.runners[node].session.and_then(|id| sim.cluster.session(node, id));
        let all = session.into_iter().flat_map(|session| &session.deliveries);
        all.filter(|(_, held)| held.incarnation == incarnation)
            .map(|(number, _)| *number)
            .collect()
    }

    /// A worker begins a message in one tick, and finishes it in the next.
    fn handle_message(&mut self, node: &NodeName, incarnation: Incarnation) {
        if self.lacks_leader {
            return;
        }
        let Some(&hand) = self.deliveries(node, incarnation).first() else {
            return;
        };
        let sim = &mut self.world.sim;
        let runner = sim.runners.get_mut(node).expect("it is known");
        let session = runner.session.and_then(|id| sim.cluster.session(node, id));
        let word = if session.is_some_and(|session| session.deliveries[&hand].is_node_check) {
            WorkerResult::Untouched
        } else if self.begun.insert((incarnation, hand)) {
            return;
        } else {
            WorkerResult::Done { reply: None }
        };
        runner.say(Observation::Settled(vec![Settlement { hand, word }]));
    }

    /// A worker that crashes is taken to have begun its oldest message, which is the worst case for that message.
    fn exit(&mut self, node: &NodeName, incarnation: Incarnation, how: ExitHow) {
        let started = Vec::from_iter(self.deliveries(node, incarnation).first().copied());
        let sim = &mut self.world.sim;
        let runner = sim.runners.get_mut(node).expect("it is known");
        runner.exit(incarnation, how, Some("connection refused\n"), sim.now, &mut sim.copies);
        runner.accuse(started, Vec::new());
    }
}

fn held<T>(result: Result<T, String>) -> T {
    result.unwrap_or_else(|broken| panic!("{broken}"))
}
