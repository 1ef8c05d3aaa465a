//! Tests that each dead letter gives one notice.

use pando_protocol::mail::{Leftover, MAX_MAIL_BYTES, MAX_PAYLOAD};
use pando_protocol::schedule::SendTime;

use super::*;

#[test]
fn a_notice_describes_its_letter_in_json_and_leaves_out_a_large_payload() {
    let mut queue = Queue::new(TELLS);
    queue.add_target(10);
    let mut odd = message("a1");
    odd.payload = "\"\\\n\u{2028}é".into();
    odd.headers.insert("h".into(), "v".into());
    let messages = vec![odd, NewMessage::of(vec![0xff]), NewMessage::of(vec![0; MAX_PAYLOAD])];
    queue.change(Change::send(path(JOBS), messages, None));
    for id in ["a1", "#2", "#3"] {
        queue.say(id, rejected());
    }
    let notices = queue.notices();
    let expected = concat!(
        r#"{"mailbox":"/t/jobs","id":"a1","key":"a","life":1,"cause":"rejected","#,
        r#""why":"/t/jobs said that it can never be handled: no","attempts":1,"last_error":"no","died":1,"#,
        r#""headers":{"h":"v"},"payload":"\"\\\u000a\u2028é","payload_base64":null}"#
    );
    assert_eq!(notices[0], expected);
    assert!(notices[1].ends_with(r#""payload":null,"payload_base64":"/w=="}"#));
    assert!(notices[2].ends_with(r#""payload":null,"payload_base64":null}"#));
}

#[test]
fn each_cause_of_a_dead_letter_gives_one_notice() {
    let mut queue = Queue::new(&format!("{TELLS}, max_attempts = 1, max_node_losses = 2"));
    queue.add_target(10);
    queue.send(&["n1"]);
    queue.lose_node();
    queue.advance(100 * SECOND);
    queue.say("n1", WorkerResult::Untouched);
    queue.lose_node();
    queue.advance(100 * SECOND);
    queue.send(&["a1"]);
    queue.change(Change::send(
        path(JOBS),
        vec![message("a2").expiring_after(SECOND)],
        None,
    ));
    queue.advance(2 * SECOND);
    queue.crash(vec![queue.hand("a1")]);
    queue.change(Change::send(
        path(JOBS),
        vec![message("s1")],
        Some(SendTime::After(SECOND)),
    ));
    queue.change(Change::delete(path(JOBS).tree(), Leftover::DeadLetter));
    let notices = queue.notices();
    assert_eq!(notices.len(), 4);
    for (notice, cause) in notices.iter().zip(["node_losses", "expired", "attempts", "closed"]) {
        assert!(notice.contains(&format!(r#""cause":"{cause}""#)), "{notice}");
    }
}

#[test]
fn a_dead_letter_notice_waits_while_its_target_mailbox_is_missing_or_full() {
    let mut queue = Queue::new(TELLS);
    queue.send(&["a1", "a2", "a3", "a4"]);
    for id in ["a1", "a2", "a3"] {
        queue.say(id, rejected());
    }
    assert_eq!(queue.stage("a4"), Some(MessageStage::Running));
    let waits = |queue: &Queue| {
        ["a1", "a2", "a3"].map(|id| {
            let letter = report::dead_letter(&queue.load.cluster, &path(JOBS), id).unwrap();
            letter.why.contains("its notice waits until /u/told")
        })
    };
    assert_eq!(waits(&queue), [true, true, true]);
    queue.add_target(1);
    assert_eq!(waits(&queue), [false, true, true]);
    queue.change(Change::PurgeWaiting(path(TOLD)));
    assert_eq!(waits(&queue), [false, false, true]);
    queue.change(Change::PurgeDead {
        from: path(JOBS),
        letters: Letters::default(),
    });
    queue.add_target(10);
    assert_eq!(queue.notices().len(), 1);
}

#[test]
fn a_notice_waits_while_the_cluster_is_overfull() {
    let mut queue = Queue::new(TELLS);
    queue.add_target(10);
    queue.change(Change::Pause(path(JOBS)));
    queue.change(Change::send(
        path(JOBS),
        vec![message("a1").expiring_after(SECOND)],
        None,
    ));
    let of_other_mailboxes = 2 * MAX_MAIL_BYTES;
    queue.load.cluster.head.mail_bytes += of_other_mailboxes;
    queue.load.advance(5 * SECOND);
    assert_eq!((queue.mailbox().dead.len(), queue.notices().len()), (1, 0));
    queue.load.cluster.head.mail_bytes -= of_other_mailboxes;
    queue.load.advance(SECOND);
    assert_eq!(queue.notices().len(), 1);
}

#[test]
fn a_notice_that_becomes_a_dead_letter_causes_no_further_notice_even_after_a_redrive() {
    let mut queue = Queue::new("on_dead_letter = 'jobs'");
    queue.send(&["a1"]);
    queue.say("a1", rejected());
    queue.say("#2", rejected());
    queue.redrive();
    queue.say("#2", rejected());
    assert_eq!(queue.mailbox().counters.enqueued, 2);
    queue.say("a1", rejected());
    assert_eq!(queue.mailbox().counters.enqueued, 3);
}

#[test]
fn many_notices_are_sent_in_steps() {
    let mut queue = Queue::new(TELLS);
    queue.change(Change::Pause(path(JOBS)));
    queue.load.send(JOBS, 20_000);
    queue
        .load
        .change(Change::delete(path(JOBS).tree(), Leftover::DeadLetter));
    queue.load.advance(10 * SECOND);
    queue.load.apply(written("name = 'u'", &[("told", "mailbox = {}")]));
    assert!(queue.notices().len() < 20_000);
    queue.load.advance(10 * SECOND);
    assert_eq!(queue.notices().len(), 20_000);
}
