//! Traces without a collector: what is in them, by a sink that keeps it.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_protocol::ids::{ClientId, Incarnation};
use pando_protocol::mail::{Hand, MAX_HEADERS, NewMessage, Settlement, Word};
use pando_protocol::message::{Change, Write};
use pando_protocol::rejection::Rejection;
use pando_protocol::session::{NodeRole, Observation, SessionRequest};
use pando_supervision::{Cluster, Command, Event, Stamp, apply};

use super::applies::Applies;
use super::fixture::{Kept, names, tree};
use super::sending::TRACEPARENT;
use super::*;

const GIVEN: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const NOT_WANTED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00";

#[test]
fn a_header_is_read_as_it_is_written_and_what_is_none_is_none() {
    let context = TraceContext::parse(GIVEN).unwrap();
    assert_eq!((context.trace.0, context.span.0), (0x0af7651916cd43dd8448eb211c80319c, 0xb7ad6b7169203331));
    assert!(context.sampled && !TraceContext::parse(NOT_WANTED).unwrap().sampled);
    assert_eq!(context.to_string(), GIVEN);
    let later = GIVEN.replacen("00", "cc", 1) + "-more";
    assert_eq!(TraceContext::parse(&later), Some(context), "a version to come begins with the same fields");
    for wrong in [
        "",
        "00",
        "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331",
        "00-0AF7651916CD43DD8448EB211C80319C-b7ad6b7169203331-01",
        "00-00000000000000000000000000000000-b7ad6b7169203331-01",
        "00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01",
        "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-more",
        "ff-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        "00-0af7651916cd43dd8448eb211c80319-b7ad6b7169203331-01",
        "00-+af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        "00-ääääääääääääääää-b7ad6b7169203331-01",
    ] {
        assert_eq!(TraceContext::parse(wrong), None, "{wrong:?}");
    }
}

#[test]
fn ids_follow_from_what_a_trace_is_about() {
    let (one, same, other) =
        (TraceContext::of(("c", 7_u64)), TraceContext::of(("c", 7_u64)), TraceContext::of(("d", 7_u64)));
    assert_eq!(one, same);
    assert_ne!(one.trace, other.trace);
    assert_eq!(one.child_of("/t/a"), same.child_of("/t/a"));
    assert_ne!(one.child_of("/t/a").span, one.child_of("/t/b").span);
}

fn send(headers: &[(&str, &str)]) -> Write {
    let mut message = NewMessage::of(b"x".to_vec());
    message.headers = headers.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
    let change = Change::Send { to: "/t/fed".parse().unwrap(), messages: vec![message], asks: None };
    Write { client: ClientId(1), sequence: 1, lowest_unanswered: 1, change, by: None }
}

fn header_of(write: &Write) -> Option<&str> {
    let Change::Send { messages, .. } = &write.change else { panic!("no messages") };
    messages[0].headers.get(TRACEPARENT).map(String::as_str)
}

#[test]
fn a_message_goes_on_in_the_trace_that_it_came_with_and_its_attempts_after_it() {
    let kept = Kept::default();
    let traces = kept.traces(0.0);
    let mut write = send(&[(TRACEPARENT, GIVEN), ("order", "7")]);
    let sending = traces.send(&mut write);
    traces.sent(sending, &Err(Rejection::Unknown));
    let [sent] = kept.taken().try_into().expect("one span");
    let given = TraceContext::parse(GIVEN).unwrap();
    assert_eq!((sent.context.trace, sent.parent, sent.kind), (given.trace, Some(given.span), SpanKind::Producer));
    assert_eq!((sent.name.as_str(), sent.error), ("send /t/fed", Some(Rejection::Unknown.to_string())));
    assert_eq!(header_of(&write), Some(sent.context.to_string().as_str()), "what follows is part of the sending");

    let mut handling = Handling::new(traces);
    let mut hands: Vec<Hand> = (1..=3).map(|number| hand(number, &sent.context.to_string())).collect();
    handling.hand(&mut hands);
    let given: Vec<_> = hands.iter().map(|hand| TraceContext::parse(&hand.headers[TRACEPARENT]).unwrap()).collect();
    handling.begun(&[1, 2]);
    handling.settled(&[Settlement { hand: 1, word: Word::Failed { error: "no".into() } }]);
    handling.ended();
    let taken = kept.taken();
    let outcomes: Vec<_> = taken.iter().map(|span| (text(span, "pando.outcome"), span.error.is_some())).collect();
    assert_eq!(outcomes, [("failed", true), ("ended", true), ("not_started", false)]);
    for (span, given) in taken.iter().zip(given) {
        assert_eq!((span.context, span.parent), (given, Some(sent.context.span)), "the worker is given the attempt");
        assert_eq!((span.kind, span.name.as_str()), (SpanKind::Consumer, "process /t/fed"));
    }
}

