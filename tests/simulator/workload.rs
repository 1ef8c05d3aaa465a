//! Runs and checks trees whose restart and mailbox policies are drawn from the seed.
//!
//! The basic trees have fixed and strict policies, so that written schedules stay short. The trees here have the
//! policies that users have, and often no key but `edition`. Their checks take the defaults from the manual.

mod attempts;
pub mod data;
mod failing;
pub mod finishing;
mod full_nodes;
mod outcomes;
pub mod pipeline;
mod policies;
pub mod problems;
pub mod sleep;
pub mod task_worker;
mod tasks;
pub mod unique;

use std::ops::Range;

use pando_protocol::ids::SessionId;
use pando_supervision::Cluster;

use self::failing::FailingTree;
use self::full_nodes::{FULL_AFTER_MS, FullNodes};
use self::pipeline::Pipeline;
use self::pipeline::worker::StageEvent;
use self::policies::{BudgetPolicy, MailPolicy};
use self::problems::Problems;
use self::task_worker::TaskEvent;
use self::tasks::Tasks;
use self::unique::UniqueMessages;
use crate::charges::Charges;
use crate::clients::Clients;
use crate::ground_truth::GroundTruth;
use crate::machine::Machine;
use crate::parts::{PINNED, Part, deployed_spec, draw_deploys};
use crate::random::Random;
use crate::schedule::Setup;
use crate::surroundings::{now, trace};

/// What a played program of this workload has done.
#[derive(Debug)]
pub struct Report {
    pub path: String,
    pub session: SessionId,
    /// Whether the program had been told to stop, or was being killed.
    pub is_ending: bool,
    pub event: ProgramEvent,
}

#[derive(Debug)]
pub enum ProgramEvent {
    /// The program `fragile` starts at this time, which may be the coming end of its backoff.
    Started(u64),
    /// The program `fragile` has ended by itself.
    Crashed,
    /// A worker has done something with the message of this id.
    Task(String, TaskEvent),
    /// The program `indexer` has begun the message of this name.
    BeganEdit(String),
    /// The program `borrower` has obeyed its stop signal in the middle of a message.
    LeftMessage,
    /// A worker of the pipeline has done something.
    Stage(StageEvent),
}

/// The number of messages that a mailbox has handled, and when it last grew.
#[derive(Default)]
struct Progress(u64, u64);

impl Progress {
    /// Since when this has been the number of handled messages.
    fn since(&mut self, done: u64) -> u64 {
        if done != self.0 {
            *self = Self(done, now());
        }
        self.1
    }

    /// What is left in a mailbox. A backlog may take any time, as long as it shrinks.
    fn of_mailbox(&mut self, path: &str, cluster: &Cluster) -> Option<(String, u64)> {
        let mailbox = cluster.mailbox(&path.parse().expect("a path"))?;
        let since = self.since(mailbox.counters.done);
        let left = mailbox.messages.len() + mailbox.dead.len();
        (left > 0).then(|| (format!("{left} messages of {path} are not handled"), since))
    }
}

pub struct Workload {
    /// The optional trees. A late one has the millisecond of the faults in which it is applied.
    trees: Vec<(Part, String, Option<u64>)>,
    /// The milliseconds of the faults in which the tree of edition 4 gets a new version.
    deploys: Vec<u64>,
    /// The milliseconds of the faults in which the database is away.
    outage: Range<u64>,
    tasks: Option<Tasks>,
    failing: Option<FailingTree>,
    /// The only machine that may run the program `pinned`.
    pinned: Option<usize>,
    has_broken_pool: bool,
    unique: Option<UniqueMessages>,
    full_nodes: Option<FullNodes>,
    pipeline: Option<Pipeline>,
    pub problems: Option<Problems>,
    /// The entry of the state that was checked last.
    checked: u64,
}

