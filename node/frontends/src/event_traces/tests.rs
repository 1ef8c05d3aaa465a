//! Tests of the traces that the leader makes from the events of a deploy.

use pando_node_consensus::sessions::fixture::{FakeControlPlane, simulated};
use pando_node_telemetry::traces::fixture::{RecordingSink, names, text};
use pando_protocol::ids::{ClientId, Incarnation};
use pando_protocol::message::{Change, Write};
use pando_protocol::session::{NodeRole, Observation, SessionRequest};
use pando_protocol::spec::{
    AutoShutdown, Backoff, ChildSpec, Command as Program, Intensity, ProcessSpec, Restart, Strategy, SupervisorSpec,
    TreeSpec, Work,
};
use pando_supervision::{Cluster, Command, Event, Stamp, apply};

use super::*;

fn tree(children: &[&str], argument: &str) -> Change {
    let program = |id: &str| Program {
        program: id.into(),
        args: vec![argument.into()],
    };
    let child = |id: &&str| ChildSpec {
        id: id.parse().unwrap(),
        restart: Restart::Permanent,
        backoff: Backoff::default(),
        significant: false,
        work: Work::Process(std::sync::Arc::new(ProcessSpec::new(program(id)))),
    };
    let root = SupervisorSpec {
        strategy: Strategy::OneForOne,
        intensity: Intensity::default(),
        auto_shutdown: AutoShutdown::Never,
        colocate: false,
        children: children.iter().map(child).collect(),
    };
    Change::Apply(TreeSpec::new("t".parse().unwrap(), root))
}

/// A cluster of one node, and what its voters make of it.
struct Scenario {
    cluster: Cluster,
    applies: Applies,
    client: u128,
    wall: u64,
}

impl Scenario {
    fn new() -> Self {
        let mut scenario = Self {
            cluster: Cluster::default(),
            applies: Applies::new("c".into()),
            client: 0,
            wall: 1_700_000_000_000,
        };
        scenario.step(Command::RaiseRules(pando_supervision::RULES));
        scenario.step(Command::GrantSession(SessionRequest {
            node: "n1".parse().unwrap(),
            nonce: 1,
            address: "n1:1".into(),
            role: NodeRole::Voter,
            labels: Vec::new(),
            slots: 10,
            pid: 1,
            proven_over: Vec::new(),
            stopped: Vec::new(),
        }));
        scenario
    }

    /// A tenth of a second later.
    fn step(&mut self, command: Command) -> Vec<Span> {
        self.wall += 100;
        let at = self.cluster.head.now + Duration::from_millis(100);
        let applied = apply(&mut self.cluster, Stamp { at, wall: self.wall }, command);
        assert!(applied.outcome.is_ok(), "{:?}", applied.outcome);
        self.handle_event(&applied.events)
    }

    fn handle_event(&mut self, events: &[Event]) -> Vec<Span> {
        events
            .iter()
            .flat_map(|event| self.applies.handle_event(event, &self.cluster))
            .collect()
    }

    fn write(&mut self, change: Change) -> Vec<Span> {
        self.client += 1;
        self.step(Command::Write(Write {
            client: ClientId(self.client),
            sequence: 1,
            lowest_unanswered: 1,
            change,
            by: None,
        }))
    }

    fn observe(
        &mut self,
        path: &str,
        of: impl FnOnce(pando_protocol::ids::Path, Incarnation) -> Observation,
    ) -> Vec<Span> {
        let path: pando_protocol::ids::Path = path.parse().unwrap();
        let run = self.cluster.run(&path).expect("a run");
        let node = run.node.clone();
        let session = run.session;
        let incarnation = run.incarnation;
        let number = self.cluster.session(&node, session).unwrap().observed + 1;
        self.step(Command::Observe {
            node,
            session,
            number,
            observation: of(path, incarnation),
        })
    }

    fn started(&mut self, path: &str) -> Vec<Span> {
        self.observe(path, |path, incarnation| Observation::Started {
            path,
            incarnation,
            pid: 7,
            is_ready: false,
        })
    }

    fn ready(&mut self, path: &str) -> Vec<Span> {
        self.observe(path, |path, incarnation| Observation::Ready { path, incarnation })
    }
}

#[test]
fn one_trace_covers_a_tree_from_its_apply_to_the_last_ready_child() {
    let mut scenario = Scenario::new();
    let mut spans = scenario.write(tree(&["a", "b"], ""));
    for path in ["/t/a", "/t/b"] {
        spans.extend(scenario.started(path));
        spans.extend(scenario.ready(path));
    }
    assert_eq!(
        names(&spans),
        [
            ("place", 0),
            ("place", 0),
            ("start", 100),
            ("become ready", 100),
            ("child /t/a", 200),
            ("start", 300),
            ("become ready", 100),
            ("child /t/b", 400),
            ("apply t", 400),
        ]
    );
    let root = spans.last().unwrap();
    assert_eq!((root.parent, &root.error), (None, &None));
    let child = |name: &str| spans.iter().find(|span| span.name == name).unwrap();
    for name in ["child /t/a", "child /t/b"] {
        assert_eq!(child(name).parent, Some(root.context.span));
        assert_eq!(text(child(name), "pando.node"), "n1");
    }
    assert_eq!(spans[2].parent, Some(child("child /t/a").context.span));
    let distinct: BTreeSet<u64> = spans.iter().map(|span| span.context.span.0).collect();
    assert_eq!(distinct.len(), spans.len());
    assert!(spans.iter().all(|span| span.context.trace == root.context.trace));
    assert_eq!(scenario.ready("/t/a"), [], "it is over");
}

