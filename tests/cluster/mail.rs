//! Tests mailboxes with real workers. Each message ends as done or as a dead letter, and the counts are exact.

use std::path::Path as FilePath;
use std::process::{Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use pando_protocol::ids::Path;
use pando_protocol::mail::{DeathKind, Letters, MailboxRow, NewMessage};
use pando_protocol::message::{Change, Found, Query};
use pando_tests::cluster::{Cluster, SOON, path, repository, said, send as send_signal};
use pando_tests::needs;
use pando_tests::wait::wait_until;
use rustix::process::Signal;

/// What a mailbox comes to.
#[derive(Debug, PartialEq, Eq)]
struct Ledger {
    enqueued: u64,
    done: u64,
    dead: u64,
    charged: u64,
}

#[tokio::test(flavor = "multi_thread")]
async fn every_message_ends_done_or_dead_with_exact_charges_although_workers_are_killed() {
    if !needs::programs(&["python3"]) {
        return;
    }
    let cluster = Cluster::start().await;
    let python = repository().join("examples/workers/worker.py");
    cluster
        .apply(&format!(
            r#"
name = "t"
[[children]]
id = "rust"
command = ["mail-worker"]
count = 3
mailbox = {{ max_attempts = 3 }}
[[children]]
id = "python"
command = ["python3", {python:?}]
count = 2
mailbox = {{ max_attempts = 3 }}
"#
        ))
        .await;
    cluster.whole("/t").await;
    for (mailbox, poison) in [("/t/rust", "abort"), ("/t/python", "kill")] {
        let payload = |number: u32| match number {
            20 | 90 | 91 | 170 => format!("{poison} {number}"),
            50 | 51 | 120 => format!("fail {number}"),
            100 => format!("reject {number}"),
            _ => format!("order {number}"),
        };
        send(&cluster, mailbox, (0..200).map(payload)).await;
    }
    for mailbox in ["/t/rust", "/t/python"] {
        let settled = settled(&cluster, mailbox).await;
        // Four that kill and three that fail, three times each; what is rejected is not charged.
        assert_eq!(
            settled,
            Ledger {
                enqueued: 200,
                done: 192,
                dead: 8,
                charged: 21
            },
            "{mailbox}"
        );
        let (of, letters) = (path(mailbox), Letters::default());
        let of = Query::DeadLetters {
            of,
            letters,
            after: 0,
            limit: 100,
            whole: true,
        };
        let Found::DeadLetters { letters, .. } = cluster.ask(of).await else {
            panic!("no dead letters")
        };
        let rejected: Vec<_> = letters
            .iter()
            .filter(|letter| letter.cause == DeathKind::Rejected)
            .collect();
        assert_eq!(rejected.len(), 1, "{rejected:#?}");
        let charged = |letter: &&pando_protocol::mail::DeadLetterRow| {
            letter.attempts.iter().filter(|attempt| attempt.charged).count()
        };
        assert!(
            letters
                .iter()
                .filter(|letter| letter.cause == DeathKind::Attempts)
                .all(|letter| charged(&letter) == 3)
        );
        for worker in row(&cluster, mailbox).await.workers {
            assert!(!worker.sick && worker.in_flight == 0, "{worker:#?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_for_each_message_is_a_worker_too() {
    let cluster = Cluster::start().await;
    let script = repository().join("examples/workers/handle.sh");
    cluster
        .apply(&format!(
            r#"
name = "t"
[[children]]
id = "shell"
command = ["pando", "work", "--concurrency", "2", "--", {script:?}]
mailbox = {{ max_attempts = 2 }}
"#
        ))
        .await;
    cluster.whole("/t").await;
    let payload = |number: u32| match number {
        3 => "reject\n".to_owned(),
        7 => "fail\n".to_owned(),
        _ => format!("order {number}\n"),
    };
    send(&cluster, "/t/shell", (0..20).map(payload)).await;
    assert_eq!(
        settled(&cluster, "/t/shell").await,
        Ledger {
            enqueued: 20,
            done: 18,
            dead: 2,
            charged: 2
        }
    );
}

/// Holds each message for ever at its first attempt, and answers the next one.
const ANSWERS_THE_SECOND: &str = r#"
import json, os, socket
words = socket.socket(socket.AF_UNIX)
words.connect(os.environ["PANDO_SOCKET"])
words = words.makefile("rw")
def say(**word):
    words.write(json.dumps(word) + "\n")
    words.flush()
say(type="ready")
for line in words:
    message = json.loads(line)
    if message["type"] == "stop":
        break
    if message["attempt"] > 1:
        say(type="done", id=message["id"], reply="attempt %d of %s" % (message["attempt"], message["payload"]))
"#;

#[tokio::test(flavor = "multi_thread")]
async fn an_ask_whose_worker_dies_waits_for_the_next_attempt_or_fails_fast_on_request() {
    if !needs::programs(&["python3"]) {
        return;
    }
    let cluster = Cluster::start().await;
    let script = cluster.folder().join("worker.py");
    std::fs::write(&script, ANSWERS_THE_SECOND).expect("a script");
    let spec = format!("name = 't'\n[[children]]\nid = 'a'\ncommand = ['python3', {script:?}]\nmailbox = {{}}\n");
    cluster.apply(&spec).await;
    for (done, more, code) in [(1, [].as_slice(), 0), (2, ["--fail-fast"].as_slice(), 7)] {
        cluster.whole("/t").await;
        let words = [["ask", "/t/a", "who?", "--timeout", "60s"].as_slice(), more].concat();
        let asking = cluster
            .cli_command(&words)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("pando runs");
        let asking = tokio::task::spawn_blocking(|| asking.wait_with_output().expect("its output"));
        let look = async || row(&cluster, "/t/a").await;
        wait_until("the message with its worker", SOON, look, |row| row.in_flight == 1).await;
        send_signal(cluster.row("/t/a").await.pid.expect("it runs"), Signal::KILL);
        let output = asking.await.expect("it ends");
        let (ended, said) = said(&output);
        assert_eq!(ended, Some(code), "{said}");
        let expected = if code == 0 {
            "attempt 2 of who?"
        } else {
            "1 attempt ended"
        };
        assert!(said.contains(expected), "{said}");
        // The message is retried even if its sender does not wait. It pays for the crash.
        assert_eq!(
            settled(&cluster, "/t/a").await,
            Ledger {
                enqueued: done,
                done,
                dead: 0,
                charged: done
            }
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_handling_timeout_applies_to_the_message_that_is_already_running() {
    if !needs::programs(&["python3"]) {
        return;
    }
    let cluster = Cluster::start().await;
    let script = cluster.folder().join("worker.py");
    std::fs::write(&script, ANSWERS_THE_SECOND).expect("a script");
    let spec = |mailbox| {
        format!("name = 't'\n[[children]]\nid = 'a'\ncommand = ['python3', {script:?}]\nmailbox = {{ {mailbox} }}\n")
    };
    cluster.apply(&spec("handling_timeout = '10m'")).await;
    cluster.whole("/t").await;
    let first = cluster.row("/t/a").await.incarnation;
    send(&cluster, "/t/a", ["hello".to_owned()].into_iter()).await;
    let look = async || row(&cluster, "/t/a").await;
    wait_until("the message with its worker", SOON, look, |row| row.in_flight == 1).await;
    cluster.apply(&spec("handling_timeout = '100ms'")).await;
    // The worker is killed for it, and the next one answers.
    assert_eq!(
        settled(&cluster, "/t/a").await,
        Ledger {
            enqueued: 1,
            done: 1,
            dead: 0,
            charged: 1
        }
    );
    assert_ne!(cluster.row("/t/a").await.incarnation, first);
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_are_found_by_their_cause_worker_text_and_age() {
    let cluster = Cluster::start().await;
    let tree =
        "name = 't'\n[[children]]\nid = 'p'\ncommand = ['mail-worker']\ncount = 2\nmailbox = { max_attempts = 1 }\n";
    cluster.apply(tree).await;
    cluster.whole("/t").await;
    // Each worker is alone with what it sets aside.
    for (index, payloads) in [["reject 1", "fail 2", "abort 3"], ["reject 4", "fail 5", "abort 6"]]
        .iter()
        .enumerate()
    {
        let (works, rests) = (format!("/t/p/{index}"), format!("/t/p/{}", 1 - index));
        cluster.done(&["start", &works]);
        cluster.done(&["stop", &rests]);
        let look = async || row(&cluster, "/t/p").await;
        let is_alone = |row: &MailboxRow| {
            row.workers
                .iter()
                .all(|one| one.node.is_some() == (one.path == path(&works)))
        };
        wait_until("one worker alone", SOON, look, is_alone).await;
        send(&cluster, "/t/p", payloads.iter().map(ToString::to_string)).await;
        settled(&cluster, "/t/p").await;
    }
    let found = |filter: &[&str]| {
        let words = [&["dead-letters", "ls", "/t/p", "--output", "json"], filter].concat();
        let output = cluster.cli(&words);
        assert!(output.status.success(), "{filter:?}: {:?}", said(&output));
        serde_json::from_slice::<Vec<serde_json::Value>>(&output.stdout).expect("JSON")
    };
    let payloads = |letters: &[serde_json::Value]| -> Vec<String> {
        letters
            .iter()
            .map(|letter| letter["payload"].as_str().expect("a text").to_owned())
            .collect()
    };
    for (filter, expected) in [
        (
            [].as_slice(),
            ["reject 1", "fail 2", "abort 3", "reject 4", "fail 5", "abort 6"].as_slice(),
        ),
        (&["--cause", "rejected"], &["reject 1", "reject 4"]),
        (&["--cause", "attempts"], &["fail 2", "abort 3", "fail 5", "abort 6"]),
        (&["--cause", "closed"], &[]),
        (&["--worker", "/t/p/0"], &["reject 1", "fail 2", "abort 3"]),
        // The worker logs its failures, so the output of its later crash has this text too.
        (
            &["--text", "does not work out", "--worker", "/t/p/0"],
            &["fail 2", "abort 3"],
        ),
        (&["--last-error", "does not work out"], &["fail 2", "fail 5"]),
        (&["--text", "SIGABRT", "--worker", "/t/p/1"], &["abort 6"]),
        (&["--older-than", "1h"], &[]),
    ] {
        assert_eq!(payloads(&found(filter)), expected, "{filter:?}");
    }
    // Between the ages of the two halves. While nobody looks both grow older, so the age is taken anew each time.
    let died = |letter: &serde_json::Value| letter["died"].as_u64().expect("a time");
    let letters = found(&[]);
    let between = u64::midpoint(died(&letters[2]), died(&letters[3]));
    let older = async || {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .expect("a time after 1970")
            .as_millis();
        payloads(&found(&["--older-than", &format!("{}ms", now - u128::from(between))]))
    };
    wait_until("the older half", SOON, older, |found| {
        *found == ["reject 1", "fail 2", "abort 3"]
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes much processor time; `.ci/long` runs it"]
async fn the_example_of_three_policies_runs_and_shows_what_the_manual_says() {
    let cluster = Cluster::start().await;
    let example = repository().join("examples/poison");
    let tree = std::fs::read_to_string(example.join("poison.toml")).expect("the example");
    cluster.apply(&tree).await;
    let pando = cluster.cli_command(&[]);
    let programs = FilePath::new(pando.get_program()).parent().expect("a folder");
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").expect("a PATH"));
    let mut script = Command::new(example.join("run.sh"));
    script
        .envs(pando.get_envs().filter_map(|(name, value)| Some((name, value?))))
        .env("PATH", path);
    let output = tokio::task::spawn_blocking(move || script.output().expect("it runs"))
        .await
        .expect("it ends");
    let (code, said) = said(&output);
    assert_eq!(code, Some(0), "{said}");
    assert!(
        said.contains("/poison/thrice") && said.contains("max_crashes allows no more"),
        "{said}"
    );
    for (pool, dead, charged) in [("once", 3, 3), ("thrice", 3, 9)] {
        let expected = Ledger {
            enqueued: 100,
            done: 97,
            dead,
            charged,
        };
        assert_eq!(settled(&cluster, &format!("/poison/{pool}")).await, expected, "{pool}");
    }
    let endless = row(&cluster, "/poison/endless").await;
    assert_eq!(
        (endless.done, endless.dead, endless.waiting + endless.in_flight),
        (97, 0, 3),
        "{endless:#?}"
    );
}

async fn send(cluster: &Cluster, to: &str, payloads: impl Iterator<Item = String>) {
    let messages = payloads.map(|payload| NewMessage::of(payload.as_str())).collect();
    let change = Change::Send {
        to: path(to),
        messages,
        asks: None,
    };
    let reply = cluster.client().change(change, SOON).await;
    assert!(reply.is_ok(), "{reply:?}");
}

async fn row(cluster: &Cluster, mailbox: &str) -> MailboxRow {
    let at: Path = path(mailbox);
    match cluster.ask(Query::Mailboxes(Some(at.clone()))).await {
        Found::Mailboxes(rows) => rows.into_iter().find(|row| row.path == at).expect("the mailbox"),
        other => panic!("{other:?}"),
    }
}

/// What a mailbox has come to once nothing waits or is in flight.
async fn settled(cluster: &Cluster, mailbox: &str) -> Ledger {
    let look = async || row(cluster, mailbox).await;
    let is_settled = |row: &MailboxRow| row.waiting == 0 && row.in_flight == 0;
    let row = wait_until(&format!("{mailbox} to be settled"), SOON, look, is_settled).await;
    Ledger {
        enqueued: row.enqueued,
        done: row.done,
        dead: row.dead,
        charged: row.charged,
    }
}
