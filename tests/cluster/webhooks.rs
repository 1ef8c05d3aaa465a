//! Tests `pando alert --webhook`, the example `alerts.toml`, and the manual's lines for each service.

mod services;

use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pando_tests::cluster::{Cluster, Options, SOON, repository, said};
use pando_tests::programs;
use pando_tests::wait::wait_until;
use serde_json::json;

use self::services::{Request, Server};

/// What a child prints before it fails.
const MARKUP: &str = "<!channel> @everyone <https://a.test|b> ``` *c* &amp;";

/// One node, and a copy of the example in its folder. The cluster has its newest rules.
async fn cluster_with_example(edit: impl Fn(String) -> String) -> Cluster {
    let cluster = Cluster::with(Options {
        voters: 1,
        ..Options::default()
    })
    .await;
    let example = fs::read_to_string(repository().join("examples/alerts.toml")).unwrap();
    fs::create_dir(cluster.folder().join("examples")).unwrap();
    fs::write(cluster.folder().join("examples/alerts.toml"), edit(example)).unwrap();
    cluster
}

/// Runs shell lines as a user of the cluster would.
fn type_in(cluster: &Cluster, lines: &str, webhook: &Server, monitor: &Server) -> String {
    let pando = cluster.cli_command(&[]);
    let path = format!("{}:{}", programs::folder().display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("sh");
    shell.args(["-ec", lines]).current_dir(cluster.folder());
    shell.envs(pando.get_envs().filter_map(|(name, value)| Some((name, value?))));
    shell.envs([("PATH", &path), ("WEBHOOK", &webhook.url), ("HEARTBEAT", &monitor.url)]);
    let (code, text) = said(&shell.output().unwrap());
    assert_eq!(code, Some(0), "{lines}\n{text}");
    text
}

async fn break_a_child(cluster: &Cluster) {
    let spec = format!(
        "name = 'broken'\nwhen_spent = 'hold'\nintensity = {{ max_restarts = 0, within = '1h' }}\n\
         [[children]]\nid = 'a'\ncommand = ['sh', '-c', 'echo \"$0\" >&2; exit 1', '{MARKUP}']"
    );
    cluster.apply(&spec).await;
}

/// Runs the manual's lines for a service, and returns the call about a child that has printed [`MARKUP`].
async fn follow_the_manual(format: &str, service: &Server) -> Request {
    let manual = fs::read_to_string(repository().join("docs/problems.md")).unwrap();
    let mut blocks = manual
        .split("```bash\n")
        .skip(1)
        .flat_map(|rest| rest.split("```").next());
    let lines = blocks
        .find(|block| block.contains(&format!("format={format}")))
        .unwrap();
    let (cluster, monitor) = (cluster_with_example(|example| example).await, services::monitor());
    let text = type_in(&cluster, lines, service, &monitor);
    assert!(text.contains("the ping has succeeded"), "{text}");
    service.accepts("This is a test").await;
    service.accepts("the test is over").await;

    let sooner = format!("{} --var after=1s", lines.lines().next().unwrap());
    type_in(&cluster, &sooner, service, &monitor);
    break_a_child(&cluster).await;
    let call = service.accepts("@everyone").await;
    cluster.done(&["delete", "broken"]);
    service.accepts("ended: /broken").await;
    let requests = service.requests();
    assert!(requests.iter().all(|request| request.status != 400), "{requests:?}");
    call
}

/// Runs `pando alert` without a cluster.
fn alert(words: &[&str]) -> (Option<i32>, String) {
    let mut pando = Command::new(programs::folder().join("pando"));
    said(&pando.env_clear().arg("alert").args(words).output().unwrap())
}

#[tokio::test]
async fn the_lines_of_the_manual_reach_slack_without_mentions_or_links() {
    let call = follow_the_manual("slack", &services::slack()).await;
    assert!(!call.body.contains(['<', '>']), "{call:?}");
    let json = call.json();
    let shown = &json["blocks"][0]["text"];
    let escaped = "&lt;!channel&gt; @everyone &lt;https://a.test|b&gt; ``` *c* &amp;amp;";
    assert!(shown["text"].as_str().unwrap().contains(escaped), "{json}");
    assert!(shown["type"] == "plain_text" && json["mrkdwn"] == false, "{json}");
}

#[tokio::test]
async fn the_lines_of_the_manual_reach_discord_in_a_code_block_without_mentions() {
    let call = follow_the_manual("discord", &services::discord()).await;
    let json = call.json();
    let parts = Vec::from_iter(json["content"].as_str().unwrap().split("```"));
    assert!(
        matches!(parts[..], ["", text, ""] if text.replace('\u{200b}', "").contains(MARKUP)),
        "{json}"
    );
    assert_eq!(json["allowed_mentions"], json!({ "parse": [] }));
    assert!(call.target.ends_with("/secret?wait=true"), "{call:?}");
}

#[tokio::test]
async fn the_lines_of_the_manual_reach_ntfy_with_the_text_only_in_the_body() {
    let call = follow_the_manual("ntfy", &services::ntfy()).await;
    assert!(call.body.contains(MARKUP), "{call:?}");
    assert_eq!(call.headers["content-type"], "text/plain; charset=utf-8");
    assert_eq!(call.headers["x-priority"], "high");
    assert!(call.headers.values().all(|value| !value.contains("broken")), "{call:?}");
}

#[tokio::test]
async fn a_webhook_that_redirects_is_a_problem_until_it_takes_the_calls_that_have_waited() {
    let is_mended = Arc::new(AtomicBool::new(false));
    let takes_calls = is_mended.clone();
    let webhook = Server::start("/secret", move |request, _| {
        match takes_calls.load(Ordering::SeqCst) || request.target == "/moved" {
            true => (204, "", ""),
            false => (301, "Location: /moved\r\n", ""),
        }
    });
    let monitor = services::monitor();
    let cluster = cluster_with_example(|example| example.replace("every = \"10s\"", "every = \"500ms\"")).await;
    // The problem is there first, so the calls fail from the start.
    break_a_child(&cluster).await;
    cluster.has_problem("failed", "/broken").await;
    let apply = "pando apply examples/alerts.toml --var after=0s --var webhook=$WEBHOOK --var heartbeat=$HEARTBEAT";
    type_in(&cluster, apply, &webhook, &monitor);
    cluster.has_problem("unhealthy", "alerts do not arrive").await;
    let before = cluster.row("/alerts/webhook").await;
    let (code, text) = said(&cluster.cli(&["status", "alerts", "--check"]));
    assert!(code == Some(1) && text.contains("127.0.0.1 answers 301"), "{text}");
    let log = cluster.done(&["logs", "/alerts/webhook"]);
    assert!(!text.contains("secret") && !log.contains("secret"), "{text}{log}");

    // The pause after the third call is longer than that between two polls, so the child sees its own problem.
    let calls = async || webhook.requests().len();
    wait_until("three calls", SOON, calls, |calls| *calls >= 3).await;

    // Only the outbox still knows this problem when the webhook returns.
    cluster.done(&["delete", "broken", "--wait"]);
    is_mended.store(true, Ordering::SeqCst);
    let open = webhook.accepts("@everyone").await;
    assert!(open.json()["text"].as_str().unwrap().contains(MARKUP), "{open:?}");
    assert!(webhook.accepts("ended: /broken").await.at > open.at);
    webhook
        .accepts("ended: /alerts/webhook had the problem unhealthy")
        .await;
    cluster.done(&["status", "alerts", "--check"]);
    assert_eq!(cluster.row("/alerts/webhook").await.incarnation, before.incarnation);
    assert!(webhook.requests().iter().all(|request| request.target == "/secret"));
}

#[tokio::test]
async fn sixteen_problems_all_reach_slack_after_the_wait_that_it_has_asked_for() {
    let slack = Server::start("/services/T0/B0/secret", |_, earlier| match earlier {
        [] => (429, "Retry-After: 5\r\n", "rate_limited"),
        _ => (200, "", "ok"),
    });
    let cluster = cluster_with_example(|example| example).await;
    let apply = "pando apply examples/alerts.toml --var after=1s --var format=slack \
                 --var webhook=$WEBHOOK --var heartbeat=$HEARTBEAT";
    type_in(&cluster, apply, &slack, &services::monitor());
    for number in 0..16 {
        let spec = format!("name = 't{number}'\n[[children]]\nid = 'a'\ncommand = ['true']\nplace.require = ['a=b']");
        cluster.apply(&spec).await;
    }
    for number in 0..16 {
        slack.accepts(&format!("/t{number}/a cannot start yet")).await;
    }
    let requests = slack.requests();
    let gaps = Vec::from_iter(requests.windows(2).map(|pair| pair[1].at - pair[0].at));
    assert!(gaps[0] >= Duration::from_secs(5), "{gaps:?}");
    assert!(gaps.iter().all(|gap| *gap >= Duration::from_secs(1)), "{gaps:?}");
}

#[tokio::test]
async fn a_ping_that_is_redirected_causes_a_call() {
    let webhook = Server::start("/", |_, _| (200, "", ""));
    let monitor = Server::start("/ping", |_, _| (302, "Location: /login\r\n", ""));
    let cluster = cluster_with_example(|example| example).await;
    let apply = "pando apply examples/alerts.toml --var after=1s --var webhook=$WEBHOOK --var heartbeat=$HEARTBEAT";
    type_in(&cluster, apply, &webhook, &monitor);
    let call = webhook.accepts("ping_failed").await.json();
    assert!(call["cause"].as_str().unwrap().contains("answers 302"), "{call}");
    assert_eq!(monitor.requests()[0].method, "GET");
}

#[tokio::test]
async fn the_check_also_shows_a_command_that_fails() {
    let cluster = cluster_with_example(|example| example).await;
    let spec = "name = 'alerts'\n[[children]]\nid = 'a'\nreads_problems = true\n\
                command = ['pando', 'alert', '--after', '1s', '--', 'sh', '-c', 'exit 22']\n\
                ready = { exec = ['pando', 'alert', '--check'], every = '500ms', timeout = '10s' }";
    cluster.bring_up(spec).await;
    break_a_child(&cluster).await;
    let status = async || cluster.done(&["status"]);
    wait_until("the reason", SOON, status, |text| text.contains("exit status: 22")).await;
}

#[test]
fn a_test_call_names_the_reason_for_a_failure_but_not_the_secret_of_the_url() {
    let gone = Server::start("/secret", |_, _| (404, "", "Cannot POST /secret\n\x1b[2J"));
    let discord = services::discord();
    let closed = format!("http://{}/secret", pando_tests::cluster::free_socket());
    for (url, reason) in [
        (&gone.url, "answers 404 Not Found (Cannot POST …"),
        (&discord.url, "Cannot send an empty message"),
        (&closed, "Connection refused"),
    ] {
        let (code, text) = alert(&["--test", "--webhook", url]);
        assert!(code == Some(1) && text.contains(reason), "{text}");
        assert!(!text.contains("secret") && !text.contains('\x1b'), "{text}");
    }
    let ntfy = services::ntfy();
    let with_token = ntfy.url.replace("://", "://:tk_1@");
    let (code, text) = alert(&[
        "--test",
        "--format",
        "ntfy",
        "--webhook",
        &with_token,
        "--ping-url",
        &gone.url,
    ]);
    assert!(code == Some(1) && text.contains("the ping has failed"), "{text}");
    assert_eq!(ntfy.requests()[0].headers["authorization"], "Basic OnRrXzE=");

    let unknown = Server::start("/typo", |_, _| (200, "", "OK (not found)"));
    let (code, text) = alert(&["--test", "--ping-url", &unknown.url, "--", "/bin/true"]);
    assert!(code == Some(1) && text.contains("knows no such check"), "{text}");
}

#[test]
fn wrong_flags_of_pando_alert_are_refused() {
    for (line, reason) in [
        ("--test", "required"),
        ("--test --webhook env:URL", "\"URL\", which is not set"),
        ("--test --webhook localhost/alert", "no valid URL"),
        ("--webhook env:URL -- true", "cannot be used with"),
        ("--format slack -- true", "cannot be used with"),
        ("--ping true --ping-url env:URL -- true", "cannot be used with"),
        ("--ping-every 5s -- true", "required"),
        ("--check --test", "cannot be used with"),
        ("--check", "ready.exec"),
    ] {
        let (code, text) = alert(&Vec::from_iter(line.split(' ')));
        assert!(code == Some(2) && text.contains(reason), "{line}: {text}");
    }
}