#[test]
fn a_follow_up_continues_the_trace_of_its_attempt() {
    use pando_protocol::keyed::{Effects, FollowUp};
    let kept = Kept::default();
    let (mut handling, mut hands) = (Handling::new(kept.traces(0.0)), [hand(1, GIVEN)]);
    handling.hand(&mut hands);
    let mut effects = Box::<Effects>::default();
    effects.follow_ups.push(FollowUp::new("/t/next".parse().unwrap(), NewMessage::of("x")));
    let mut settlements = [Settlement { hand: 1, word: Word::DoneWith(effects) }];
    handling.continue_in_follow_ups(&mut settlements);
    let Word::DoneWith(effects) = &settlements[0].word else { panic!("no effects") };
    assert_eq!(effects.follow_ups[0].message.headers, hands[0].headers);
}

fn hand(number: u64, header: &str) -> Hand {
    Hand {
        number,
        worker: "/t/fed".parse().unwrap(),
        incarnation: Incarnation(3),
        id: format!("#{number}"),
        attempt: 1,
        life: 1,
        asks: false,
        headers: BTreeMap::from([(TRACEPARENT.into(), header.into())]),
        payload: b"x".to_vec().into(),
    }
}

fn text<'s>(span: &'s Span, name: &str) -> &'s str {
    match span.attributes.iter().find(|(of, _)| *of == name) {
        Some((_, Value::Text(text))) => text,
        other => panic!("{name} is {other:?} in {span:#?}"),
    }
}

#[test]
fn nothing_is_traced_that_nobody_asked_for_and_no_message_is_refused_for_its_trace() {
    let kept = Kept::default();
    let all_but = |share, headers: &[(&str, &str)]| {
        let mut write = send(headers);
        let traces = kept.traces(share);
        let sending = traces.send(&mut write);
        traces.sent(sending, &Err(Rejection::Unknown));
        (write, kept.taken().len())
    };
    assert_eq!(all_but(1.0, &[]).1, 1);
    assert_eq!(all_but(1.0, &[(TRACEPARENT, "nonsense")]).1, 1, "it begins a trace of its own");
    let (write, spans) = all_but(0.0, &[]);
    assert_eq!((header_of(&write), spans), (None, 0), "outside the share");
    let (write, spans) = all_but(1.0, &[(TRACEPARENT, NOT_WANTED)]);
    assert_eq!((header_of(&write), spans), (Some(NOT_WANTED), 0), "it says that nobody wants it");
    let full = "h".repeat(MAX_HEADERS - 10);
    let (write, spans) = all_but(1.0, &[("h", &full)]);
    assert_eq!((header_of(&write), spans), (None, 0), "no room for the header");
    let mut write = send(&[]);
    drop(Traces::off().send(&mut write));
    assert_eq!(write, send(&[]));
}

/// A cluster of one node, and what its voters make of it.
struct Story {
    cluster: Cluster,
    applies: Applies,
    client: u128,
    wall: u64,
}

