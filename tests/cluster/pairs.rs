//! Tests that no problem remains after each fault is combined with each action of an operator.
//! The rules run with a simulated clock.

use pando_node_api::problems::{Observations, ProblemMemory};
use pando_protocol::problem::{Problem, Severity};
use pando_rules_harness::rules::application::Application;
use pando_rules_harness::rules::pairs::{Action, SLEEPS, deployed, sampled_cases};
use pando_rules_harness::rules::specs::path;
use pando_supervision::Command;

fn problems(app: &mut Application, memory: &ProblemMemory) -> Vec<Problem> {
    app.world.command(Command::Tick);
    let seen = Observations {
        own: &"n1".parse().unwrap(),
        cluster: &app.world.sim.cluster,
        wall: app.world.sim.wall(),
        has_leader: true,
        troubles: &[],
        panics: 0,
    };
    memory.review(&seen).listed.clone()
}

#[test]
fn no_problem_is_left_after_a_pair_of_a_trouble_and_an_action() {
    play_all(SLEEPS[0]);
}

#[test]
fn no_problem_is_left_either_if_the_queue_workers_sleep() {
    play_all(SLEEPS[2]);
}

fn play_all(sleep: &'static str) {
    let start = deployed(sleep, true);
    let mut left = Vec::new();
    for case in sampled_cases()
        .into_iter()
        .filter(|case| case.1 != Action::BrokenDeploy)
    {
        let (mut app, memory) = (start.clone(), ProblemMemory::default());
        let watch = |app: &mut Application| {
            if app.world.sim.now.as_millis().is_multiple_of(5_000) && !app.lacks_leader {
                problems(app, &memory);
            }
        };
        case.play(&mut app, watch).unwrap_or_else(|failure| panic!("{failure}"));
        let mut listed = problems(&mut app, &memory);
        // A job that a revert has excused is not tried again, and its failure stays as a warning.
        if app.world.sim.cluster.is_excused(&path("/site/migrate")) {
            listed.retain(|problem| problem.subject != "/site/migrate" || problem.severity != Severity::Warning);
        }
        left.extend(listed.iter().map(|problem| format!("{case:?}: {}", problem.summary())));
    }
    assert!(left.is_empty(), "{left:#?}");
}
