//! Tests of the validation of specs.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::*;
use crate::types::spec::{Command, MAX_COMMAND_BYTES, ProcessSpec, Ready, Shutdown, Strategy};

fn process(id: &str, change: impl FnOnce(&mut ProcessSpec)) -> ChildSpec {
    let mut spec = ProcessSpec::new(Command {
        program: "x".into(),
        args: vec![],
    });
    change(&mut spec);
    child(id, Work::Process(Arc::new(spec)))
}

fn child(id: &str, work: Work) -> ChildSpec {
    let id = id.parse().unwrap();
    ChildSpec {
        id,
        restart: Restart::Permanent,
        backoff: Backoff::default(),
        significant: false,
        work,
    }
}

fn supervisor(children: Vec<ChildSpec>) -> SupervisorSpec {
    let strategy = Strategy::OneForOne;
    let intensity = Intensity::default();
    SupervisorSpec {
        strategy,
        intensity,
        auto_shutdown: AutoShutdown::Never,
        colocate: false,
        children,
    }
}

/// Every mistake of a tree with this root, as `path key`.
fn mistakes(root: SupervisorSpec) -> Vec<String> {
    let tree = TreeSpec::new("t".parse().unwrap(), root);
    let mistakes = tree.check().err().unwrap_or_default();
    mistakes
        .iter()
        .map(|mistake| format!("{} {}", mistake.at, mistake.key))
        .collect()
}

fn mistakes_of(change: impl FnOnce(&mut ProcessSpec)) -> Vec<String> {
    mistakes(supervisor(vec![process("a", change)]))
}

#[test]
fn a_plain_tree_has_no_mistake() {
    let inner = child("in", Work::Supervisor(supervisor(vec![process("a", |_| {})])));
    assert_eq!(mistakes(supervisor(vec![process("a", |_| {}), inner])), [""; 0]);
    let endless = SupervisorSpec {
        intensity: Intensity::Unlimited,
        ..supervisor(vec![process("a", |_| {})])
    };
    assert_eq!(mistakes(endless), [""; 0]);
}

#[test]
fn duplicate_names_and_empty_supervisors_are_mistakes() {
    let twice = supervisor(vec![process("a", |_| {}), process("b", |_| {}), process("a", |_| {})]);
    assert_eq!(mistakes(twice), ["/t/a id"]);
    assert_eq!(mistakes(supervisor(vec![])), ["/t children"]);
    assert_eq!(
        mistakes(supervisor(vec![child("in", Work::Supervisor(supervisor(vec![])))])),
        ["/t/in children"]
    );
}

#[test]
fn each_key_of_a_process_is_refused_outside_its_limits() {
    assert_eq!(mistakes_of(|spec| spec.command.program.clear()), ["/t/a command"]);
    assert_eq!(
        mistakes_of(|spec| spec.command.args.push("\0".into())),
        ["/t/a command"]
    );
    assert_eq!(
        mistakes_of(|spec| spec.command.args.push("x".repeat(MAX_COMMAND_BYTES))),
        ["/t/a command"]
    );
    assert_eq!(
        mistakes_of(|spec| spec.env = BTreeMap::from([("A=".into(), "".into())])),
        ["/t/a env.A="]
    );
    assert_eq!(
        mistakes_of(|spec| spec.env = BTreeMap::from([("PANDO_X".into(), "".into())])),
        ["/t/a env.PANDO_X"]
    );
    assert_eq!(mistakes_of(|spec| spec.cwd = Some(String::new())), ["/t/a cwd"]);
    assert_eq!(mistakes_of(|spec| spec.slots = 0), ["/t/a slots"]);
    assert_eq!(
        mistakes_of(|spec| spec.shutdown = Shutdown::Grace(Duration::ZERO)),
        ["/t/a shutdown"]
    );
    assert_eq!(
        mistakes_of(|spec| spec.place.spread = Some("a=b".into())),
        ["/t/a place.spread"]
    );
    assert_eq!(
        mistakes_of(|spec| spec.ready = Ready::Notify { within: Duration::ZERO }),
        ["/t/a ready.within"]
    );
    let probe = Ready::Exec {
        command: Command {
            program: String::new(),
            args: vec!["x".repeat(MAX_COMMAND_BYTES)],
        },
        within: Duration::from_secs(1),
        interval: Duration::from_millis(9),
    };
    assert_eq!(
        mistakes_of(|spec| spec.ready = probe),
        ["/t/a ready.exec", "/t/a ready.exec", "/t/a ready.interval"]
    );
}