#[test]
fn the_trace_of_an_apply_covers_only_the_children_that_it_starts() {
    let mut scenario = Scenario::new();
    scenario.write(tree(&["a"], ""));
    scenario.started("/t/a");
    scenario.ready("/t/a");
    scenario.write(tree(&["a", "b"], ""));
    scenario.started("/t/b");
    let spans = scenario.ready("/t/b");
    assert_eq!(
        names(&spans),
        [("become ready", 100), ("child /t/b", 200), ("apply t", 200)]
    );
    let spans = scenario.write(tree(&["a"], ""));
    assert_eq!(names(&spans), [("apply t", 0)]);
}

#[test]
fn a_child_that_does_not_become_ready_gets_a_span_with_the_reason() {
    let mut scenario = Scenario::new();
    scenario.write(tree(&["a"], ""));
    scenario.started("/t/a");
    let spans = scenario.write(tree(&["a"], "changed"));
    let names: Vec<_> = spans
        .iter()
        .map(|span| (span.name.as_str(), span.error.is_some()))
        .collect();
    assert_eq!(names, [("become ready", true), ("child /t/a", true), ("apply t", true)]);
    let why = spans[2].error.as_deref().unwrap();
    assert_eq!(
        why,
        "another spec was applied, and 1 of 1 children are not ready, /t/a first"
    );
}

#[test]
fn two_clusters_with_the_same_name_use_different_trace_ids_for_their_first_apply() {
    let first = |wall| {
        let mut scenario = Scenario {
            wall,
            ..Scenario::new()
        };
        scenario.write(tree(&["a"], ""));
        scenario.started("/t/a");
        scenario.ready("/t/a").last().unwrap().context.trace
    };
    assert_eq!(
        first(1_700_000_000_000),
        first(1_700_000_000_000),
        "all voters of one make the same"
    );
    assert_ne!(first(1_700_000_000_000), first(1_700_000_001_000));
}

#[test]
fn a_new_leader_emits_the_same_spans_as_the_former_one_would_have() {
    let mut one = Scenario::new();
    one.write(tree(&["a"], ""));
    let mut other = Scenario {
        applies: Applies::new("c".into()),
        cluster: one.cluster.clone(),
        ..one
    };
    let events: Vec<Event> = other
        .cluster
        .events
        .values()
        .map(|event| event.as_ref().clone())
        .collect();
    let late = other.handle_event(&events);
    let mut again = Scenario {
        applies: Applies::new("c".into()),
        cluster: other.cluster.clone(),
        ..other
    };
    assert_eq!(again.handle_event(&events), late);
    again.started("/t/a");
    let spans = again.ready("/t/a");
    assert_eq!(
        names(&spans),
        [("become ready", 100), ("child /t/a", 200), ("apply t", 200)]
    );
}

#[test]
fn the_trace_of_an_apply_ends_with_an_error_after_ten_minutes() {
    simulated(async {
        let plane = FakeControlPlane::start();
        let sink = RecordingSink::default();
        tokio::spawn(follow(plane.control.clone(), sink.traces(1.0), "c".into()));
        plane
            .control
            .propose(Command::RaiseRules(pando_supervision::RULES))
            .await
            .unwrap()
            .unwrap();
        let write = Write {
            client: ClientId(1),
            sequence: 1,
            lowest_unanswered: 1,
            change: tree(&["a"], ""),
            by: None,
        };
        plane.control.propose(Command::Write(write)).await.unwrap().unwrap();
        let events = plane
            .control
            .cluster()
            .events
            .values()
            .map(|event| event.as_ref().clone())
            .collect();
        plane.control.events.publish(events);
        tokio::time::sleep(Duration::from_secs(599)).await;
        assert_eq!(names(&sink.0.lock().unwrap()), []);
        tokio::time::sleep(Duration::from_secs(2)).await;
        let spans = sink.0.lock().unwrap().clone();
        assert_eq!(
            names(&spans),
            [("place", 600_000), ("child /t/a", 600_000), ("apply t", 600_000)]
        );
        let why = spans[2].error.as_deref().unwrap();
        assert_eq!(
            why,
            "ten minutes have passed, and 1 of 1 children are not ready, /t/a first"
        );
    });
}
