//! Runs and checks trees whose restart and mailbox policies are drawn from the seed.
//!
//! The basic trees have fixed and strict policies, so that written schedules stay short. The trees here have the
//! policies that users have, and often no key but `edition`. Their checks take the defaults from the manual.

mod attempts;
pub mod data;
mod failing;
pub mod finishing;
mod outcomes;
mod policies;
pub mod problems;
pub mod sleep;
pub mod task_worker;
mod tasks;

use std::ops::Range;

use pando_protocol::ids::SessionId;
use pando_supervision::Cluster;

use self::failing::FailingTree;
use self::policies::{BudgetPolicy, MailPolicy};
use self::problems::Problems;
use self::task_worker::TaskEvent;
use self::tasks::Tasks;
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
    /// The program `fragile` has started.
    Started,
    /// The program `fragile` has ended by itself.
    Crashed,
    /// A worker has done something with the message of this id.
    Task(String, TaskEvent),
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
        let mut trees = Vec::new();
        for part in setup.parts.iter().copied() {
            let text = match part {
                Part::Tasks => Some(mail.spec()),
                Part::Failing => Some(budget.spec()),
                Part::BrokenPool => Some(sleep::broken_spec()),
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
            let may_be_late = !setup.has(Part::Rollback) && !matches!(part, Part::Tasks | Part::Reverts);
            let is_late = setup.has(Part::Late) && may_be_late && random.percent(60);
            trees.push((part, text, is_late.then(|| random.within(0..end * 3 / 4))));
        }
        Self {
            trees,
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
        if self.has_broken_pool && time.is_multiple_of(5_000) {
            sleep::fill_broken_pool(clients);
        }
    }

    pub fn check(&mut self, applied: u64, cluster: &Cluster, charges: &Charges, truth: &mut GroundTruth) {
        if std::mem::replace(&mut self.checked, applied) != applied {
            truth.stored.note(cluster);
            sleep::check_broken_pool(cluster);
            if let Some(tasks) = &mut self.tasks {
                tasks.check_state(cluster);
            }
            if let Some(failing) = &mut self.failing {
                failing.check_state(cluster);
            }
        }
        let is_stable = |session| charges.is_stable(session, cluster);
        for report in truth.reports.drain(..) {
            if let Some(tasks) = &mut self.tasks {
                tasks.check_report(&report, cluster, &is_stable);
            }
            if let Some(failing) = &mut self.failing {
                failing.check_report(&report, &is_stable);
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
        failing.or_else(|| self.tasks.as_mut()?.unfinished(cluster, &serving, clients))
    }
}

fn pinned_spec(machine: usize) -> String {
    format!(
        "name = '{PINNED}'\n[[children]]\nid = 'app'\ncommand = ['{PINNED}']\nmax_node_losses = 'unlimited'\n\
         place.require = ['host=n{}']",
        machine + 1
    )
}
