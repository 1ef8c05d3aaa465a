//! Tests the ids of messages: those that Pando assigns, and those that senders choose.

use std::collections::BTreeSet;
use std::sync::Arc;

use pando_protocol::mail::{Duplicates, Letters, NewMessage, WorkerResult};
use pando_protocol::message::{Change, MailChanged};
use pando_rules_harness::mail::sim::at;
use pando_rules_harness::mail::story::Story;
use pando_rules_harness::rules::specs::path;
use pando_supervision::mail::{ID_OVERHEAD, IDS_BYTES, IDS_KEPT, report};
use pando_supervision::{Command, RULES};

/// Sends messages and returns their numbers.
fn send(story: &mut Story, to: &str, count: usize) -> std::ops::Range<u64> {
    match story.change(Change::Send {
        to: path(to),
        messages: vec![NewMessage::of("x"); count],
        asks: None,
    }) {
        Ok(Some(MailChanged::Sent(sent))) => sent.first..sent.first + sent.accepted,
        other => panic!("{other:?}"),
    }
}

fn apply_as(story: &mut Story, name: &str) {
    let mut spec = story.sim.spec();
    spec.name = name.parse().expect("a name");
    story.change(Change::Apply(spec)).expect("it is applied");
}

#[test]
fn no_number_is_used_twice_after_a_delete_or_an_upgrade_or_in_another_mailbox() {
    for (rules, deletes) in [(RULES, true), (2, true), (2, false)] {
        let mut story = Story::new(&["n1"], 1, |_| {});
        (story.sim.checks, story.sim.cluster.head.rules) = (false, rules);
        let mut used: BTreeSet<u64> = send(&mut story, "/w/p", 3).collect();
        story.all_done();
        if deletes {
            story
                .change(Change::Delete("w".parse().expect("a name")))
                .expect("it is deleted");
            assert!(story.sim.mailbox().is_none());
        }
        story.sim.step(Command::RaiseRules(RULES)).expect("it holds");
        apply_as(&mut story, "w");
        apply_as(&mut story, "v");
        for count in [1, 999, 1, 1_500, 2] {
            for to in ["/v/p", "/w/p"] {
                assert!(
                    send(&mut story, to, count).all(|number| used.insert(number)),
                    "{rules} {to} {count}"
                );
            }
        }
    }
}

#[test]
fn a_repeated_send_learns_the_state_of_the_message_and_a_purged_id_is_free() {
    let mut story = Story::new(&["n1"], 1, |mailbox| mailbox.prefetch = 1);
    let none = Duplicates::default();
    story.send_named("a");
    story.send_named("b");
    assert_eq!(story.send_named("a").duplicates, Duplicates { in_flight: 1, ..none });
    assert_eq!(story.send_named("b").duplicates, Duplicates { waiting: 1, ..none });
    story.change(Change::PurgeWaiting(at())).expect("it is purged");
    assert_eq!(story.send_named("b").accepted, 1);
    story.say(1, WorkerResult::Rejected { error: "no".into() });
    story.done(3);
    assert_eq!(story.send_named("a").duplicates, Duplicates { dead: 1, ..none });
    assert_eq!(story.send_named("b").duplicates, Duplicates { done: 1, ..none });
    story
        .change(Change::PurgeDead {
            from: at(),
            letters: Letters::default(),
        })
        .expect("it is purged");
    assert_eq!(story.send_named("a").accepted, 1);
}

#[test]
fn messages_are_found_and_purged_by_id() {
    let mut story = Story::new(&["n1"], 1, |mailbox| mailbox.prefetch = 1);
    story.send(3);
    story.send_named("2");
    let found = |id| {
        report::message(&story.sim.cluster, &at(), id)
            .ok()
            .map(|row| row.number)
    };
    assert_eq!(
        ["3", "2", "#2", "4", "0"].map(found),
        [Some(3), Some(4), Some(2), None, None]
    );
    let purge = |ids: [&str; 2]| Change::PurgeMessages {
        from: at(),
        ids: ids.map(String::from).to_vec(),
    };
    assert!(story.change(purge(["#2", "#1"])).is_err(), "a worker holds #1");
    assert_eq!(story.change(purge(["#3", "3"])), Ok(Some(MailChanged::Moved(1))));
    let page = report::messages(
        &story.sim.cluster,
        &at(),
        report::Page {
            after: 1,
            limit: 9,
            whole: false,
        },
    );
    assert_eq!(
        page.expect("a page").iter().map(|row| row.number).collect::<Vec<_>>(),
        [2, 4]
    );
}

#[test]
fn an_id_is_forgotten_early_only_if_all_mailboxes_together_exceed_the_limit() {
    let mut full = Story::new(&["n1"], 1, |_| {});
    full.sim.checks = false;
    let mailbox = Arc::make_mut(full.sim.cluster.mail.get_mut(&at()).expect("it is there"));
    mailbox
        .ended_ids
        .extend((0..IDS_KEPT as u64).map(|number| ((full.sim.now, number + 2), Arc::<str>::from("x"))));
    mailbox.id_bytes = IDS_KEPT as u64 * (1 + ID_OVERHEAD);
    mailbox.ids_summed = mailbox.id_bytes;
    // Other mailboxes leave room for one id of one byte.
    full.sim.cluster.head.id_bytes = IDS_BYTES - (1 + ID_OVERHEAD);
    for (id, forgotten) in [("a", 0), ("ab", 1)] {
        let mut story = full.clone();
        story.send_named(id);
        story.done(1);
        assert_eq!(story.row().ids_forgotten, forgotten);
    }
}
