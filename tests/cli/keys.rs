//! Tests keys, state and expiries on the command line, in the status and in the metrics.

use pando_supervision::RULES;
use pando_tests::cluster::{Cluster, Options, SOON};
use pando_tests::wait::{wait_until, wait_until_blocking};
use serde_json::{Value, json};

use super::{Ran, pando, spec_file};

/// Appends each payload to the state of its key, and replies with the new state. Four payloads do something else.
const ACTOR: &str = r#"
import json, os, socket

node = socket.socket(socket.AF_UNIX)
node.connect(os.environ["PANDO_SOCKET"])

def say(**line):
    node.sendall(json.dumps(line).encode() + b"\n")

say(type="ready", starts=True, prefetch=1, concurrency=1)
for line in node.makefile("rb"):
    message = json.loads(line)
    if message["type"] in ("stop", "error"):
        break
    id, payload = message["id"], message["payload"]
    say(type="started", id=id)
    if payload == "reject":
        say(type="failed", id=id, error="it is refused", retry=False)
    elif payload == "binary":
        say(type="done", id=id, state_base64="//8=")
    elif payload == "refresh":
        say(type="done", id=id, send=[{"to": "/k/idle", "payload": "x", "key": "page", "unique": True}] * 2)
    elif payload == "flood":
        say(type="done", id=id, send=[{"to": "/k/idle", "payload": "x"}] * 3)
    else:
        state = message.get("state", "") + payload
        say(type="done", id=id, state=state, reply=state)
"#;

/// Starts `/k/actor`, and `/k/idle`, which has room for one message and takes none.
pub fn start_actors(cluster: &Cluster) {
    spec_file(cluster, "actor.py", ACTOR);
    let script = cluster.folder().join("actor.py");
    let spec = format!(
        "name = 'k'\nupdate.healthy_for = '100ms'\n\
         [[children]]\nid = 'actor'\ncommand = ['python3', {script:?}]\nmailbox = {{ hold_failed_keys = true }}\n\
         [[children]]\nid = 'idle'\ncommand = ['sleep', 'infinity']\nready = {{ exec = ['true'] }}\nmailbox = {{ max_messages = 1 }}\n"
    );
    spec_file(cluster, "k.toml", &spec);
    pando(cluster, "apply k.toml --wait").with_code(0);
}

async fn actors() -> Cluster {
    let cluster = Cluster::with(Options {
        voters: 1,
        http: true,
        ..Options::default()
    })
    .await;
    wait_until(
        "the rules with keys",
        SOON,
        async || cluster.status().await.rules,
        |rules| *rules == Some(RULES),
    )
    .await;
    start_actors(&cluster);
    cluster
}

#[track_caller]
fn printed(cluster: &Cluster, command: &str) -> Value {
    pando(cluster, &format!("{command} --output json")).with_code(0).json()
}

fn until_printed(cluster: &Cluster, command: &str, text: &str) -> Ran {
    wait_until_blocking(text, SOON, || pando(cluster, command), |ran| ran.stdout.contains(text))
}

async fn until_metric(cluster: &Cluster, name: &str, value: f64) {
    let series = format!("pando_mailbox_{name}{{mailbox=\"/k/actor\"}}");
    let look = async || {
        cluster
            .get("n1", "/metrics")
            .await
            .ok()
            .and_then(|metrics| metrics.sample(&series))
    };
    wait_until(&series, SOON, look, |sample| *sample == Some(value)).await;
}

#[tokio::test]
async fn a_unique_message_is_dropped_and_its_sender_learns_the_earlier_id() {
    let cluster = actors().await;
    let send = "send k/idle 7 --key page --unique";
    let first = printed(&cluster, &format!("{send} --id first"));
    assert_eq!((&first["accepted"], first.get("dropped")), (&json!(1), None));
    let told = pando(&cluster, &format!("{send} --id second")).with_code(0).stdout;
    assert!(told.contains("dropped, because the unique message first "), "{told}");
    let third = printed(&cluster, send);
    assert_eq!([&third["id"], &third["dropped"][0]["earlier_id"]], ["first", "first"]);
    assert_eq!([&third["accepted"], &third["known"]], [0, 0]);

    spec_file(&cluster, "lines", "a\nb\nc\n");
    let lines = "send k/idle --lines lines --skip 1 --key page --unique";
    assert_eq!(printed(&cluster, lines)["dropped"][1]["index"], 2);
    assert!(pando(&cluster, lines).with_code(0).stdout.contains("2 more dropped"));
    for wrong in ["--delay 1s", "--at 2030-01-01T00:00", "--expires 1s"] {
        pando(&cluster, &format!("{send} {wrong}")).with_code(2);
    }
    assert!(
        pando(&cluster, "send k/idle 7 --unique")
            .with_code(2)
            .stderr
            .contains("--key")
    );
    pando(&cluster, "ask k/actor 7 --key page --unique").with_code(2);

    // The follow-ups have another sender, so one of the two is accepted.
    pando(&cluster, "ask k/actor refresh").with_code(0);
    let waiting = printed(&cluster, "mailbox ls k/idle --messages");
    assert_eq!(waiting.as_array().map(Vec::len), Some(2), "{waiting}");
}

