//! Tests that no problem remains after each fault is combined with each action of an operator.
//! The rules run with a simulated clock.

use std::time::Duration;

use pando_node_api::problems::{Observations, ProblemMemory};
use pando_protocol::problem::{Problem, ProblemKind, Severity};
use pando_rules_harness::rules::application::shape::{QUEUE, Shape};
use pando_rules_harness::rules::application::{Application, BULK};
use pando_rules_harness::rules::pairs::{Action, Case, Trouble, cases};
use pando_rules_harness::rules::specs::path;
use pando_supervision::Command;

/// The gate plays one in so many cases.
const SHARE: usize = 85;
const LOOK_EVERY: Duration = Duration::from_secs(5);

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
fn no_problem_is_left_after_an_outage_and_an_action() {
    play(&Trouble::OUTAGES);
}

#[test]
fn no_problem_is_left_after_bad_messages_a_hang_or_full_nodes_and_an_action() {
    play(&Trouble::OTHERS);
}

fn play(troubles: &[Trouble]) {
    let mut left = Vec::new();
    for shape in Shape::ALL {
        let start = Application::deployed(shape);
        for case in cases(shape, troubles, SHARE) {
            if case.action != Action::BrokenDeploy {
                let listed = left_by(case, start.clone());
                left.extend(listed.iter().map(|problem| format!("{case:?}: {}", problem.summary())));
            }
        }
    }
    assert!(left.is_empty(), "{left:#?}");
}

fn left_by(case: Case, mut app: Application) -> Vec<Problem> {
    let memory = ProblemMemory::default();
    let watch = |app: &mut Application| {
        if app.world.sim.now.as_millis().is_multiple_of(LOOK_EVERY.as_millis()) && !app.lacks_leader {
            problems(app, &memory);
        }
    };
    case.play(&mut app, watch).unwrap_or_else(|failure| panic!("{failure}"));
    // A loop ends after twice its longest gap, and a problem that has returned ends after twice its longest pause. One of
    // ten workers may fail only in the first and the last outage.
    let may_linger = case.trouble == Trouble::Flapping;
    let end = app.world.sim.now + case.trouble.length() * 2;
    loop {
        let mut listed = problems(&mut app, &memory);
        listed.retain(|problem| !is_expected(case, &app, problem));
        if listed.is_empty() || !may_linger || app.world.sim.now >= end {
            return listed;
        }
        app.run_for(LOOK_EVERY);
    }
}

fn is_expected(case: Case, app: &Application, problem: &Problem) -> bool {
    let is_warning_of = |subject: &str| problem.subject == subject && problem.severity == Severity::Warning;
    // A job that a revert has excused is not tried again, and its failure stays as a warning.
    let is_excused = app.world.sim.cluster.is_excused(&path("/site/migrate")) && is_warning_of("/site/migrate");
    // A broken worker that sleeps before its next message harms nobody, so its message is still being retried.
    let is_retried = (case.shape, case.trouble) == (Shape::Napping, Trouble::BreakingMessage)
        && ProblemKind::of(problem) == ProblemKind::MessagesFailing
        && is_warning_of(QUEUE);
    // The case has checked its dead letters, and the backlog of the other tree never ends.
    is_excused || is_retried || ProblemKind::of(problem) == ProblemKind::DeadLetters || problem.subject == BULK
}
