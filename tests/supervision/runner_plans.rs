//! Tests how a runner reconciles its actual runs with the desired ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::{Incarnation, Path, SessionId};
use pando_protocol::session::{Desired, Ending, Wanted};
use pando_protocol::spec::{Command, ProcessSpec};
use pando_supervision::nodes::desired::{Action, Local, plan};

fn path(text: &str) -> Path {
    text.parse().unwrap()
}

fn ending(number: u64) -> Ending {
    Ending {
        path: path("/t/a"),
        incarnation: Incarnation(number),
        stop: None,
    }
}

fn wanted(number: u64) -> Wanted {
    let command = Command {
        program: "true".into(),
        args: vec![],
    };
    let (incarnation, spec) = (Incarnation(number), Arc::new(ProcessSpec::new(command)));
    Wanted {
        path: path("/t/a"),
        incarnation,
        after: None,
        delay: Duration::ZERO,
        spec,
    }
}

fn told(run: Vec<Wanted>, end: Vec<Ending>) -> Desired {
    Desired {
        session: SessionId(1),
        index: 1,
        run,
        end,
    }
}

#[test]
fn a_missing_run_is_started_and_a_running_one_is_left_alone() {
    let local = BTreeMap::from([(Incarnation(1), (path("/t/a"), Local::Running))]);
    let desired = told(vec![wanted(1), wanted(2)], vec![]);
    assert_eq!(plan(&desired, &local), vec![Action::Start(wanted(2))]);
}

#[test]
fn an_ending_run_is_stopped_or_reported_as_never_started() {
    let local = BTreeMap::from([
        (Incarnation(1), (path("/t/a"), Local::Running)),
        (Incarnation(2), (path("/t/b"), Local::Waiting)),
    ]);
    let desired = told(vec![], vec![ending(1), ending(2), ending(3)]);
    let expected = vec![
        Action::Stop(ending(1)),
        Action::Promise(ending(2)),
        Action::Promise(ending(3)),
    ];
    assert_eq!(plan(&desired, &local), expected);
}

#[test]
fn a_run_that_the_desired_state_lacks_is_stopped_or_never_started() {
    let local = BTreeMap::from([
        (Incarnation(1), (path("/t/a"), Local::Running)),
        (Incarnation(2), (path("/t/b"), Local::Waiting)),
    ]);
    let waiting = Ending {
        path: path("/t/b"),
        incarnation: Incarnation(2),
        stop: None,
    };
    let expected = vec![Action::Stop(ending(1)), Action::Promise(waiting)];
    assert_eq!(plan(&told(vec![], vec![]), &local), expected);
}

#[test]
fn a_runner_plans_no_action_if_its_runs_already_match_the_desired_state() {
    let local = BTreeMap::from([
        (Incarnation(1), (path("/t/a"), Local::Stopping)),
        (Incarnation(2), (path("/t/b"), Local::Waiting)),
        (Incarnation(3), (path("/t/c"), Local::Over)),
    ]);
    assert_eq!(plan(&told(vec![wanted(2)], vec![ending(1), ending(3)]), &local), vec![]);
}