impl Story {
    fn new() -> Self {
        let mut story =
            Self { cluster: Cluster::default(), applies: Applies::new("c".into()), client: 0, wall: 1_700_000_000_000 };
        story.step(Command::RaiseRules(pando_supervision::RULES));
        story.step(Command::GrantSession(SessionRequest {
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
        story
    }

    /// A tenth of a second later.
    fn step(&mut self, command: Command) -> Vec<Span> {
        self.wall += 100;
        let at = self.cluster.head.now + Duration::from_millis(100);
        let applied = apply(&mut self.cluster, Stamp { at, wall: self.wall }, command);
        assert!(applied.outcome.is_ok(), "{:?}", applied.outcome);
        self.hear(&applied.events)
    }

    fn hear(&mut self, events: &[Event]) -> Vec<Span> {
        events.iter().flat_map(|event| self.applies.hear(event, &self.cluster)).collect()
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
        let (node, session, incarnation) = (run.node.clone(), run.session, run.incarnation);
        let number = self.cluster.session(&node, session).unwrap().observed + 1;
        self.step(Command::Observe { node, session, number, observation: of(path, incarnation) })
    }

    fn started(&mut self, path: &str) -> Vec<Span> {
        self.observe(path, |path, incarnation| Observation::Started { path, incarnation, pid: 7, is_ready: false })
    }

    fn ready(&mut self, path: &str) -> Vec<Span> {
        self.observe(path, |path, incarnation| Observation::Ready { path, incarnation })
    }
}

#[test]
fn a_tree_is_one_trace_from_its_apply_to_the_last_child_that_is_ready() {
    let mut story = Story::new();
    let mut spans = story.write(tree(&["a", "b"], ""));
    for path in ["/t/a", "/t/b"] {
        spans.extend(story.started(path));
        spans.extend(story.ready(path));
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
    let distinct: std::collections::BTreeSet<u64> = spans.iter().map(|span| span.context.span.0).collect();
    assert_eq!(distinct.len(), spans.len());
    assert!(spans.iter().all(|span| span.context.trace == root.context.trace));
    assert_eq!(story.ready("/t/a"), [], "it is over");
}

#[test]
fn only_what_an_apply_changes_is_part_of_it_and_one_that_changes_nothing_that_runs_is_over_at_once() {
    let mut story = Story::new();
    story.write(tree(&["a"], ""));
    story.started("/t/a");
    story.ready("/t/a");
    story.write(tree(&["a", "b"], ""));
    story.started("/t/b");
    let spans = story.ready("/t/b");
    assert_eq!(names(&spans), [("become ready", 100), ("child /t/b", 200), ("apply t", 200)]);
    let spans = story.write(tree(&["a"], ""));
    assert_eq!(names(&spans), [("apply t", 0)]);
}

#[test]
fn what_does_not_become_ready_is_told_with_the_reason() {
    let mut story = Story::new();
    story.write(tree(&["a"], ""));
    story.started("/t/a");
    let spans = story.write(tree(&["a"], "changed"));
    let names: Vec<_> = spans.iter().map(|span| (span.name.as_str(), span.error.is_some())).collect();
    assert_eq!(names, [("become ready", true), ("child /t/a", true), ("apply t", true)]);
    let why = spans[2].error.as_deref().unwrap();
    assert_eq!(why, "another spec was applied, and 1 of 1 children are not ready, /t/a first");
}

#[test]
fn the_first_trees_of_two_clusters_of_one_name_are_two_traces() {
    let first = |wall| {
        let mut story = Story { wall, ..Story::new() };
        story.write(tree(&["a"], ""));
        story.started("/t/a");
        story.ready("/t/a").last().unwrap().context.trace
    };
    assert_eq!(first(1_700_000_000_000), first(1_700_000_000_000), "all voters of one make the same");
    assert_ne!(first(1_700_000_000_000), first(1_700_000_001_000));
}

#[test]
fn a_new_leader_tells_what_the_former_one_would_have_told() {
    let mut one = Story::new();
    one.write(tree(&["a"], ""));
    let mut other = Story { applies: Applies::new("c".into()), cluster: one.cluster.clone(), ..one };
    let events: Vec<Event> = other.cluster.events.values().map(|event| event.as_ref().clone()).collect();
    let late = other.hear(&events);
    let mut again = Story { applies: Applies::new("c".into()), cluster: other.cluster.clone(), ..other };
    assert_eq!(again.hear(&events), late);
    again.started("/t/a");
    let spans = again.ready("/t/a");
    assert_eq!(names(&spans), [("become ready", 100), ("child /t/a", 200), ("apply t", 200)]);
}
