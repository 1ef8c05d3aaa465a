//! Tests applying changed specs to real processes.

use pando_protocol::view::State;
use pando_tests::cluster::{Cluster, SOON};
use pando_tests::commands::{Ran, one_node, pando, spec_file};
use pando_tests::programs;
use pando_tests::wait::wait_until;

/// Applies a tree whose child holds a lock while it runs, and needs time to give it up after SIGUSR1.
fn apply(cluster: &Cluster, id: &str, keys: &str) -> Ran {
    let script = "trap 'sleep 0.3; rmdir lock; exit 0' USR1; mkdir lock || exit 9; while :; do sleep 0.05; done";
    let child = format!(
        "id = {id:?}\ncommand = ['sh', '-c', {script:?}]\ncwd = {:?}\n{keys}",
        cluster.folder()
    );
    let other = "id = 'other'\ncommand = ['sleep', 'infinity']";
    spec_file(
        cluster,
        "t.toml",
        &format!("name = 't'\nconfine = false\n[[children]]\n{other}\n[[children]]\n{child}"),
    );
    pando(cluster, "apply t.toml").with_code(0)
}

#[tokio::test]
async fn a_running_process_gets_its_new_probe_signal_and_grace_and_never_runs_twice() {
    const READY: &str = "ready = { exec = ['test', '-d', 'lock'] }";
    let patient = format!("{READY}\nstop_signal = 'SIGUSR1'\nshutdown = '30s'");
    let mut cluster = one_node().await;
    apply(
        &cluster,
        "old",
        "ready = { exec = ['false'], within = '10m' }\nshutdown = '10ms'",
    );
    let started = wait_until(
        "the start",
        SOON,
        async || cluster.row("/t/old").await,
        |row| row.state == State::Started,
    )
    .await;
    let waited = pando(&cluster, "wait t/old --timeout 5s").with_code(1);
    assert!(waited.stderr.starts_with("pando: waiting for /t/old"), "{waited:#?}");

    let second = apply(&cluster, "old", &format!("{READY}\nshutdown = '10ms'"));
    assert_eq!(
        (second.stdout.as_str(), second.stderr.as_str()),
        ("~ /t/old  changed (ready)\n", "")
    );
    cluster.whole("/t").await;
    assert_eq!(cluster.row("/t/old").await.pid, started.pid);

    apply(&cluster, "old", &format!("{patient}\nenv = {{ A = 'b' }}"));
    cluster.whole("/t").await;
    assert_eq!(
        cluster.history("/t/old").await[0].cause.message,
        "stopped for an update (exit code 0)"
    );

    let renamed = apply(&cluster, "new", &format!("{READY}\nshutdown = '10ms'"));
    assert!(renamed.stdout.contains("added; starts after /t/old"), "{renamed:#?}");
    cluster.whole("/t").await;
    assert_eq!(
        apply(&cluster, "new", &patient).stdout,
        "~ /t/new  changed (shutdown, stop_signal)\n"
    );
    assert_eq!(cluster.history("/t/new").await, [], "it found the lock free");
    cluster.node("n1").terminate();
    cluster.node("n1").wait_for_end();
    assert!(
        !cluster.folder().join("lock").exists(),
        "the shutdown of the node used the new signal and time"
    );
}

#[tokio::test]
async fn node_ls_and_explain_show_what_a_node_cannot_start() {
    let cluster = one_node().await;
    spec_file(
        &cluster,
        "t.toml",
        "name = 't'\n[[children]]\nid = 'a'\ncommand = ['no-such-program']",
    );
    pando(&cluster, "apply t.toml --wait").with_code(1);
    for line in ["node ls", "explain t/a"] {
        let shown = pando(&cluster, line).with_code(0).stdout;
        assert!(
            ["no-such-program", "failing since", "n1 is avoided for"]
                .iter()
                .all(|part| shown.contains(part)),
            "{shown}"
        );
    }
}

#[tokio::test]
async fn a_worker_that_hangs_on_its_messages_halts_the_update_and_loses_none() {
    let cluster = one_node().await;
    let deploy = |handler: &str| {
        let command = format!(
            "[{:?}, 'work', '--', 'sh', '-c', {handler:?}]",
            programs::folder().join("pando")
        );
        let keys = "count = 2\nupdate = { healthy_for = '2s', within = '10s' }\nmailbox = { handling_timeout = '4s', prefetch = 1 }";
        spec_file(
            &cluster,
            "t.toml",
            &format!("name = 't'\n[[children]]\nid = 'w'\ncommand = {command}\n{keys}"),
        );
        pando(&cluster, "apply t.toml --wait")
    };
    let hurry = cluster.folder().join("hurry");
    deploy(&format!("test -e {} || sleep 1", hurry.display())).with_code(0);
    let untouched = cluster.row("/t/w/1").await.incarnation;
    spec_file(&cluster, "lines", &"order\n".repeat(100));
    pando(&cluster, "send t/w --lines lines").with_code(0);
    assert!(deploy("sleep 1000").with_code(1).stderr.contains("halted"));
    assert_eq!(cluster.row("/t/w/1").await.incarnation, untouched);
    std::fs::write(hurry, "").unwrap();
    pando(&cluster, "revert t").with_code(0);
    let counts = async || pando(&cluster, "mailbox ls --output json").json();
    wait_until("all messages", SOON, counts, |rows| rows[0]["done"] == 100).await;
}
