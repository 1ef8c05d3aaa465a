//! Tests keys and state in the API and on the dashboard.

use pando_tests::cluster::Cluster;
use serde_json::json;

use super::routes::printed;
use super::{Curl, one_voter, start};
use crate::keys::start_actors;
use crate::{pando, spec_file};

/// Calls each route about keys.
pub fn routes(cluster: &Cluster, curl: &Curl) {
    start_actors(cluster);
    curl.send("POST /v1/messages/k/actor?key=a%26b&expires=1h", "1").ok();
    curl.send("POST /v1/lines/k/actor?key=a%26b", "2\n3").ok();
    curl.send(
        "POST /v1/batches/k/actor?key=a%26b",
        r#"[{"payload": "4"}, {"payload": "x", "key": "c", "expires": "1h"}]"#,
    )
    .ok();
    for (key, reply) in [("a%26b", "1234!"), ("c", "x!"), ("d", "!")] {
        assert_eq!(
            curl.send(&format!("POST /v1/ask/k/actor?key={key}"), "!").ok()["reply"],
            reply
        );
    }
    curl.send("POST /v1/messages/k/actor?expires=soon", "lost")
        .problem("bad-request");
    for wrong in [
        json!({ "payload": "lost", "key": "" }),
        json!({ "payload": "lost", "headers": { "pando=key": "c" } }),
    ] {
        curl.send("POST /v1/batches/k/actor", json!([wrong]).to_string())
            .problem("bad-message");
    }

    let pages = curl.pages("/v1/states/k/actor?limit=1");
    assert_eq!(
        (pages.len(), json!(pages.concat())),
        (3, printed(cluster, "state ls k/actor"))
    );
    assert_eq!(
        curl.ok("GET /v1/state/k/actor?key=c"),
        printed(cluster, "state show k/actor c")
    );
    curl.send("POST /v1/ask/k/actor?key=d", "reject").problem("no-reply");
    let letters = curl.ok("GET /v1/dead-letters/k/actor");
    assert_eq!([&letters[0]["key"], &letters[0]["state"]], ["d", "!"]);
    assert_eq!(letters[0]["headers"], json!({}));

    assert_eq!(curl.ok("DELETE /v1/state/k/actor?key=c")["count"], 1);
    for method in ["GET", "DELETE"] {
        curl.call(&format!("{method} /v1/state/k/actor?key=c"))
            .problem("not-found");
    }
    curl.call("DELETE /v1/states/k/actor").problem("bad-request");
    assert_eq!(curl.ok("DELETE /v1/states/k/actor?all=true")["count"], 2);
}

#[tokio::test]
async fn each_route_that_sends_takes_the_flag_unique_and_names_the_earlier_id() {
    let Some((cluster, curl)) = start(one_voter()).await else {
        return;
    };
    start_actors(&cluster);
    let first = curl.send("POST /v1/messages/k/idle?key=a&unique=true", "1").ok();
    let id = &first["id"];
    let second = curl.send("POST /v1/messages/k/idle?key=a&unique=true", "2").ok();
    assert_eq!([&second["id"], &second["dropped"][0]["earlier_id"]], [id, id]);
    assert_eq!([&first["accepted"], &second["accepted"], &second["known"]], [1, 0, 0]);
    let lines = curl.send("POST /v1/lines/k/idle?key=a&unique=true", "3\n4").ok();
    assert_eq!(lines["dropped"][1]["index"], 1);
    let batch = |query: &str, unique: bool| {
        let body = json!([{ "payload": "5", "key": "a", "unique": unique }]);
        curl.send(&format!("POST /v1/batches/k/idle{query}"), body.to_string())
    };
    assert_eq!(&batch("", true).ok()["dropped"][0]["earlier_id"], id);
    batch("?unique=true", false).problem("mailbox-full");
    for wrong in ["", "&key=a&delay=1s", "&key=a&expires=1s"] {
        curl.send(&format!("POST /v1/messages/k/idle?unique=true{wrong}"), "6")
            .problem("bad-message");
    }
    curl.send("POST /v1/ask/k/actor?key=a&unique=true", "7")
        .problem("bad-request");
}

