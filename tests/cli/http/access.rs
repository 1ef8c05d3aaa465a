//! Tests who may use the HTTP API, and on which ports.

use std::fs;
use std::path::Path;
use std::process::Command;

use pando_protocol::ids::ClientId;
use pando_protocol::message::{Call, Change, Write};
use pando_protocol::role::Role;
use pando_tests::cluster::{Options, SOON, free_address, path};
use pando_tests::wait::wait_until_blocking;

use super::{Curl, document, one_voter, start};
use crate::pando;

#[tokio::test]
async fn a_token_allows_only_its_role_and_path_on_voters_and_agents() {
    let Some((mut cluster, admin)) = start(Options {
        agents: 1,
        ..one_voter()
    })
    .await
    else {
        return;
    };
    let nobody = Curl::default().at(&mut cluster, "n1");
    for (name, _) in document::operations().filter(|(name, _)| !name.ends_with("openapi.json")) {
        nobody.call(&name.replace(['{', '}'], "")).problem("unauthenticated");
    }
    let cases = [
        (
            "till --role producer --path /t/w",
            "POST /v1/ask/t/w",
            vec!["POST /v1/messages/t/w2", "GET /v1/tree/t/w", "GET /v1/events"],
        ),
        (
            "eye --role viewer",
            "GET /v1/logs/t/a",
            vec![
                "POST /v1/messages/t/w",
                "POST /v1/redrive/t/w",
                "POST /v1/stop/t",
                "GET /v1/tokens",
            ],
        ),
        (
            "team --role admin --path /t/a",
            "POST /v1/restart/t/a",
            vec![
                "POST /v1/stop/t",
                "GET /v1/tree/t",
                "GET /v1/logs/t",
                "DELETE /v1/specs/t",
                "POST /v1/tokens/x?role=admin",
            ],
        ),
    ];
    for (words, allowed, refused) in cases {
        let holder = Curl::with_token(&mut cluster, "n1", words);
        for curl in [holder.at(&mut cluster, "n2"), holder] {
            curl.ok(allowed);
            refused.iter().for_each(|line| _ = curl.call(line).problem("forbidden"));
        }
    }
    let write = Write {
        client: ClientId(7),
        sequence: 1,
        lowest_unanswered: 1,
        change: Change::Stop(path("/t/a")),
        by: Some("other".into()),
    };
    cluster.client_of("n2").call(Call::Write(write), SOON).await.unwrap();

    let limited = Curl::with_token(&mut cluster, "n2", "one --role viewer --path /t/a");
    let events = limited.ok("GET /v1/events").as_array().unwrap().clone();
    assert!(events.iter().all(|event| event["path"] == "/t/a"), "{events:?}");
    let requested = events
        .iter()
        .filter(|event| event["kind"].as_str().unwrap().starts_with("member_"));
    assert_eq!(
        requested.map(|event| &event["by"]).collect::<Vec<_>>(),
        ["token team", "token team", "admin"]
    );

    let mut stream = limited.stream("GET /v1/events/stream");
    stream.line_with("data:");
    pando(&cluster, "token revoke one").with_code(0);
    limited.call("GET /v1/events").problem("unauthenticated");
    stream.line_with("urn:pando:unauthenticated");
    let is_stored = |text: &str| {
        Command::new("grep")
            .args(["-rqF", text])
            .arg(cluster.root())
            .status()
            .unwrap()
            .success()
    };
    assert!(is_stored("token team") && !is_stored(&admin.flags[1]));
}

#[tokio::test]
async fn health_checks_quote_a_child_only_to_a_viewer_and_metrics_can_be_private() {
    let Some((mut cluster, admin)) = start(Options {
        flags: vec!["--private-metrics".into()],
        ..one_voter()
    })
    .await
    else {
        return;
    };
    let check = "ready = { exec = ['sh', '-c', 'echo swordfish; exit 1'], within = '1s' }";
    let fails = "intensity.max_restarts = 0\nwhen_spent = 'escalate'\nrecover = 'never'";
    let spec = format!("name = 'db'\n{fails}\n[[children]]\nid = 'a'\ncommand = ['sleep', '99']\n{check}");
    admin.send("PUT /v1/specs/db", spec).ok();
    let nobody = Curl::default().at(&mut cluster, "n1");
    let strangers = [
        nobody.with(&["--oauth2-bearer", "wrong"]),
        Curl::with_token(&mut cluster, "n1", "till --role producer"),
        Curl::with_token(&mut cluster, "n1", "team --role viewer --path /t"),
        nobody,
    ];
    for (line, status) in [("GET /readyz", "tree db has failed\n"), ("GET /readyz/db", "failed\n")] {
        wait_until_blocking(
            "the cause",
            SOON,
            || admin.call(line),
            |answer| answer.text.contains("swordfish"),
        );
        for curl in &strangers {
            let answer = wait_until_blocking(
                "the failure",
                SOON,
                || curl.call(line),
                |one| one.text.contains("failed"),
            );
            assert_eq!((answer.status, answer.text.as_str()), (503, status));
        }
    }
    assert_eq!(
        strangers.map(|curl| curl.call("GET /metrics").status),
        [401, 403, 403, 401]
    );
    assert!(
        admin
            .call("GET /metrics")
            .text
            .contains("pando_node_up{node=\"n1\",role=\"voter\"} 1")
    );

    assert_eq!(
        pando(&cluster, "token revoke --all")
            .with_code(0)
            .stdout
            .matches("is revoked")
            .count(),
        3
    );
    admin.call("GET /v1/tree").problem("unauthenticated");
}

