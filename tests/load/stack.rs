//! Deploys good and broken versions of `examples/stack` while a client sends 50 requests a second through nginx.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use pando_tests::cluster::{Answer, Cluster, Options, get, repository, said};
use pando_tests::{namespace, needs};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::MACHINE;

const NGINX: &str = "127.0.0.1:21000";

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs the whole machine; `.ci/long load` runs it"]
async fn no_request_fails_during_a_deployment_a_broken_one_and_its_revert() {
    if !can_run() {
        return;
    }
    let _lock = MACHINE.lock().await;
    // The example has fixed ports.
    if !namespace::is_inside() {
        return namespace::run_again(&["--net"]);
    }
    namespace::raise_loopback();
    let cluster = start_stack().await;
    assert!(cluster.done(&["ask", "stack/orders", "apples"]).contains("saved"));
    assert_eq!(get(NGINX, "/").await.unwrap().body, "version 1, visits: 1, orders: 1\n");
    let (stop, stopped) = oneshot::channel();
    let load = tokio::spawn(send_requests(stopped));
    let app = cluster.folder().join("stack/app/web.py");
    let good = fs::read_to_string(&app).unwrap().replace("VERSION = 1", "VERSION = 2");

    fs::write(&app, &good).unwrap();
    cluster.done(&["apply", "stack/stack.toml", "--wait"]);
    both_instances_serve_version_2().await;

    let untouched = cluster.row("/stack/web/1").await.incarnation;
    fs::write(&app, good + "import missing_module\n").unwrap();
    let (code, said) = said(&cluster.cli(&["apply", "stack/stack.toml", "--wait"]));
    assert!(code == Some(1) && said.contains("halted"), "{said}");
    cluster.done(&["revert", "stack", "--wait"]);
    both_instances_serve_version_2().await;
    assert_eq!(cluster.row("/stack/web/1").await.incarnation, untouched);

    drop(stop);
    let answers = load.await.unwrap();
    let failed: Vec<_> = answers
        .iter()
        .filter(|answer| !matches!(answer, Ok(Answer { status: 200, .. })))
        .collect();
    println!("{} of {} requests failed", failed.len(), answers.len());
    assert!(failed.is_empty() && answers.len() > 200, "{failed:?}");
    cluster.done(&["delete", "stack", "--wait"]);
}

fn can_run() -> bool {
    let imports = Command::new("/usr/bin/python3")
        .args(["-c", "import psycopg2, redis"])
        .output();
    if !rustix::process::geteuid().is_root() || !imports.is_ok_and(|python| python.status.success()) {
        needs::skip("it needs root, python3-psycopg2 and python3-redis");
        return false;
    }
    needs::programs(&["pg_ctlcluster", "redis-server", "nginx", "gunicorn"])
}

async fn start_stack() -> Cluster {
    let own_flags = |node: &str| {
        vec![
            "--label".into(),
            format!("zone={}", if node == "n1" { "a" } else { node }),
        ]
    };
    let cluster = Cluster::with(Options {
        own_flags,
        ..Options::default()
    })
    .await;
    // PostgreSQL and Python use the absolute paths of their folders.
    fs::set_permissions(cluster.root(), Permissions::from_mode(0o711)).unwrap();
    for folder in ["", "n1", "n2", "n3"] {
        fs::set_permissions(cluster.folder().join(folder), Permissions::from_mode(0o711)).unwrap();
    }
    let copy = Command::new("cp")
        .arg("-r")
        .arg(repository().join("examples/stack"))
        .arg(cluster.folder())
        .status();
    assert!(copy.unwrap().success());
    cluster.done(&["apply", "stack/stack.toml", "--wait", "--timeout", "3m"]);
    cluster
}

async fn both_instances_serve_version_2() {
    for instance in ["127.0.0.1:21080", "127.0.0.1:21081"] {
        let page = get(instance, "/").await.unwrap().body;
        assert!(page.starts_with("version 2"), "{instance}: {page}");
    }
}

/// Each request has its own connection and is never repeated. A slow answer does not delay the next request.
async fn send_requests(mut stopped: oneshot::Receiver<()>) -> Vec<std::io::Result<Answer>> {
    let (mut requests, mut pace) = (JoinSet::new(), tokio::time::interval(Duration::from_millis(20)));
    loop {
        tokio::select! {
            _ = &mut stopped => return requests.join_all().await,
            _ = pace.tick() => drop(requests.spawn(get(NGINX, "/"))),
        }
    }
}