#[test]
fn backoff_and_budget_values_are_refused_outside_their_limits() {
    let backoff = |backoff| {
        mistakes(supervisor(vec![ChildSpec {
            backoff,
            ..process("a", |_| {})
        }]))
    };
    let usual = Backoff::default();
    assert_eq!(
        backoff(Backoff {
            base: Duration::from_millis(9),
            ..usual
        }),
        ["/t/a backoff.base"]
    );
    assert_eq!(
        backoff(Backoff {
            cap: Duration::from_millis(49),
            ..usual
        }),
        ["/t/a backoff.cap"]
    );
    assert_eq!(
        backoff(Backoff {
            cap: MAX_BACKOFF + Duration::from_nanos(1),
            ..usual
        }),
        ["/t/a backoff.cap"]
    );
    assert_eq!(backoff(Backoff { factor: 101, ..usual }), ["/t/a backoff.factor"]);
    assert_eq!(backoff(Backoff { jitter: 91, ..usual }), ["/t/a backoff.jitter"]);
    assert_eq!(
        backoff(Backoff {
            reset_after: Duration::ZERO,
            ..usual
        }),
        ["/t/a backoff.reset_after"]
    );
    let budget = |max_restarts, within| {
        let intensity = Intensity::Limited { max_restarts, within };
        mistakes(SupervisorSpec {
            intensity,
            ..supervisor(vec![process("a", |_| {})])
        })
    };
    assert_eq!(budget(5, Duration::ZERO), ["/t intensity.within"]);
    assert_eq!(budget(1_001, MAX_TIME), ["/t intensity.max_restarts"]);
    assert_eq!(budget(1_000, MAX_TIME), [""; 0]);
    assert_eq!(budget(1, Duration::from_millis(25)), ["/t intensity"]);
    let own = Intensity::Limited {
        max_restarts: 1,
        within: Duration::from_millis(25),
    };
    assert_eq!(mistakes_of(|spec| spec.intensity = Some(own)), ["/t/a intensity"]);
}

#[test]
fn no_time_is_longer_than_a_year() {
    let endless = Duration::MAX;
    assert_eq!(
        mistakes_of(|spec| spec.shutdown = Shutdown::Grace(endless)),
        ["/t/a shutdown"]
    );
    assert_eq!(
        mistakes_of(|spec| spec.ready = Ready::Notify { within: endless }),
        ["/t/a ready.within"]
    );
    let backoff = Backoff {
        base: endless,
        cap: endless,
        reset_after: endless,
        ..Backoff::default()
    };
    let intensity = Intensity::Limited {
        max_restarts: u32::MAX,
        within: endless,
    };
    let root = SupervisorSpec {
        intensity,
        ..supervisor(vec![ChildSpec {
            backoff,
            ..process("a", |_| {})
        }])
    };
    let found = mistakes(root);
    for expected in ["/t intensity.within", "/t/a backoff.cap", "/t/a backoff.reset_after"] {
        assert!(
            found.iter().any(|found| found == expected),
            "{expected} is not in {found:?}"
        );
    }
}

#[test]
fn depth_and_number_of_members_are_bounded() {
    let nested = |levels| {
        let leaf = process("x", |_| {});
        supervisor(vec![
            (2..levels).fold(leaf, |below, _| child("s", Work::Supervisor(supervisor(vec![below])))),
        ])
    };
    assert_eq!(mistakes(nested(16)), [""; 0]);
    assert_eq!(mistakes(nested(17)), [format!("/t{}/x ", "/s".repeat(15))]);
    assert_eq!(mistakes(nested(200)).len(), 1);
    let wide = |children| supervisor((0..children).map(|n| process(&format!("c{n}"), |_| {})).collect());
    assert_eq!(mistakes(wide(MAX_MEMBERS - 1)), [""; 0]);
    assert_eq!(mistakes(wide(MAX_MEMBERS)), ["/t children"]);
}

#[test]
fn significant_needs_a_child_that_is_not_permanent_and_a_supervisor_with_auto_shutdown() {
    let root = |restart, auto_shutdown| {
        let children = vec![ChildSpec {
            restart,
            significant: true,
            ..process("a", |_| {})
        }];
        mistakes(SupervisorSpec {
            auto_shutdown,
            ..supervisor(children)
        })
    };
    assert_eq!(
        root(Restart::Permanent, AutoShutdown::AnySignificant),
        ["/t/a significant"]
    );
    assert_eq!(root(Restart::Transient, AutoShutdown::Never), ["/t/a significant"]);
    assert_eq!(root(Restart::Temporary, AutoShutdown::AllSignificant), [""; 0]);
}

#[test]
fn a_refusal_of_any_spec_is_of_bounded_length() {
    let children = (0..9_000)
        .map(|n| process(&format!("c{n}"), |spec| spec.slots = 0))
        .collect();
    assert_eq!(mistakes(supervisor(children)).len(), MAX_MISTAKES);
}
