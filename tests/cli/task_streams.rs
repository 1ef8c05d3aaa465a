//! Tests that `pando run` passes input and output on exactly.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::process::{Child, Stdio};

use pando_tests::cluster::{Cluster, Options, SOON};
use pando_tests::wait::{wait_until, wait_until_blocking};

use super::{Ran, pando};

/// Tasks run only on agents, so their streams pass through another node.
async fn start(voters: usize, agents: usize) -> Cluster {
    let cluster = Cluster::with(Options {
        voters,
        agents,
        ..Options::default()
    })
    .await;
    let is_raised = |row: &pando_protocol::view::ClusterRow| row.rules == Some(pando_supervision::RULES);
    wait_until("the rules", SOON, async || cluster.status().await, is_raised).await;
    (1..=voters).for_each(|voter| _ = cluster.done(&["node", "drain", &format!("n{voter}")]));
    cluster
}

/// Every value of a byte, in an order that shows a lost or repeated chunk. The last byte is no line break.
fn bytes(length: u32) -> Vec<u8> {
    (0..length)
        .map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8)
        .chain([0xff])
        .collect()
}

fn run(cluster: &Cluster, flags: &[&str], script: &str, input: impl Into<Stdio>) -> Child {
    let words = [
        &["run", "--cwd", cluster.folder().to_str().unwrap()],
        flags,
        &["--", "sh", "-c", script],
    ]
    .concat();
    cluster
        .cli_command(&words)
        .stdin(input)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

fn file(cluster: &Cluster, content: &[u8]) -> File {
    fs::write(cluster.folder().join("input"), content).unwrap();
    File::open(cluster.folder().join("input")).unwrap()
}

#[tokio::test]
async fn output_that_outlives_the_main_process_arrives_or_is_reported_as_missing() {
    let cluster = start(1, 1).await;
    let ran = |script| {
        Ran::of(
            &run(&cluster, &["-n"], script, Stdio::null())
                .wait_with_output()
                .unwrap(),
        )
    };
    assert_eq!(
        ran("(sleep 0.3; echo late) & echo early").with_code(0).stdout,
        "early\nlate\n"
    );
    let stderr = ran("sleep 600 &").with_code(0).stderr.clone();
    assert!(
        stderr.contains("killed 1 process") && stderr.contains("output may be missing"),
        "{stderr}"
    );
}

#[tokio::test]
async fn bytes_pass_unchanged_in_both_directions() {
    let cluster = start(1, 1).await;
    let sent = bytes(3_000_000);
    let ran = run(&cluster, &[], r"cat; printf 'caf\351\r' >&2", file(&cluster, &sent))
        .wait_with_output()
        .unwrap();
    assert!(
        ran.status.success() && ran.stdout == sent && ran.stderr == b"caf\xe9\r",
        "{:?}",
        ran.stderr
    );

    let script = |flags| {
        Ran::of(
            &run(&cluster, flags, "sh", file(&cluster, b"echo hi; exit 3"))
                .wait_with_output()
                .unwrap(),
        )
    };
    assert_eq!(script(&[]).with_code(3).stdout, "hi\n");
    assert_eq!(script(&["--no-input"]).with_code(0).stdout, "");

    // A task need not read its input, and the input need not end.
    let endless = run(&cluster, &[], "head -c 5", File::open("/dev/zero").unwrap());
    assert_eq!(
        Ran::of(&endless.wait_with_output().unwrap()).with_code(0).stdout,
        "\0".repeat(5)
    );

    // A prompt arrives without a line break, and before the input ends.
    let mut asking = run(
        &cluster,
        &[],
        "printf '? '; read answer; echo \"got $answer\"",
        Stdio::piped(),
    );
    let (mut prompt, mut keyboard) = ([0; 2], asking.stdin.take().unwrap());
    asking.stdout.as_mut().unwrap().read_exact(&mut prompt).unwrap();
    keyboard.write_all(b"yes\n").unwrap();
    assert_eq!(
        Ran::of(&asking.wait_with_output().unwrap()).with_code(0).stdout,
        "got yes\n"
    );
}

#[tokio::test]
async fn a_slow_reader_slows_the_task_down_and_loses_nothing_when_the_leader_dies() {
    let mut cluster = start(3, 1).await;
    // The client talks to the first node.
    wait_until_blocking(
        "a transfer",
        SOON,
        || pando(&cluster, "cluster transfer n1"),
        |ran| ran.code == Some(0),
    );
    let sent = bytes(6_000_000);
    let mut client = run(&cluster, &[], "cat; touch done", file(&cluster, &sent));
    let mut first = vec![0; 1_000_000];
    client.stdout.as_mut().unwrap().read_exact(&mut first).unwrap();
    cluster.node("n1").kill();
    cluster.leader().await;
    assert!(!cluster.folder().join("done").exists());
    let ran = client.wait_with_output().unwrap();
    assert!(
        ran.status.success() && [first, ran.stdout].concat() == sent,
        "{}",
        String::from_utf8_lossy(&ran.stderr)
    );
}

#[tokio::test]
async fn a_repeated_task_gets_its_whole_input_again() {
    let mut cluster = start(1, 2).await;
    let script = "wc -c; test -e node && exit; echo $PANDO_NODE > part; mv part node; sleep infinity";
    let client = run(&cluster, &["--retry"], script, file(&cluster, &bytes(999_999)));
    let node = || fs::read_to_string(cluster.folder().join("node"));
    let node = wait_until_blocking("the first run", SOON, node, Result::is_ok).unwrap();
    cluster.node(node.trim()).kill();
    let ran = Ran::of(&client.wait_with_output().unwrap()).with_code(0);
    assert!(
        ran.stdout.ends_with("1000000\n") && ran.stderr.contains("retry 1"),
        "{ran:#?}"
    );
}

#[tokio::test]
async fn a_repeated_task_gets_the_files_of_its_first_attempt() {
    let mut cluster = start(1, 2).await;
    let folder = cluster.folder().to_owned();
    fs::write(folder.join("step"), "first\n").unwrap();
    let script = "cat step; cd $0; test -e node && exit; echo $PANDO_NODE > part; mv part node; sleep infinity";
    let mut command = cluster.cli_command(&["run", "-n", "--retry", "--file", "step", "--", "sh", "-c", script]);
    let client = command.arg(&folder).stdout(Stdio::piped()).spawn().unwrap();
    let node = || fs::read_to_string(folder.join("node"));
    let node = wait_until_blocking("the first run", SOON, node, Result::is_ok).unwrap();
    fs::write(folder.join("step"), "edited\n").unwrap();
    cluster.node(node.trim()).kill();
    let ran = Ran::of(&client.wait_with_output().unwrap()).with_code(0);
    assert!(ran.stdout.ends_with("first\n"), "{ran:#?}");
}

#[tokio::test]
async fn a_task_whose_standard_error_cannot_be_written_does_not_count_as_a_success() {
    let cluster = start(1, 1).await;
    let full = File::options().write(true).open("/dev/full").unwrap();
    let mut command = cluster.cli_command(&["run", "-n", "--", "sh", "-c", "echo lost >&2"]);
    assert_eq!(command.stderr(full).status().unwrap().code(), Some(1));
}
