//! Tests keys, their state, follow-ups, expiries and chosen retry delays.

use std::time::Duration;

use pando_protocol::keyed::{Effects, FollowUp, MAX_STATE, Marks, Sending, StateChange};
use pando_protocol::mail::{DeathKind, DeliveredMessage, Leftover, Letters, NewMessage, Settlement, WorkerResult};
use pando_protocol::message::Change;
use pando_protocol::rejection::Rejection;
use pando_protocol::schedule::SendTime;
use pando_protocol::session::Observation;
use pando_rules_harness::invariants;
use pando_rules_harness::rules::load::Load;
use pando_rules_harness::rules::specs::{path, written};
use pando_supervision::mail::{Mailbox, deliveries, report};
use pando_supervision::parts::{from_parts, parts};
use pando_supervision::{Command, RULES, backup};

pub mod order;
pub mod pipelines;
mod repairs;
mod reused_ids;

const WORKER: &str = "/t/w";
const SECOND: Duration = Duration::from_secs(1);

/// One worker at `/t/w`. The mailboxes `/t/out` and `/u/out` have no ready worker.
struct Actors(Load);

impl Actors {
    fn new(keys: &str) -> Self {
        let mut actors = Self(Load::new(&[10]));
        actors.node_knows(RULES);
        actors.0.apply(written("name = 'u'", &[("out", "mailbox = {}")]));
        actors.0.apply(written(
            "name = 't'",
            &[("w", keys), ("out", "mailbox.max_messages = 2")],
        ));
        actors.start(WORKER);
        actors
    }

    fn node_knows(&mut self, rules: u32) {
        let (node, known) = self.0.cluster.nodes.get_min().cloned().unwrap();
        self.0.step(Command::NodeKnows {
            node,
            session: known.current.unwrap(),
            rules,
            enforces: None,
        });
    }

    fn start(&mut self, worker: &str) {
        self.0.step(self.0.ready(worker));
        self.0.step(self.0.worker_ready(worker));
    }

    /// Checks the invariants, and that a snapshot gives the same state.
    fn check(&self) {
        assert_eq!(invariants::check(&self.0.cluster), Ok(()));
        assert!(
            from_parts(parts(&self.0.cluster)).unwrap() == self.0.cluster,
            "a snapshot loses something"
        );
    }

    fn attempt(&mut self, change: Change) -> Result<(), Rejection> {
        let outcome = self.0.attempt(self.0.write(change));
        self.check();
        outcome.map(drop)
    }

    fn advance(&mut self, time: Duration) {
        self.0.advance(time);
        self.check();
    }

    fn send(&mut self, names: &[&str]) {
        let messages = names.iter().map(|name| message(name)).collect();
        self.attempt(Change::send(path(WORKER), messages, None)).unwrap();
    }

    fn hands(&self) -> Vec<DeliveredMessage> {
        let (node, known) = self.0.cluster.nodes.get_min().unwrap();
        deliveries(&self.0.cluster, node, known.current.unwrap(), 0, u64::MAX)
    }

    fn held(&self) -> Vec<String> {
        let mut ids: Vec<_> = self.hands().into_iter().map(|hand| hand.id).collect();
        ids.sort();
        ids
    }

    fn hand(&self, id: &str) -> DeliveredMessage {
        self.hands()
            .into_iter()
            .find(|hand| hand.id == id)
            .unwrap_or_else(|| panic!("nobody holds {id}"))
    }

    fn state_for(&self, id: &str) -> Option<Vec<u8>> {
        Marks::take_from(&mut self.hand(id).headers)
            .state
            .map(|state| state.bytes().to_vec())
    }

    fn say(&mut self, id: &str, word: WorkerResult) {
        let results = vec![Settlement {
            hand: self.hand(id).number,
            word,
        }];
        self.0.step(self.0.report(WORKER, Observation::Settled(results)));
        self.check();
    }

    fn mailbox(&self, at: &str) -> &Mailbox {
        self.0.cluster.mailbox(&path(at)).unwrap()
    }

    fn redrive(&mut self) {
        self.attempt(Change::Redrive {
            from: path(WORKER),
            letters: Letters::default(),
            rate: None,
            out_of_order: true,
        })
        .unwrap();
    }