#[tokio::test]
async fn the_dashboard_shows_state_as_text_and_deletes_it() {
    let Some((cluster, curl)) = start(one_voter()).await else {
        return;
    };
    start_actors(&cluster);
    curl.send("POST /v1/ask/k/actor?key=%3Ci%3E", "<b>").ok();
    curl.send("POST /v1/ask/k/actor?key=%3Ci%3E", "reject")
        .problem("no-reply");
    let cookie = format!("pando-token-test={}", curl.flags[1]);
    let browser = curl.with(&["--cookie", &cookie, "-H", "Sec-Fetch-Site: same-origin"]);
    let subject = "path=/k/actor&key=%3Ci%3E";
    for page in ["mailbox", "keys", "key"]
        .map(|page| format!("{page}?{subject}"))
        .into_iter()
        .chain([format!("message?{subject}&number=2")])
    {
        let text = browser.call(&format!("GET /ui/{page}")).text;
        assert!(
            text.contains("&lt;i&gt;") && text.contains("&lt;b&gt;") && !text.contains("pando=key"),
            "{page}: {text}"
        );
    }
    assert!(browser.call("GET /ui/").text.contains("has 1 blocked key"));
    let question = browser.call(&format!("GET /ui/action?do=delete-state&{subject}")).text;
    assert!(question.contains(r#"name="key" value="&lt;i&gt;""#), "{question}");
    assert_eq!(
        browser
            .send(
                "POST /ui/action",
                format!("do=delete-state&{subject}&affected=1&until=0")
            )
            .status,
        303
    );
    assert!(
        browser
            .call(&format!("GET /ui/key?{subject}"))
            .text
            .contains("This key has no state.")
    );
}

#[tokio::test]
async fn a_known_id_with_another_payload_is_refused() {
    let Some((cluster, curl)) = start(one_voter()).await else {
        return;
    };
    spec_file(&cluster, "first", "a\nb\n");
    spec_file(&cluster, "second", "c\nd\ne\n");
    for _ in 0..2 {
        pando(&cluster, "send t/w --lines first --id n-{}").with_code(0);
    }
    let refused = pando(&cluster, "send t/w --lines second --id n-{}").with_code(4).stderr;
    assert!(
        refused.contains("line 1 is refused") && refused.contains("another payload"),
        "{refused}"
    );
    pando(&cluster, "ask t/w ada --id order-17").with_code(0);
    pando(&cluster, "send t/w bob --id order-17").with_code(4);
    curl.send("POST /v1/batches/t/w", r#"[{"id": "order-17", "payload": "bob"}]"#)
        .problem("bad-message");
    assert_eq!(printed(&cluster, "mailbox ls t/w")[0]["enqueued"], 3);
}

#[tokio::test]
async fn a_redrive_refuses_a_letter_that_a_later_message_of_its_key_has_passed() {
    let Some((cluster, curl)) = start(one_voter()).await else {
        return;
    };
    for key in ["alice", "bob", "carol"] {
        pando(&cluster, &format!("ask t/w reject --key {key} --id {key}")).with_code(6);
    }
    for key in ["alice", "bob"] {
        pando(&cluster, &format!("ask t/w later --key {key}")).with_code(0);
    }
    pando(&cluster, "mailbox pause t/w").with_code(0);
    assert_eq!(printed(&cluster, "dead-letters show t/w alice")["out_of_order"], true);
    let preview = pando(&cluster, "dead-letters redrive t/w --dry-run").with_code(1);
    assert!(
        preview.stdout.contains("1 dead letter would be redriven"),
        "{preview:#?}"
    );
    let counts = |line: &str| {
        let answer = curl.call(line);
        answer.problem("conflict");
        serde_json::from_str::<serde_json::Value>(&answer.text).unwrap()["redrive"].clone()
    };
    assert_eq!(
        counts("POST /v1/redrive/t/w?dry_run=true"),
        json!({ "count": 1, "refused": 2, "next": null })
    );

    let partly = pando(&cluster, "dead-letters redrive t/w").with_code(1);
    assert_eq!(partly.stdout, "1 dead letter of /t/w waits for a worker again\n");
    assert!(
        partly.stderr.contains("2 dead letters") && partly.stderr.contains("--out-of-order"),
        "{partly:#?}"
    );
    assert_eq!(
        counts("POST /v1/redrive/t/w"),
        json!({ "count": 0, "refused": 2, "next": null })
    );
    pando(&cluster, "dead-letters redrive t/w --id alice --out-of-order").with_code(0);
    assert_eq!(curl.ok("POST /v1/redrive/t/w?out_of_order=true")["count"], 1);
}
