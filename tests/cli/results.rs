//! Tests following and cancelling messages by their ids, and purging them by their last error.

use pando_protocol::role::Role;
use pando_tests::cluster::{Cluster, SOON};
use pando_tests::programs;
use pando_tests::wait::wait_until_blocking;
use serde_json::{Value, json};

use super::{Ran, one_node, pando, spec_file};

/// It echoes its message, unless that is one of these words. The last line of its output is its error.
const HANDLER: &str = r#"
read -r word code
case $word in
  key) echo "Traceback" >&2; echo "KeyError: <price>" >&2; exit $code;;
  net) echo "KeyError: cache" >&2; echo "ConnectionError: refused" >&2; exit $code;;
  hang) echo > began; exec sleep 999;;
esac
printf %s "$word"
"#;

/// Starts `/r/kept`, which keeps its results, and `/r/plain`, which does not.
pub fn start_workers(cluster: &Cluster) {
    let program = programs::folder().join("pando");
    let folder = cluster.folder();
    let worker = |id: &str, keys: &str| {
        format!(
            "[[children]]\nid = '{id}'\ncommand = [{program:?}, 'work', '--', 'sh', 'handler']\ncwd = {folder:?}\n\
             mailbox = {{ retry_delay = '1h', handling_timeout = '1h'{keys} }}\n"
        )
    };
    let workers = worker("kept", ", keep_results = '1h'") + &worker("plain", "");
    spec_file(cluster, "handler", HANDLER);
    spec_file(
        cluster,
        "r.toml",
        &format!("name = 'r'\nupdate.healthy_for = '100ms'\n{workers}"),
    );
    let apply = || pando(cluster, "apply r.toml --wait");
    wait_until_blocking("the workers", SOON, apply, |ran| ran.code == Some(0));
}

/// Sends a message to `/r/kept` that fails, and waits for that.
pub fn fail(cluster: &Cluster, id: &str, payload: &str) {
    cluster.done(&["send", "r/kept", payload, "--id", id]);
    wait_until_blocking(
        "the error",
        SOON,
        || status(cluster, id),
        |status| status["last_error"].is_string(),
    );
}

fn status(cluster: &Cluster, id: &str) -> Value {
    pando(cluster, &format!("message status r/kept {id} --output json")).json()
}

#[tokio::test]
async fn each_command_tries_an_unknown_id_without_its_queue() {
    let cluster = one_node().await;
    start_workers(&cluster);
    let run = |line: &str| pando(&cluster, line);
    let said = |line: &str, part: &str| {
        let ran = run(line);
        assert!(
            ran.code == Some(0) && ran.stdout.contains(part),
            "{line}: {}{}",
            ran.stdout,
            ran.stderr
        );
    };
    run("send r/kept hello --id done").with_code(0);
    said("message result r/kept default:done --wait", "hello");
    assert_eq!(status(&cluster, "default:done")["id"], "done");
    fail(&cluster, "waits", "key 75");
    fail(&cluster, "dead", "key 65");
    run("mailbox pause r/kept").with_code(0);
    said("mailbox show-message r/kept default:waits", "message waits of");
    said("mailbox retry r/kept --id default:waits", "1 message");
    said("mailbox purge r/kept --id default:waits --yes", "1 waiting message");
    said("dead-letters show r/kept default:dead", "KeyError");
    said("dead-letters ls r/kept --id default:dead", "KeyError");
    said("dead-letters purge r/kept --id default:dead --dry-run", "1 dead letter");
    said("dead-letters redrive r/kept --id default:dead", "1 dead letter");
    said("message cancel r/kept default:dead", "is cancelled");

    // The whole id wins.
    for id in ["later", "default:later"] {
        run(&format!("send r/kept x --id {id} --delay 1h")).with_code(0);
    }
    for _ in 0..2 {
        said("message cancel r/kept default:later", "message default:later of");
    }
    assert_eq!(status(&cluster, "later")["state"], "scheduled");
    said("schedule cancel r/kept --id other:later", "1 scheduled message");

    // The rest of an id never stands for the number of a message.
    let sent = run("send r/kept x").with_code(0).stdout.clone();
    let number = sent.split(' ').find_map(|word| word.strip_prefix('#')).unwrap();
    for id in [
        format!("order:{number}"),
        format!("order:#{number}"),
        "default:typo".into(),
    ] {
        let refused = run(&format!("message cancel r/kept {id}"));
        assert!(
            refused.code == Some(4) && refused.stderr.contains(&id),
            "{}",
            refused.stderr
        );
        run(&format!("mailbox purge r/kept --id {id} --yes")).with_code(4);
    }
    assert_eq!(status(&cluster, &format!("#{number}"))["state"], "waiting");
}