    fn blocked(&self) -> String {
        report::mailboxes(&self.0.cluster, Some(&path(WORKER)))
            .unwrap()
            .remove(0)
            .blocked
            .unwrap_or_default()
    }

    fn delete_states(&mut self, keys: Option<&[&str]>) -> Result<(), Rejection> {
        let keys = keys.map(|keys| keys.iter().map(ToString::to_string).collect());
        self.attempt(Change::DeleteStates {
            from: path(WORKER),
            keys,
        })
    }
}

/// The first letter of the id is the key.
fn message(id: &str) -> NewMessage {
    NewMessage {
        id: Some(id.into()),
        ..NewMessage::of("x")
    }
    .with_key(&id[..1])
}

fn done() -> WorkerResult {
    WorkerResult::Done { reply: None }
}

fn rejected() -> WorkerResult {
    WorkerResult::Rejected { error: "no".into() }
}

fn done_with(state: StateChange, follow_ups: &[(&str, &str)]) -> WorkerResult {
    let mut effects = Effects::default();
    effects.state = state;
    effects.follow_ups = follow_ups
        .iter()
        .map(|(to, id)| FollowUp::new(path(to), message(id)))
        .collect();
    WorkerResult::DoneWith(Box::new(effects))
}

fn store(state: &str) -> WorkerResult {
    done_with(StateChange::Replace(state.into()), &[])
}

#[test]
fn a_key_keeps_its_order_across_retries_and_node_losses_while_other_keys_flow() {
    let mut actors = Actors::new("mailbox.retry_delay = '1s'");
    actors.send(&["a1", "a2", "b1", "a3", "b2"]);
    assert_eq!(actors.held(), ["a1", "b1"]);
    actors.say("a1", WorkerResult::Failed { error: "later".into() });
    actors.say("b1", done());
    assert_eq!(actors.held(), ["b2"]);
    actors.say("b2", done());
    actors.advance(2 * SECOND);
    actors.say("a1", store("1"));
    actors.0.step(actors.0.loss("n1"));
    actors.0.step(actors.0.join("n1", 10));
    actors.node_knows(RULES);
    actors.advance(5 * SECOND);
    actors.start(WORKER);
    if actors.hand("a2").is_node_check() {
        actors.say("a2", WorkerResult::Untouched);
    }
    assert_eq!(
        (actors.held(), actors.state_for("a2")),
        (vec!["a2".into()], Some(b"1".into()))
    );
}

#[test]
fn only_a_successful_message_changes_the_state_of_its_key_and_a_dead_letter_shows_the_state_it_saw() {
    let mut actors = Actors::new("mailbox = {}");
    actors.send(&["a1", "a2", "a3", "a4"]);
    assert_eq!(actors.state_for("a1"), None);
    actors.say("a1", done_with(StateChange::Replace(vec![0xff].into()), &[]));
    actors.say("a2", rejected());
    assert_eq!(actors.state_for("a3"), Some(vec![0xff]));
    actors.say("a3", done_with(StateChange::Delete, &[]));
    assert_eq!(actors.state_for("a4"), None);
    let marks = Marks::take_from(
        &mut report::dead_letter(&actors.0.cluster, &path(WORKER), "a2")
            .unwrap()
            .headers,
    );
    assert_eq!(
        (marks.key.as_deref(), marks.state),
        (Some("a"), Some(vec![0xff].into()))
    );
}

#[test]
fn redriven_and_delayed_messages_join_the_end_of_their_key() {
    let mut actors = Actors::new("mailbox = {}");
    actors
        .attempt(Change::send(path(WORKER), vec![message("a0")], Some(SendTime::At(2))))
        .unwrap();
    actors.send(&["a1", "a2", "a3"]);
    actors.say("a1", rejected());
    actors.redrive();
    let stamp = pando_supervision::Stamp {
        at: actors.0.cluster.head.now,
        wall: 2,
    };
    pando_supervision::apply(
        &mut actors.0.cluster,
        stamp,
        Command::SendDue {
            steps: vec![],
            is_memory_short: false,
        },
    );
    actors.send(&["a4", "a5"]);
    actors
        .attempt(Change::PurgeMessages {
            from: path(WORKER),
            ids: vec!["a4".into()],
        })
        .unwrap();
    for id in ["a2", "a3", "a1", "a0", "a5"] {
        assert_eq!(actors.held(), [id]);
        actors.say(id, done());
    }
    assert_eq!(actors.mailbox(WORKER).keys.line_count(), 0);
}

