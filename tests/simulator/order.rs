//! Checks each start of a process against the rules for groups, `after` and cron jobs.

use std::collections::BTreeSet;

use pando_protocol::ids::Incarnation;
use pando_supervision::Cluster;

use crate::chances;
use crate::ground_truth::GroundTruth;
use crate::machine::Machine;
use crate::parts::{CRON_JOB, DEPENDENCY, DEPENDENT, FIRST_MEMBER, NODE_CRON, SECOND_MEMBER, STAYING};
use crate::surroundings::violate;

#[derive(Default)]
pub struct StartOrder {
    /// Whether the first member of the group has started since the last start of the second.
    has_first_started: bool,
    /// The scheduled times for which each cron job has started.
    cron_times: BTreeSet<(String, u64)>,
    /// The machine on which the child with `place.stay` has first run.
    home: Option<usize>,
}

impl StartOrder {
    pub fn check(&mut self, machines: &[Machine], cluster: &Cluster, truth: &mut GroundTruth) {
        for (path, incarnation) in truth.started.drain(..) {
            if path == DEPENDENT {
                chances::note("a child waits for its dependency");
            }
            match path.as_str() {
                STAYING => self.check_home(machines),
                FIRST_MEMBER => self.check_first_member(machines),
                SECOND_MEMBER => self.check_second_member(),
                DEPENDENT if !truth.succeeded.contains(DEPENDENCY) => {
                    violate(
                        "a child waits for its dependency",
                        format!("{path} starts before its job has succeeded"),
                    );
                }
                job if job == CRON_JOB || job.starts_with(NODE_CRON) => self.check_cron_run(job, incarnation, cluster),
                _ => {}
            }
        }
    }

    fn check_home(&mut self, machines: &[Machine]) {
        if self.home.is_some() {
            chances::note("a child stays with its data");
        }
        let here = machines
            .iter()
            .position(|machine| machine.children().any(|child| child.path == STAYING));
        if let Some(here) = here.filter(|here| *here != *self.home.get_or_insert(*here)) {
            violate(
                "a child stays with its data",
                format!("{STAYING} has moved to n{}", here + 1),
            );
        }
    }

    fn check_first_member(&mut self, machines: &[Machine]) {
        if machines.iter().any(|machine| machine.has_had_fault) {
            chances::note("a group restarts as one");
        }
        self.has_first_started = true;
        let awake = machines.iter().filter(|machine| !machine.has_just_slept());
        if awake
            .flat_map(Machine::children)
            .any(|child| child.path == SECOND_MEMBER)
        {
            violate(
                "a group restarts as one",
                format!("{FIRST_MEMBER} starts while {SECOND_MEMBER} still runs"),
            );
        }
    }

    fn check_second_member(&mut self) {
        if !std::mem::take(&mut self.has_first_started) {
            violate(
                "a group restarts as one",
                format!("{SECOND_MEMBER} starts without a new {FIRST_MEMBER}"),
            );
        }
    }

    fn check_cron_run(&mut self, job: &str, incarnation: Incarnation, cluster: &Cluster) {
        let path = job.parse().expect("a path");
        let is_current = cluster.run(&path).is_some_and(|run| run.incarnation == incarnation);
        let time = cluster
            .process(&path)
            .filter(|_| is_current)
            .and_then(|process| process.occasion()?.time);
        if time.is_some() {
            chances::note("a scheduled time runs once");
        }
        if time.is_some_and(|time| !self.cron_times.insert((job.into(), time))) {
            violate(
                "a scheduled time runs once",
                format!("{job} repeats a run as incarnation {incarnation}"),
            );
        }
    }
}