#[tokio::test]
async fn the_exit_code_of_a_result_tells_the_states_apart() {
    let cluster = one_node().await;
    start_workers(&cluster);
    let run = |line: &str| pando(&cluster, line);
    run("send r/kept hello --id done").with_code(0);
    assert_eq!(run("message result r/kept done --wait").with_code(0).stdout, "hello");
    run("send r/kept hello --id scheduled --delay 1h").with_code(0);
    run("send r/kept hello --id cancelled --delay 1h").with_code(0);
    run("message cancel r/kept cancelled").with_code(0);
    fail(&cluster, "waiting", "key 75");
    fail(&cluster, "dead", "key 65");
    run("send r/kept hang --id running").with_code(0);
    wait_until_blocking(
        "the handler",
        SOON,
        || cluster.folder().join("began").exists(),
        |began| *began,
    );

    for (state, attempts, of_status, of_result, of_cancel) in [
        ("scheduled", 0, 0, 5, 0),
        ("waiting", 1, 0, 5, 0),
        ("running", 1, 0, 5, 0),
        ("done", 1, 0, 0, 4),
        ("dead", 1, 0, 6, 4),
        ("cancelled", 0, 0, 6, 0),
        ("unknown", 0, 4, 4, 4),
    ] {
        let found = run(&format!("message status r/kept {state} -o json"))
            .with_code(of_status)
            .json();
        assert_eq!(found["state"], state);
        assert_eq!(found["attempts"], attempts, "{state}");
        run(&format!("message result r/kept {state}")).with_code(of_result);
        let cancel = run(&format!("message cancel r/kept {state} -o json")).with_code(of_cancel);
        assert_eq!(
            cancel.json(),
            json!({ "id": state, "cancelled": of_cancel == 0, "was": state })
        );
    }
    // The only worker can answer this only if the hanging handler was ended.
    run("ask r/kept next").with_code(0);
    assert_eq!(status(&cluster, "running")["state"], "cancelled");

    run("send r/plain hello --id a").with_code(0);
    let lost = run("message result r/plain a --wait").with_code(6);
    assert!(lost.stderr.contains("keep_results"), "{lost:?}");
}

#[tokio::test]
async fn the_status_shows_the_payload_and_the_attempts_in_every_state_and_the_old_commands_agree() {
    let cluster = one_node().await;
    start_workers(&cluster);
    let run = |line: &str| pando(&cluster, line);
    run("send r/kept hello --id done").with_code(0);
    run("message result r/kept done --wait").with_code(0);
    for id in ["scheduled", "by-message", "by-schedule"] {
        run(&format!("send r/kept later --id {id} --delay 1h --expires 1h")).with_code(0);
    }
    run("message cancel r/kept by-message").with_code(0);
    run("schedule cancel r/kept --id by-schedule").with_code(0);
    fail(&cluster, "retrying", "key 75");
    fail(&cluster, "dead", "key 65");
    run("mailbox pause r/kept").with_code(0);
    run("send r/kept soon --id waiting").with_code(0);

    let (retrying, evidence) = ("waiting for a retry (delayed)", "│ KeyError: <price>");
    for (id, state, parts, code_of_old) in [
        ("scheduled", "scheduled", ["│ later", "  due: ", "  expiry: "], 0),
        ("waiting", "waiting", ["│ soon", "sent ", "0 attempts\n"], 0),
        ("retrying", retrying, ["│ key 75", "1 attempt, 1 charged", evidence], 0),
        ("done", "done", ["payload, 5 bytes", "reply, 5 bytes", "│ hello"], 4),
        ("dead", "dead", ["│ key 65", "  why: ", evidence], 4),
        ("by-message", "cancelled", ["│ later", "ended ", "0 attempts\n"], 4),
        ("by-schedule", "cancelled", ["│ later", "ended ", "0 attempts\n"], 4),
    ] {
        let mut texts = vec![run(&format!("message status r/kept {id}")).with_code(0).stdout];
        let old = run(&format!("mailbox show-message r/kept {id}")).with_code(code_of_old);
        texts.extend((code_of_old == 0).then_some(old.stdout));
        for text in texts {
            let has_state = text.starts_with(&format!("message {id} of /r/kept: {state}\n"));
            assert!(has_state && parts.iter().all(|part| text.contains(part)), "{text}");
        }
    }

    let old = run("mailbox show-message r/kept retrying -o json").with_code(0).json();
    let new = status(&cluster, "retrying");
    assert_eq!((&old["state"], &new["delayed"]), (&json!("delayed"), &json!(true)));
    assert_eq!((&old["attempts"], &old["charged"]), (&new["failures"], &new["charged"]));
    let refused = run("mailbox show-message r/kept done").with_code(4);
    assert!(
        refused.stderr.contains("`pando message status` shows its result"),
        "{refused:?}"
    );
}