#[tokio::test]
async fn state_is_listed_shown_and_deleted() {
    let cluster = actors().await;
    spec_file(&cluster, "lines", "a\nb\nc\n");
    pando(&cluster, "send k/actor --lines lines --key alice").with_code(0);
    assert_eq!(pando(&cluster, "ask k/actor d --key alice").with_code(0).stdout, "abcd");
    pando(&cluster, "ask k/actor binary --key bob").with_code(0);

    assert_eq!(pando(&cluster, "state show k/actor alice").with_code(0).stdout, "abcd");
    assert_eq!(cluster.cli(&["state", "show", "k/actor", "bob"]).stdout, [0xff, 0xff]);
    let all = printed(&cluster, "state ls k/actor");
    assert_eq!([&all[0]["state"], &all[1]["state_base64"]], ["abcd", "//8="]);
    assert_eq!(printed(&cluster, "state ls k/actor --limit 1"), json!([all[0]]));
    assert!(pando(&cluster, "state ls k/actor").stdout.contains("2 keys with state"));
    until_metric(&cluster, "keys_with_state", 2.0).await;

    assert!(
        pando(&cluster, "state delete k/actor --all")
            .with_code(2)
            .stderr
            .contains("the state of 2 keys")
    );
    pando(&cluster, "state delete k/actor alice typo --yes").with_code(4);
    assert!(
        pando(&cluster, "state delete k/actor alice --yes")
            .with_code(0)
            .stdout
            .contains("1 key of")
    );
    assert!(
        pando(&cluster, "state show k/actor alice")
            .with_code(4)
            .stderr
            .contains("has no state")
    );
    assert!(
        pando(&cluster, "state delete k/actor --all --yes")
            .with_code(0)
            .stdout
            .contains("1 key of")
    );
    until_metric(&cluster, "state_bytes", 0.0).await;
    for wrong in ["--key=", "--key=a\tb", "--expires 0s"] {
        pando(&cluster, &format!("send k/actor lost {wrong}")).with_code(2);
    }
}

#[tokio::test]
async fn messages_and_dead_letters_show_their_key_state_and_expiry() {
    let cluster = actors().await;
    pando(&cluster, "ask k/actor before --key alice").with_code(0);
    pando(&cluster, "ask k/actor reject --key alice --id bad --header to=ada").with_code(6);
    let letter = printed(&cluster, "dead-letters show k/actor bad");
    assert_eq!([&letter["key"], &letter["state"]], ["alice", "before"]);
    assert_eq!(letter["headers"], json!({ "to": "ada" }));

    pando(&cluster, "send k/actor next --key alice --id next --expires 1h").with_code(0);
    pando(&cluster, "send k/actor later --key alice --delay 1h").with_code(0);
    let next = printed(&cluster, "mailbox show-message k/actor next");
    assert!(
        next["expires"].is_u64() && next["key"] == "alice" && next["headers"] == json!({}),
        "{next}"
    );
    assert_eq!(printed(&cluster, "schedule ls")["messages"][0]["key"], "alice");
    for (command, shown) in [
        (
            "dead-letters show k/actor bad",
            "state that it met, 6 bytes\n  │ before\n",
        ),
        ("dead-letters ls k/actor", "alice"),
        ("mailbox show-message k/actor next", "  key: alice\n  expiry: "),
        ("mailbox ls k/actor --messages", "alice"),
        ("schedule ls", "alice"),
        ("state ls k/actor", "bad"),
        ("status", "dead letters block 1 key of /k/actor"),
    ] {
        let text = pando(&cluster, command).with_code(0).stdout;
        assert!(text.contains(shown) && !text.contains("pando="), "{command}: {text}");
    }
    until_metric(&cluster, "held_keys", 1.0).await;

    pando(&cluster, "send k/idle late --id late --expires 1ms").with_code(0);
    until_printed(&cluster, "dead-letters ls k/idle --cause expired", "late");
    let late = pando(&cluster, "dead-letters show k/idle late --output json")
        .with_code(0)
        .stdout;
    assert!(late.contains("\"expires\": 1"), "{late}");
}

#[tokio::test]
async fn the_status_names_a_paused_mailbox_and_its_overfull_target() {
    let cluster = actors().await;
    pando(&cluster, "ask k/actor flood").with_code(0);
    pando(&cluster, "send k/actor next --key alice").with_code(0);
    until_printed(
        &cluster,
        "status",
        "/k/actor is paused, because its results have overfilled /k/idle",
    );
    until_metric(&cluster, "paused_for_room", 1.0).await;
    pando(&cluster, "mailbox purge k/idle --yes").with_code(0);
    until_printed(&cluster, "state show k/actor alice", "next");
    until_metric(&cluster, "paused_for_room", 0.0).await;
}

#[tokio::test]
async fn state_set_imports_the_output_of_state_ls_and_state_outlives_its_tree_until_a_purge() {
    let cluster = actors().await;
    pando(&cluster, "ask k/actor a --key alice --id order-1").with_code(0);
    assert!(
        pando(&cluster, "ask k/actor b --key bob --id order-1")
            .with_code(4)
            .stderr
            .contains("another key")
    );
    pando(&cluster, "ask k/actor binary --key bob").with_code(0);
    let export = printed(&cluster, "state ls k/actor");
    spec_file(&cluster, "states.json", &export.to_string());
    pando(&cluster, "state set k/idle states.json").with_code(0);
    assert_eq!(printed(&cluster, "state ls k/idle"), export);

    pando(&cluster, "ask k/actor b --key alice").with_code(0);
    assert!(
        pando(&cluster, "state set k/actor states.json")
            .with_code(2)
            .stderr
            .contains("--yes")
    );
    pando(&cluster, "state set k/actor states.json --yes").with_code(0);
    assert_eq!(pando(&cluster, "ask k/actor c --key alice").stdout, "ac");

    pando(&cluster, "delete k --dead-letter --wait").with_code(0);
    until_printed(&cluster, "mailbox ls", "only the state of keys is left");
    pando(&cluster, "delete k --purge --wait").with_code(0);
    assert_eq!(printed(&cluster, "mailbox ls"), json!([]));
}