#[test]
fn a_dead_letter_holds_its_key_until_an_operator_decides() {
    let mut actors = Actors::new("mailbox.hold_failed_keys = true");
    actors.send(&["a1", "a2"]);
    actors.say("a1", rejected());
    assert!(actors.held().is_empty() && actors.blocked().contains("dead letters block the keys"));
    let (rows, summary) = report::key(&actors.0.cluster, &path(WORKER), "a").unwrap();
    assert_eq!(
        (rows[0].held_by.as_deref(), rows[0].messages, summary.held),
        (Some("a1"), 1, 1)
    );
    actors.redrive();
    assert_eq!(actors.held(), ["a1"]);
    actors.say("a1", rejected());
    actors
        .attempt(Change::PurgeDead {
            from: path(WORKER),
            letters: Letters::default(),
        })
        .unwrap();
    assert_eq!(actors.held(), ["a2"]);
}

#[test]
fn a_result_has_no_effect_if_one_of_its_parts_is_impossible() {
    let state = || StateChange::Replace("1".into());
    let too_large = StateChange::Replace(vec![0; MAX_STATE + 1].into());
    for (word, why) in [
        (done_with(state(), &[("/t/out", "#1")]), "begins with #"),
        (done_with(too_large, &[("/t/out", "x1")]), "at most 65536"),
    ] {
        let mut actors = Actors::new("mailbox = {}");
        actors.send(&["a1", "a2"]);
        actors.say("a1", word);
        let letter = report::dead_letter(&actors.0.cluster, &path(WORKER), "a1").unwrap();
        assert!(letter.why.contains(why), "{}", letter.why);
        assert_eq!((actors.state_for("a2"), actors.mailbox("/t/out").count()), (None, 0));
    }
    let mut actors = Actors::new("mailbox = {}");
    actors.0.send(WORKER, 1);
    actors.say(&actors.held()[0], store("1"));
    assert!(
        actors
            .mailbox(WORKER)
            .dead
            .values()
            .any(|letter| letter.why.contains("has no key"))
    );
}

#[test]
fn a_child_may_send_only_within_its_tree_and_to_the_mailboxes_in_its_key_sends_to() {
    let send = |actors: &mut Actors, node: &str, to: &str| {
        let mut sending = Sending::new(path(to), vec![NewMessage::of("x")]);
        sending.child = Some((node.parse().unwrap(), path(WORKER)));
        actors.attempt(Change::SendWith(Box::new(sending))).is_ok()
    };
    let mut plain = Actors::new("mailbox = {}");
    assert!(send(&mut plain, "n1", "/t/out") && !send(&mut plain, "n1", "/u/out") && !send(&mut plain, "n2", "/t/out"));
    let mut named = Actors::new("mailbox = {}\nsends_to = '/u'");
    assert!(send(&mut named, "n1", "/t/out") && send(&mut named, "n1", "/u/out"));
}

#[test]
fn a_mailbox_pauses_while_its_target_exceeds_twice_its_limit() {
    let mut actors = Actors::new("mailbox = {}");
    actors.send(&["a1", "a2", "a3"]);
    actors.say(
        "a1",
        done_with(StateChange::Keep, &["x1", "x2", "x3", "x4"].map(|id| ("/t/out", id))),
    );
    actors.say(
        "a2",
        done_with(StateChange::Keep, &[("/t/out", "x4"), ("/t/out", "x5")]),
    );
    actors.advance(SECOND);
    assert_eq!((actors.held().len(), actors.mailbox("/t/out").count()), (0, 5));
    assert!(
        actors.blocked().contains("/t/out beyond twice a limit"),
        "{}",
        actors.blocked()
    );
    actors
        .attempt(Change::PurgeMessages {
            from: path("/t/out"),
            ids: vec!["x1".into()],
        })
        .unwrap();
    actors.advance(SECOND);
    assert_eq!(actors.held(), ["a3"]);
}

