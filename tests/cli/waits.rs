//! Tests the output of commands with and without `--wait`, also if the wait fails.

use pando_tests::cluster::{Cluster, SOON};
use pando_tests::wait::wait_until;

use super::{Ran, one_node, pando, spec_file};

fn write_spec(cluster: &Cluster, script: &str, keys: &str) {
    let spec = format!("name = 't'\n[[children]]\nid = 'a'\ncommand = ['sh', '-c', {script:?}]\n{keys}");
    spec_file(cluster, "t.toml", &spec);
}

#[track_caller]
fn says(cluster: &Cluster, line: &str, code: i32, parts: &[&str]) -> Ran {
    let ran = pando(cluster, line).with_code(code);
    for part in parts {
        assert!(ran.stderr.contains(part), "{line} lacks {part:?}: {ran:#?}");
    }
    ran
}

#[tokio::test]
async fn a_command_waits_for_its_result_with_the_flag_wait_and_otherwise_says_that_it_has_only_begun() {
    let cluster = one_node().await;
    write_spec(
        &cluster,
        "trap 'sleep 1; exit' TERM; sleep infinity & wait",
        "count = 1",
    );
    says(
        &cluster,
        "apply t.toml --timeout 3s",
        0,
        &["only begun", "no effect without --wait"],
    );
    let grown = says(&cluster, "scale t/a 2 --wait", 0, &["no readiness check for /t/a:"]);
    assert!(grown.stdout.ends_with("2 of 2 ready\n"), "{grown:#?}");
    says(&cluster, "scale t/a 1 --wait", 0, &[]);
    says(&cluster, "tree t/a/1", 4, &[]);
    let before = cluster.row("/t/a/0").await.incarnation;
    says(&cluster, "kill t/a/0 TERM --wait", 0, &[]);
    assert!(cluster.row("/t/a/0").await.incarnation > before);
    says(&cluster, "quarantine t/a --wait", 0, &[]);
    assert_eq!(cluster.row("/t/a/0").await.pid, None);

    let advice = "/t/a stays stopped until `pando start /t/a`";
    assert_eq!(
        says(&cluster, "start t", 0, &[advice]).stdout,
        "nothing in /t was started\n"
    );
    says(&cluster, "start t --wait", 1, &[advice]);
    let restarted = says(&cluster, "restart t --wait", 0, &[]);
    assert_eq!(restarted.stdout, format!("no child of /t was restarted: {advice}\n"));
    says(&cluster, "node undrain n1 --wait --timeout 1m", 0, &[]);
}

#[tokio::test]
async fn a_failed_apply_shows_the_last_log_lines_of_the_new_version_and_suggests_pando_revert() {
    let cluster = one_node().await;
    write_spec(&cluster, "exec sleep infinity", "ready.exec = ['true']");
    let good = says(&cluster, "apply t.toml --wait", 0, &[]);
    assert!(!good.stderr.contains("readiness"), "{good:#?}");
    let never_ready = "ready = { notify = true, within = '10m' }";
    write_spec(&cluster, r"printf 'no module\033[2J\n' >&2; exit 1", never_ready);
    let broken = says(
        &cluster,
        "apply t.toml --wait",
        1,
        &["│ no module", "`pando revert t --wait`"],
    );
    assert!(!broken.stderr.contains('\x1b'), "{broken:#?}");

    write_spec(&cluster, "echo no database >&2; exec sleep infinity", never_ready);
    says(&cluster, "apply t.toml", 0, &[]);
    let logs = async || pando(&cluster, "logs t/a -n 1").stdout;
    wait_until("the line", SOON, logs, |text| text.contains("no database")).await;
    for line in ["apply t.toml --wait --timeout 2s", "wait t --timeout 2s"] {
        let late = says(&cluster, line, 1, &["│ no database"]);
        assert!(!late.stderr.contains("no module"), "{late:#?}");
    }
}

#[tokio::test]
async fn a_reverted_update_shows_the_run_that_has_failed() {
    let cluster = one_node().await;
    for extra in [0, 1] {
        let keys = format!("count = 1\nupdate = {{ healthy_for = '100ms', otherwise = 'revert', extra = {extra} }}");
        write_spec(&cluster, "echo fine >&2; exec sleep infinity", &keys);
        says(&cluster, "apply t.toml --wait", 0, &[]);
        write_spec(
            &cluster,
            &format!("echo broken {extra} >&2; exit 1"),
            &(keys + "\nready.notify = true"),
        );
        let ran = says(
            &cluster,
            "apply t.toml --wait",
            1,
            &["was reverted", &format!("│ broken {extra}")],
        );
        assert!(!ran.stderr.contains("pando revert"), "{ran:#?}");
    }
}

#[tokio::test]
async fn waiting_for_a_failed_job_or_spawned_child_shows_its_last_log_lines() {
    let cluster = one_node().await;
    for (keys, line) in [
        ("cron = '0 0 1 1 *'", "job run t/a --wait"),
        (
            "max_children = 1\nrestart = 'temporary'\nready.notify = true",
            "spawn t/a one --wait",
        ),
    ] {
        write_spec(&cluster, "echo no table; exit 1", keys);
        says(&cluster, "apply t.toml --wait", 0, &[]);
        says(
            &cluster,
            line,
            1,
            &["standard output:\n  │ no table", "`pando logs /t/a"],
        );
        says(&cluster, "delete t --wait", 0, &[]);
    }
}