#[tokio::test]
async fn beyond_loopback_the_api_needs_tls_and_takes_tokens_and_certificates() {
    let Some((mut cluster, admin)) = start(one_voter()).await else {
        return;
    };
    let (address, server) = (free_address("127.0.0.1"), cluster.issue("old", Role::Node));
    let file = |folder: &Path, name: &str| folder.join(name).display().to_string();
    let node = cluster.node("n1");
    node.kill();
    node.set_http(node.http().unwrap().replace("127.0.0.1", "0.0.0.0"));
    node.set_flag(&format!("--https={address}"));
    node.set_flag(&format!("--https-cert={}", file(&server, "cert.pem")));
    node.set_flag(&format!("--https-key={}", file(&server, "key.pem")));
    node.start();
    cluster.all_up().await;
    admin.call("GET /v1/tree").problem("tls-required");
    assert_eq!(
        ["GET /metrics", "GET /"].map(|line| admin.call(line).status),
        [200, 404]
    );

    let secure = |name: &str, curl: &Curl| Curl {
        base: format!("https://{name}.node.test.pando"),
        ..curl.with(&[
            "--cacert",
            &file(&server, "ca.pem"),
            "--connect-to",
            &format!("::{address}"),
        ])
    };
    secure("old", &admin).ok("GET /v1/tree");
    let nobody = secure("old", &Curl::default());
    nobody.call("GET /v1/tree").problem("unauthenticated");
    let holder = |folder: &Path| nobody.with(&["--cert", &file(folder, "cert.pem"), "--key", &file(folder, "key.pem")]);
    let viewer = holder(&cluster.issue("eye", Role::Viewer));
    viewer.ok("GET /v1/tree");
    viewer.call("POST /v1/stop/t").problem("forbidden");
    viewer
        .with(&["-H", "Origin: null"])
        .call("GET /v1/tree")
        .problem("forbidden");
    holder(&server).call("GET /v1/tree").problem("unauthenticated");
    pando(&cluster, "certs --ca other-ca --cluster test --viewer stranger").with_code(0);
    assert_eq!(
        holder(&cluster.folder().join("stranger")).call("GET /v1/tree").status,
        0
    );

    let renewed = cluster.issue("new", Role::Node);
    for name in ["cert.pem", "key.pem"] {
        fs::copy(renewed.join(name), server.join(name)).unwrap();
    }
    wait_until_blocking(
        "the new certificate",
        SOON,
        || secure("new", &admin).call("GET /v1/tree"),
        |answer| answer.status == 200,
    );
}

#[tokio::test]
async fn a_token_with_a_path_lists_only_the_jobs_below_it() {
    let Some((mut cluster, admin)) = start(one_voter()).await else {
        return;
    };
    for name in ["mine", "other"] {
        let spec = format!("name = '{name}'\n[[children]]\nid = 'j'\ncommand = ['true']\ncron = '@yearly'");
        admin.send(&format!("PUT /v1/specs/{name}"), spec).ok();
    }
    let limited = Curl::with_token(&mut cluster, "n1", "one --role viewer --path /mine");
    for jobs in ["GET /v1/jobs", "GET /v1/jobs/mine"].map(|line| limited.ok(line)) {
        assert_eq!(
            jobs.as_array()
                .unwrap()
                .iter()
                .map(|job| &job["path"])
                .collect::<Vec<_>>(),
            ["/mine/j"]
        );
    }
    limited.call("GET /v1/jobs/other").problem("forbidden");
}

#[tokio::test]
async fn a_token_limited_to_a_path_cannot_revert_to_a_spec_that_has_rights_outside_that_path() {
    let Some((mut cluster, admin)) = start(one_voter()).await else {
        return;
    };
    for keys in ["sends_to = ['/t/w']", "reads_problems = true", "env.VERSION = 3", ""] {
        cluster
            .apply(&format!(
                "name = 'u'\n[[children]]\nid = 'a'\ncommand = ['sleep', 'infinity']\n{keys}"
            ))
            .await;
    }
    let team = Curl::with_token(&mut cluster, "n1", "team --role admin --path /u");
    team.call("POST /v1/specs/u/revert?to=1").problem("forbidden");
    team.call("POST /v1/specs/u/revert?to=2").problem("forbidden");
    team.ok("POST /v1/specs/u/revert?to=3");
    admin.ok("POST /v1/specs/u/revert?to=1");
}