#[test]
fn an_overfull_mailbox_that_sends_to_itself_pauses_only_if_a_result_adds_to_the_excess() {
    let mut actors = Actors::new("mailbox = {}");
    actors.send(&["a1"]);
    actors.say(
        "a1",
        done_with(
            StateChange::Keep,
            &["x1", "x2", "x3", "x4", "x5", "x6", "x7"].map(|id| ("/t/out", id)),
        ),
    );
    actors.start("/t/out");
    actors.say("x1", store("a state that has grown"));
    actors.say("x2", done_with(StateChange::Keep, &[("/t/out", "x8")]));
    actors.say(
        "x3",
        done_with(StateChange::Keep, &["x9", "x10", "x11", "x12"].map(|id| ("/t/out", id))),
    );
    actors.advance(SECOND);
    assert!(actors.held().is_empty() && actors.mailbox("/t/out").overfull_targets.contains(&path("/t/out")));
}

#[test]
fn two_overfull_mailboxes_that_send_to_each_other_do_not_both_pause() {
    let mut actors = Actors::new("mailbox.max_messages = 1");
    actors.send(&["a1"]);
    actors.say(
        "a1",
        done_with(
            StateChange::Keep,
            &["x1", "x2", "x3", "x4", "x5", "x6", "x7", "x8"].map(|id| ("/t/out", id)),
        ),
    );
    actors.start("/t/out");
    for (id, answer) in [("x1", "a2"), ("x2", "a3"), ("x3", "a4")] {
        actors.say(id, done_with(StateChange::Keep, &[(WORKER, answer)]));
    }
    assert_eq!(actors.held(), ["x4"]);
}

#[test]
fn the_states_in_dead_letters_do_not_grow_beyond_the_limit_of_bytes() {
    let mut actors = Actors::new("mailbox.max_bytes = '8KiB'");
    actors.send(&["a1", "a2", "a3", "a4"]);
    actors.say("a1", store(&"x".repeat(3_000)));
    ["a2", "a3", "a4"].iter().for_each(|id| actors.say(id, rejected()));
    let letters = actors.mailbox(WORKER).dead.values();
    let kept: Vec<_> = letters
        .map(|letter| (letter.state.is_some(), letter.why.contains("no room")))
        .collect();
    assert_eq!(kept, [(true, false), (false, true), (false, true)]);
}

#[test]
fn a_mailbox_above_its_limit_of_bytes_still_keeps_fresh_replies() {
    let mut actors = Actors::new("mailbox.max_bytes = '2KiB'");
    for id in ["a1", "b1"] {
        let mut sending = Sending::new(path(WORKER), vec![message(id)]);
        sending.asks = Some("till".parse().unwrap());
        actors.attempt(Change::SendWith(Box::new(sending))).unwrap();
    }
    actors.say("a1", store(&"x".repeat(2_500)));
    actors.say("b1", done());
    assert_eq!(actors.mailbox(WORKER).replies.len(), 2);
}

#[test]
fn a_retry_without_a_delay_still_waits_a_moment() {
    let mut actors = Actors::new("mailbox = { max_attempts = 'unlimited', retry_delay = '1s' }");
    actors.send(&["a1"]);
    actors.say(
        "a1",
        WorkerResult::RetryAfter {
            error: "busy".into(),
            after: Duration::ZERO,
        },
    );
    assert!(actors.held().is_empty());
    actors.advance(Duration::from_millis(10));
    assert_eq!(actors.held(), ["a1"]);
}

#[test]
fn state_counts_towards_the_limit_of_bytes() {
    let mut actors = Actors::new("mailbox.max_bytes = '1KiB'");
    actors.send(&["a1", "a2"]);
    actors.say("a1", store(&"x".repeat(3_000)));
    let refusal = actors
        .attempt(Change::send(path(WORKER), vec![message("b1")], None))
        .unwrap_err()
        .to_string();
    assert!(
        refusal.contains("3129 of them are the state of keys") && actors.held().is_empty(),
        "{refusal}"
    );
    actors.delete_states(Some(&["a"])).unwrap();
    assert_eq!(actors.held(), ["a2"]);
}