impl Workload {
    /// The faults of the run last for at least `seconds`.
    pub fn draw(seed: u64, setup: &Setup, seconds: u64) -> Self {
        let mut random = Random::new(seed, 40);
        let end = seconds * 1_000;
        let mut mail = MailPolicy::draw(&mut random);
        if setup.has(Part::Finishing) {
            mail.draw_finishing(&mut Random::new(seed, 43), end);
        }
        if setup.has(Part::Sleep) {
            mail.draw_sleep(&mut Random::new(seed, 44));
        }
        if setup.has(Part::Rate) {
            mail.draw_rate(&mut Random::new(seed, 45));
        }
        let budget = BudgetPolicy::draw(&mut random);
        let pinned = random.within(0..setup.machines.len() as u64) as usize;
        let begin = random.within(0..end / 3);
        let outage = begin..(begin + random.pick(&[1_000, 4_000, 4_000, 12_000])).min(end * 2 / 3);
        let full_nodes = setup.has(Part::FullNodes).then(|| FullNodes::new(setup.machines.len()));
        let mut trees = Vec::new();
        for part in setup.parts.iter().copied() {
            let text = match part {
                Part::Tasks => Some(mail.spec()),
                Part::Failing => Some(budget.spec()),
                Part::BrokenPool => Some(sleep::broken_spec()),
                Part::FullNodes => full_nodes.as_ref().map(FullNodes::spec_of_pool),
                Part::Pinned => Some(pinned_spec(pinned)),
                _ => part.spec(setup.web_start_ms),
            };
            let Some(mut text) = text else { continue };
            // The operator changes the tree of reverts later, and would change its edition back. A lost job of a
            // newer edition would keep its dependent waiting for longer than `starts` allows.
            if setup.has(Part::Editions) && !matches!(part, Part::Reverts | Part::After) && !text.contains("edition = ")
            {
                text = format!("edition = {}\n{text}", random.pick(&[2, 3, 4]));
            }
            // A rollback would lose a late tree.
            let may_be_late =
                !setup.has(Part::Rollback) && !matches!(part, Part::Tasks | Part::Reverts | Part::FullNodes);
            let is_late = setup.has(Part::Late) && may_be_late && random.percent(60);
            trees.push((part, text, is_late.then(|| random.within(0..end * 3 / 4))));
        }
        if full_nodes.is_some() {
            let due = Some(FULL_AFTER_MS.min(end));
            trees.push((Part::FullNodes, FullNodes::spec_of_large_child(), due));
        }
        // This tree has its own source of random numbers, so it changes no draw for the others.
        let draw_pipeline = || Pipeline::new(Random::new(seed, 47), setup.has(Part::Tenants));
        let pipeline = setup.has(Part::Flows).then(draw_pipeline);
        trees.extend(pipeline.as_ref().map(|pipeline| (Part::Flows, pipeline.spec(), None)));
        Self {
            trees,
            pipeline,
            unique: setup
                .has(Part::Unique)
                .then(|| UniqueMessages::new(Random::new(seed, 46))),
            full_nodes,
            deploys: if setup.has(Part::Edition4) {
                draw_deploys(seed, end)
            } else {
                Vec::new()
            },
            outage,
            tasks: setup
                .has(Part::Tasks)
                .then(|| Tasks::new(mail, Random::new(seed, 41), end)),
            failing: setup.has(Part::Failing).then(|| FailingTree::new(budget)),
            has_broken_pool: setup.has(Part::BrokenPool),
            pinned: setup.has(Part::Pinned).then_some(pinned),
            problems: setup.has(Part::Problems).then(|| Problems::new(setup)),
            checked: 0,
        }
    }

    /// Whether the tree of this part is still to be applied.
    pub fn is_pending(&self, part: Part) -> bool {
        self.trees.iter().any(|(other, ..)| *other == part)
    }

    /// Applies the trees that are due in this millisecond of the faults, or before the faults with `None`.
    pub fn apply_trees(&mut self, time: Option<u64>, clients: &mut Clients) {
        for (part, text, _) in self.trees.extract_if(.., |(.., due)| *due == time) {
            trace(format!("operator: applies {}", text.replace('\n', "; ")));
            clients.apply(&text);
            if part == Part::Template {
                clients.spawn_children();
            }
        }
    }

