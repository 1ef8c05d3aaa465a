//! Tests that the HTTP API ignores no input, and accepts the forms that people and libraries write.

use pando_tests::cluster::SOON;
use pando_tests::wait::wait_until_blocking;
use serde_json::{Value, json};

use super::{Curl, document, one_voter, start};

#[tokio::test]
async fn a_route_without_a_body_refuses_one_with_content() {
    let Some((_cluster, curl)) = start(one_voter()).await else {
        return;
    };
    let before = curl.call("GET /v1/events?after=latest");
    let bodiless =
        document::operations().filter(|(name, one)| one.get("requestBody").is_none() && name.contains(" /v1/"));
    for (name, _) in bodiless {
        let line = name.replace("{path}", "t/w").replace(['{', '}'], "");
        assert!(
            curl.send(&line, r#"{"dry_run":true}"#)
                .problem("bad-request")
                .contains("takes no body"),
            "{name}"
        );
    }
    for curl in [curl.clone(), curl.with(&["-H", "Transfer-Encoding: chunked"])] {
        for body in ["path=/t&days=1".into(), " ".repeat(100) + "days=1"] {
            let advice = curl.send("POST /v1/tokens/ci?role=admin", body).problem("bad-request");
            assert!(advice.contains("(role, path, days) into the query"), "{advice}");
        }
    }
    let events = curl.ok(&before.next().unwrap());
    assert!(
        events.as_array().unwrap().iter().all(|event| event["by"].is_null()),
        "{events}"
    );
    for empty in ["{}", "{ }\n", "null"] {
        curl.send("POST /v1/pause/t/w", empty).ok();
    }
}

#[tokio::test]
async fn urls_may_have_extra_slashes_and_several_spellings_of_true_and_false() {
    let Some((_cluster, curl)) = start(one_voter()).await else {
        return;
    };
    let has_usage = |value| !curl.ok(&format!("GET /v1/tree/t/a?usage={value}"))[0]["live"]["usage"].is_null();
    assert_eq!(
        ["True", "1", "yes", "False", "0"].map(has_usage),
        [true, true, true, false, false]
    );
    curl.call("DELETE /v1/messages/t/w?all=False").problem("bad-request");
    // This client compares only regular URLs with the document.
    let root = Curl {
        base: curl.base.clone() + "/",
        ..curl.with(&["--path-as-is"])
    };
    for url in ["v1/status/", "v1/tree/?limit=1", "v1/specs/t/"] {
        root.ok(&format!("GET {url}"));
    }
    root.ok("GET /v1/status");
    root.call("GET v2/status").problem("no-route");
}

#[tokio::test]
async fn a_token_limited_to_a_path_gets_only_the_rows_that_it_may_see() {
    let Some((mut cluster, _)) = start(one_voter()).await else {
        return;
    };
    for (name, path, lists) in [
        ("child", "/t/a", [json!(["/t/a"]), json!([])]),
        ("pool", "/t/w", [json!(["/t/w", "/t/w/0"]), json!(["/t/w"])]),
        ("early", "/later", [json!([]), json!([])]),
    ] {
        let curl = Curl::with_token(&mut cluster, "n1", &format!("{name} --role viewer --path {path}"));
        let paths = |line| {
            curl.ok(line)
                .as_array()
                .unwrap()
                .iter()
                .map(|row| row["path"].clone())
                .collect::<Value>()
        };
        assert_eq!(["GET /v1/tree", "GET /v1/mailboxes"].map(paths), lists);
        assert_eq!(
            curl.ok("GET /v1/where").as_array().unwrap().len(),
            usize::from(name != "early")
        );
        assert_eq!(
            curl.ok("GET /v1/discovery/children").as_array().unwrap().len(),
            usize::from(name != "early")
        );
    }
    Curl::with_token(&mut cluster, "n1", "till --role producer --path /t")
        .call("GET /v1/tree")
        .problem("forbidden");
}

#[tokio::test]
async fn a_program_can_tell_what_became_of_a_message() {
    let Some((_cluster, curl)) = start(one_voter()).await else {
        return;
    };
    let fate = |id: &str| {
        let answer = curl.call(&format!("GET /v1/message/t/w?id={id}"));
        serde_json::from_str::<Value>(&answer.text).unwrap()["fate"].clone()
    };
    for (id, expected) in [("fine", "done"), ("reject", "dead")] {
        curl.with(&["-H", &format!("Idempotency-Key: {id}")])
            .send("POST /v1/messages/t/w", id)
            .ok();
        wait_until_blocking("its end", SOON, || fate(id), |fate| fate == expected);
    }
    curl.ok("DELETE /v1/dead-letters/t/w?id=reject");
    assert_eq!(["reject", "unknown", "fine"].map(fate), ["gone", "gone", "done"]);
}