#[test]
fn a_message_expires_only_while_it_waits_and_a_redrive_ends_its_expiry() {
    let mut actors = Actors::new("mailbox.hold_failed_keys = true");
    let messages = vec![
        message("a1").expiring_after(SECOND),
        message("a2").expiring_after(SECOND),
        message("a3"),
    ];
    actors.attempt(Change::send(path(WORKER), messages, None)).unwrap();
    actors.advance(2 * SECOND);
    assert_eq!(
        (actors.held(), actors.mailbox(WORKER).dead.len()),
        (vec!["a1".into()], 1)
    );
    actors.say("a1", WorkerResult::Returned);
    assert!(
        actors
            .mailbox(WORKER)
            .dead
            .values()
            .map(|letter| letter.kind)
            .eq([DeathKind::Expired; 2])
    );
    assert_eq!(actors.held(), ["a3"]);
    actors.redrive();
    actors.advance(2 * SECOND);
    assert!(actors.mailbox(WORKER).dead.is_empty());
}

#[test]
fn a_worker_chooses_the_delay_of_a_retry_and_the_attempt_counts() {
    let mut actors = Actors::new("mailbox = { max_attempts = 2, retry_delay = '1h' }");
    let later = || WorkerResult::RetryAfter {
        error: "busy".into(),
        after: 10 * SECOND,
    };
    actors.send(&["a1"]);
    actors.say("a1", later());
    actors.advance(9 * SECOND);
    assert!(actors.held().is_empty());
    actors.advance(SECOND);
    actors.say("a1", later());
    assert_eq!(actors.mailbox(WORKER).dead.len(), 1);
}

#[test]
fn state_is_listed_backed_up_and_never_deleted_by_accident() {
    let mut actors = Actors::new("mailbox = {}");
    actors.send(&["a1", "b1", "b2", "c1"]);
    actors.say("a1", store("1"));
    actors.say("b1", store("2"));
    let list = |after| {
        report::keys(&actors.0.cluster, &path(WORKER), after, 2, true)
            .unwrap()
            .0
    };
    let rows: Vec<_> = [list(""), list("b")]
        .concat()
        .into_iter()
        .map(|row| (row.key, row.bytes, row.messages))
        .collect();
    assert_eq!(
        rows,
        [
            ("a".into(), Some(1), 0),
            ("b".into(), Some(1), 1),
            ("c".into(), None, 1)
        ]
    );
    let saved = from_parts(parts(&backup::portable(actors.0.cluster.clone(), 1))).unwrap();
    assert_eq!(saved.mailbox(&path(WORKER)).unwrap().keys, actors.mailbox(WORKER).keys);
    for keys in [None, Some(&["a", "b"][..]), Some(&["a", "z"])] {
        assert!(
            actors
                .delete_states(keys)
                .unwrap_err()
                .to_string()
                .contains("nothing was deleted")
        );
    }
    actors.say("b2", done());
    actors.say("c1", done());
    let delete = |leftover| Change::delete("t".parse().unwrap(), leftover);
    assert!(
        actors
            .attempt(delete(Leftover::Refuse))
            .unwrap_err()
            .to_string()
            .contains("the state of 2 keys")
    );
    let mut purged = Actors(actors.0.clone());
    purged.attempt(delete(Leftover::Purge)).unwrap();
    actors.attempt(delete(Leftover::DeadLetter)).unwrap();
    assert_eq!(actors.mailbox(WORKER).keys.state_count(), 2);
    actors.delete_states(None).unwrap();
    assert_eq!(
        [&purged, &actors].map(|one| one.0.cluster.mailbox(&path(WORKER)).is_none()),
        [true; 2]
    );
}

#[test]
fn older_nodes_never_see_a_key() {
    let mut actors = Actors::new("mailbox = {}");
    actors.node_knows(6);
    actors.0.change(Change::send(path(WORKER), vec![message("a1")], None));
    assert!(actors.held().is_empty() && actors.blocked().contains("n1, which is too old"));
}

#[test]
fn a_bad_key_or_expiry_refuses_the_whole_request() {
    let mut actors = Actors::new("mailbox = {}");
    let plain = || NewMessage::of("x");
    let keys = ["", "a\n", &"k".repeat(257)].map(|key| plain().with_key(key));
    for bad in keys
        .into_iter()
        .chain([Duration::ZERO, Duration::MAX].map(|time| plain().expiring_after(time)))
    {
        let refusal = actors.attempt(Change::send(path(WORKER), vec![message("a1"), bad], None));
        assert!(
            matches!(refusal, Err(Rejection::BadMessage { index: 1, .. })),
            "{refusal:?}"
        );
    }
    assert_eq!(actors.mailbox(WORKER).count(), 0);
}