    /// Does what is due in this millisecond of the faults.
    pub fn act(&mut self, time: u64, clients: &mut Clients, truth: &mut GroundTruth) {
        truth.is_database_away = self.outage.contains(&time);
        self.apply_trees(Some(time), clients);
        if self.deploys.contains(&time) && !self.is_pending(Part::Edition4) {
            trace(format!("operator: deploys version {} of /edition4", time + 1));
            clients.apply(&deployed_spec(time + 1));
        }
        if let Some(tasks) = &mut self.tasks {
            tasks.send(time, clients);
        }
        if let Some(unique) = &mut self.unique {
            unique.send(time, clients);
        }
        if let Some(full_nodes) = &self.full_nodes {
            full_nodes.refill(time, clients);
        }
        if let Some(pipeline) = &mut self.pipeline {
            pipeline.send(time, clients);
        }
        if self.has_broken_pool && time.is_multiple_of(5_000) {
            sleep::fill_broken_pool(clients);
        }
    }

    pub fn check(
        &mut self,
        applied: u64,
        cluster: &Cluster,
        charges: &Charges,
        truth: &mut GroundTruth,
        clients: &mut Clients,
    ) {
        if std::mem::replace(&mut self.checked, applied) != applied {
            truth.stored.note(cluster);
            sleep::check_broken_pool(cluster);
            if let Some(tasks) = &mut self.tasks {
                tasks.check_state(cluster);
            }
            if let Some(failing) = &mut self.failing {
                failing.check_state(cluster);
            }
            if let Some(full_nodes) = &mut self.full_nodes {
                full_nodes.check_state(cluster);
            }
            if let Some(pipeline) = &mut self.pipeline {
                pipeline.note_backlog(cluster);
            }
        }
        if let Some(pipeline) = &mut self.pipeline {
            pipeline.take_answers(clients);
        }
        let is_stable = |session| charges.is_stable(session, cluster);
        for report in truth.reports.drain(..) {
            if let Some(tasks) = &mut self.tasks {
                tasks.check_report(&report, cluster, &is_stable);
            }
            if let Some(failing) = &mut self.failing {
                failing.check_report(&report, &is_stable);
            }
            if let Some(pipeline) = &mut self.pipeline {
                pipeline.take_report(&report, cluster, clients);
            }
            if let (Some(unique), ProgramEvent::BeganEdit(name)) = (&mut self.unique, &report.event) {
                unique.note_begin(name);
            }
            if matches!(report.event, ProgramEvent::LeftMessage) && is_stable(report.session) {
                FullNodes::check_interruption(&report.path, cluster);
            }
        }
    }

    /// What is left to do after the faults, and the time until which it may rightly wait.
    pub fn unfinished(
        &mut self,
        cluster: &Cluster,
        machines: &[Machine],
        broken: &[usize],
        clients: &mut Clients,
    ) -> Option<(String, u64)> {
        let serving = |program: &str| {
            let children = machines.iter().flat_map(Machine::children);
            children
                .filter(|child| child.program == program && child.serves(now()) && child.is_current_in(cluster))
                .count()
        };
        if self.pinned.is_some_and(|machine| !broken.contains(&machine)) && serving(PINNED) == 0 {
            return Some(("the pinned child does not run".into(), 0));
        }
        let failing = self.failing.as_ref().and_then(|tree| tree.unfinished(&serving));
        failing
            .or_else(|| self.tasks.as_mut()?.unfinished(cluster, &serving, clients))
            .or_else(|| self.unique.as_mut()?.unfinished(cluster))
            .or_else(|| self.full_nodes.as_mut()?.unfinished(cluster))
            .or_else(|| self.pipeline.as_mut()?.unfinished(cluster, clients))
    }
}

fn pinned_spec(machine: usize) -> String {
    format!(
        "name = '{PINNED}'\n[[children]]\nid = 'app'\ncommand = ['{PINNED}']\nmax_node_losses = 'unlimited'\n\
         place.require = ['host=n{}']",
        machine + 1
    )
}