#[tokio::test]
async fn a_producer_and_a_tree_see_only_their_own_messages() {
    let cluster = one_node().await;
    start_workers(&cluster);
    let program = programs::folder().join("pando");
    cluster.issue("till", Role::Producer);
    cluster.issue("eve", Role::Producer);
    let run = |sender: &str, words: &str| {
        let line = match sender {
            "till" | "eve" => format!("{words} --identity {sender}"),
            "admin" => words.into(),
            child => format!("exec r/{child} -- {} {words}", program.display()),
        };
        pando(&cluster, &line)
    };
    for (sender, same, others) in [
        ("till", "till", ["eve", "plain"]),
        ("kept", "plain", ["till", "eve"]),
        ("admin", "admin", ["till", "plain"]),
    ] {
        run(sender, &format!("send r/kept hello --id {sender} --delay 1h")).with_code(0);
        for other in others {
            let status = run(other, &format!("message status r/kept {sender} -o json"));
            assert_eq!(status.with_code(4).json()["state"], "unknown");
            run(other, &format!("message cancel r/kept {sender}")).with_code(4);
        }
        assert_eq!(status(&cluster, sender)["state"], "scheduled");
        run(same, &format!("message cancel r/kept {sender}")).with_code(0);
        run(same, &format!("message result r/kept {sender}")).with_code(6);
    }
}

#[tokio::test]
async fn a_purge_counts_the_last_errors_and_can_select_by_them() {
    let cluster = one_node().await;
    start_workers(&cluster);
    for (command, code, further) in [("mailbox", 75, "--error Error"), ("dead-letters", 65, "--since 1h")] {
        fail(&cluster, "a", &format!("key {code}"));
        fail(&cluster, "b", &format!("net {code}"));
        fail(&cluster, "c", &format!("net {code}"));
        let purge = |flags: &str| pando(&cluster, format!("{command} purge r/kept {flags}").trim());
        for flags in ["", "--error KeyError", "--id a --id b --id c", further] {
            let asked = purge(flags).with_code(2).stderr;
            let counts = "by last error:\n  │ 2  ConnectionError: refused\n  │ 1  KeyError: <price>\n";
            assert!(asked.ends_with(counts), "{command} {flags}: {asked}");
        }
        let listed = pando(&cluster, &format!("{command} ls r/kept --last-error KeyError -o json"));
        assert_eq!(listed.with_code(0).json().as_array().unwrap().len(), 1);
        let one = purge("--last-error KeyError --yes").with_code(0);
        assert!(one.stdout.starts_with("1 "), "{one:?}");
        assert_eq!(one.stderr, "pando: by last error:\n  │ 1  KeyError: <price>\n");
        let rest = purge("--yes").with_code(0);
        assert_eq!(rest.stderr, "pando: by last error:\n  │ 2  ConnectionError: refused\n");
    }
}

#[tokio::test]
async fn an_ask_that_times_out_prints_the_last_error_of_its_message_if_that_has_one() {
    let cluster = one_node().await;
    start_workers(&cluster);
    let timed_out = |id: &str, text: &str| {
        let ask = || Ran::of(&cluster.cli(&["ask", "r/kept", "net 75", "--id", id, "--timeout", "1s"]));
        let ran = wait_until_blocking(text, SOON, ask, |ran| ran.stderr.contains(text));
        ran.with_code(5).stderr
    };
    timed_out("failed", "ConnectionError: refused");
    pando(&cluster, "mailbox pause r/kept").with_code(0);
    let untried = timed_out("untried", "no attempt has ended yet");
    assert!(!untried.contains("ConnectionError"), "{untried}");
}
