//! Tests results, cancelling and last errors in the API and on the dashboard.

use pando_tests::cluster::{Cluster, Options, SOON};
use pando_tests::wait::wait_until_blocking;
use serde_json::json;

use super::routes::printed;
use super::{Curl, one_voter, start};
use crate::results::{fail, start_workers};

/// Calls each route about results.
pub fn routes(cluster: &Cluster, curl: &Curl) {
    start_workers(cluster);
    curl.with(&["-H", "Idempotency-Key: a"])
        .send("POST /v1/ask/r/kept", [0xff])
        .ok();
    let result = curl.ok("GET /v1/result/r/kept?id=a");
    assert_eq!([&result["payload_base64"], &result["reply_base64"]], ["/w==", "/w=="]);
    assert_eq!(result, printed(cluster, "message status r/kept a"));
    let released = curl.call("GET /v1/message/r/kept?id=a");
    assert!(released.text.contains(r#""fate":"done""#), "{released:?}");
    assert_eq!(
        curl.ok("POST /v1/cancel/r/kept?id=a"),
        json!({ "id": "a", "cancelled": false, "was": "done" })
    );
    for route in ["GET /v1/result", "POST /v1/cancel"] {
        curl.call(&format!("{route}/r/typo?id=a")).problem("not-found");
        for unclear in ["", "?id=", "?id=a&id=b"] {
            curl.call(&format!("{route}/r/kept{unclear}")).problem("bad-request");
        }
    }
    for (list, code) in [("messages", 75), ("dead-letters", 65)] {
        fail(cluster, "b", &format!("net {code}"));
        assert_eq!(
            curl.ok(&format!("GET /v1/{list}/r/kept?last_error=KeyError")),
            json!([])
        );
        assert_eq!(
            curl.ok(&format!("GET /v1/{list}/r/kept?last_error=refused"))[0]["id"],
            "b"
        );
        let purged = curl.ok(&format!("DELETE /v1/{list}/r/kept?all=true"));
        assert_eq!(
            purged["last_errors"]["errors"],
            json!([{ "error": "ConnectionError: refused", "count": 1 }])
        );
    }
}

#[tokio::test]
async fn a_token_follows_and_cancels_only_its_own_messages_on_voters_and_agents() {
    let Some((mut cluster, _)) = start(Options {
        agents: 1,
        ..one_voter()
    })
    .await
    else {
        return;
    };
    start_workers(&cluster);
    let till = Curl::with_token(&mut cluster, "n1", "till --role producer --path /r/kept");
    let eve = Curl::with_token(&mut cluster, "n2", "eve --role producer");
    let olga = Curl::with_token(&mut cluster, "n2", "olga --role operator");
    till.call("GET /v1/result/r/plain?id=a").problem("forbidden");
    till.call("POST /v1/cancel/r/plain?id=a").problem("forbidden");
    for (first, second) in [("n1", "n2"), ("n2", "n1")] {
        let sent = till
            .at(&mut cluster, first)
            .send("POST /v1/messages/r/kept?delay=1h", "x")
            .ok();
        let id = sent["id"].as_str().unwrap().replace('#', "%23");
        let read = format!("GET /v1/result/r/kept?id={id}");
        let cancel = format!("POST /v1/cancel/r/kept?id={id}");
        assert_eq!(eve.ok(&read)["state"], "unknown");
        assert_eq!(eve.ok(&cancel)["was"], "unknown");
        assert_eq!(olga.ok(&read)["state"], "scheduled");
        olga.call(&cancel).problem("forbidden");
        let till = till.at(&mut cluster, second);
        assert_eq!(till.ok(&cancel)["was"], "scheduled");
        assert_eq!(till.ok(&read)["state"], "cancelled");
        assert_eq!(eve.ok(&read)["state"], "unknown");
    }
}

#[tokio::test]
async fn the_dashboard_shows_results_and_last_errors_as_text_and_cancels_a_message() {
    let Some((cluster, curl)) = start(one_voter()).await else {
        return;
    };
    start_workers(&cluster);
    let cookie = format!("pando-token-test={}", curl.flags[1]);
    let browser = curl.with(&["--cookie", &cookie, "-H", "Sec-Fetch-Site: same-origin"]);
    let shows = |page: &str, text: &str| {
        let read = || browser.call(&format!("GET /ui/{page}")).text;
        wait_until_blocking(text, SOON, read, |html| html.contains(text))
    };
    curl.with(&["-H", "Idempotency-Key: job"])
        .send("POST /v1/ask/r/kept", "<b> x")
        .ok();
    shows("search?q=job", "number=1");
    let page = shows("message?path=/r/kept&number=1", "Reply");
    assert_eq!(page.matches("&lt;b&gt;").count(), 2, "{page}");

    fail(&cluster, "a", "key 75");
    fail(&cluster, "b", "key 65");
    for action in ["purge-waiting", "purge"] {
        shows(
            &format!("action?do={action}&path=/r/kept"),
            "1 with KeyError: &lt;price&gt;",
        );
    }

    curl.send("POST /v1/messages/r/kept", "hang").ok();
    shows("message?path=/r/kept&number=4", "do=cancel-message");
    let action = "do=cancel-message&path=/r/kept&number=4";
    shows(&format!("action?{action}"), r#"name="number" value="4""#);
    let form = format!("{action}&affected=1&until={}", u64::MAX);
    assert_eq!(browser.send("POST /ui/action", form).status, 303);
    shows("message?path=/r/kept&number=4", "cancelled");
}
