//! Tests that heavy load ends no lease and no child.

use std::io::Write;
use std::time::Duration;

use pando_tests::cluster::{Cluster, Options, SOON, sleepers};
use pando_tests::needs;
use pando_tests::overload::Overload;
use pando_tests::wait::wait_until;
use rustix::process::Pid;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the whole machine; `.ci/long load` runs it"]
async fn a_mixed_load_of_jobs_readers_and_messages_loses_no_child() {
    if !needs::programs(&["setsid"]) {
        return;
    }
    let _alone = crate::MACHINE.lock().await;
    let load = Overload {
        slots: 32,
        jobs: 2_000,
        waiting_trees: 1,
        readers: 10,
        loops: 1,
        time: Duration::from_secs(10),
    };
    let outcome = load.run().await;
    assert_eq!(outcome.losses, 0);
    let failed: Vec<_> = outcome
        .commands
        .iter()
        .filter(|command| command.answered.is_err())
        .collect();
    assert!(failed.is_empty(), "{failed:#?}");
    assert!(
        outcome.messages > 0 && outcome.starts > 96,
        "{} messages, {} starts",
        outcome.messages,
        outcome.starts
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the whole machine; `.ci/long load` runs it"]
async fn the_full_load_costs_no_child_and_no_election() {
    if !needs::programs(&["setsid"]) {
        return;
    }
    let _alone = crate::MACHINE.lock().await;
    let outcome = Overload::full(Duration::from_secs(60)).run().await;
    assert_eq!((outcome.losses, outcome.elections), (0, 0));
    assert_eq!(
        outcome
            .commands
            .iter()
            .find_map(|command| command.answered.as_ref().err()),
        None
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the whole machine; `.ci/long load` runs it"]
async fn only_children_and_the_threads_for_beats_and_votes_keep_the_priority_of_the_node() {
    let _alone = crate::MACHINE.lock().await;
    let prefix = |_: &str| ["nice", "-n", "1"].map(String::from).to_vec();
    let mut cluster = Cluster::with(Options {
        voters: 1,
        prefix,
        ..Options::default()
    })
    .await;
    cluster.bring_up(&sleepers("name = 't'", &["a"])).await;
    cluster.done(&["logs", "/t/a"]);

    let node = format!("/proc/{}", cluster.node("n1").pid());
    let (_, usual) = name_and_nice(&node).unwrap();
    let threads = std::fs::read_dir(format!("{node}/task")).unwrap();
    let folders: Vec<_> = threads
        .filter_map(|thread| thread.ok()?.path().into_os_string().into_string().ok())
        .collect();
    let threads = folders.iter().filter_map(|folder| name_and_nice(folder));
    let mut urgent: Vec<String> = threads
        .filter(|(_, nice)| *nice <= usual)
        .map(|(name, _)| name)
        .collect();
    urgent.sort();
    // The first and the last one write votes and log entries to disk. The lines of the log must not pile up either.
    assert_eq!(urgent, ["pando-lease", "pando-node", "pando-stderr", "pando-storage"]);
    let child = cluster.row("/t/a").await.pid.unwrap();
    assert_eq!(name_and_nice(&format!("/proc/{child}")), Some(("sleep".into(), usual)));

    let rules = folders
        .iter()
        .find(|folder| name_and_nice(folder) == Some(("pando-rules".into(), usual + 1)));
    let status = || std::fs::read_to_string(format!("{}/status", rules.unwrap())).unwrap();
    let switches = || {
        status()
            .lines()
            .filter(|line| line.contains("ctxt_switches"))
            .collect::<String>()
    };
    let before = switches();
    cluster.done(&["stop", "/t/a"]);
    wait_until(
        "the thread of the rules to run",
        SOON,
        async || switches(),
        |now| *now != before,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the whole machine; `.ci/long load` runs it"]
async fn children_that_use_the_processor_in_every_slot_cost_no_lease() {
    let _alone = crate::MACHINE.lock().await;
    let flags = vec!["--slots=64".into()];
    let mut cluster = Cluster::with(Options {
        flags,
        ..Options::shipped_timers()
    })
    .await;
    let jobs = "id = 'job'\ncount = 192\nrestart = 'transient'\n\
                command = ['bash', '-c', 'read < go; while [ $SECONDS -lt $((${end:=$SECONDS} + 6)) ]; do :; done']";
    let go = cluster.folder().join("go");
    rustix::fs::mkfifoat(rustix::fs::CWD, &go, 0o600.into()).unwrap();
    cluster
        .bring_up(&format!(
            "name = 't'\n[[children]]\n{jobs}\ncwd = {:?}",
            cluster.folder()
        ))
        .await;
    let (home, child) = (
        cluster.home("/t/job/0").await,
        cluster.row("/t/job/0").await.pid.unwrap(),
    );
    let (node, guard) = (cluster.node(&home).pid(), cluster.node(&home).guard());
    let session = |pid: u32| {
        rustix::process::getsid(Pid::from_raw(pid.cast_signed()))
            .unwrap()
            .as_raw_pid()
    };
    assert_eq!(
        [child, guard, node].map(session),
        [guard, guard, node].map(u32::cast_signed)
    );
    if !shares_the_processor_between_sessions() {
        return;
    }

    let mut pipe = std::fs::File::options().read(true).write(true).open(go).unwrap();
    pipe.write_all(&[b'\n'; 192]).unwrap();
    wait_until(
        "the jobs to end",
        SOON,
        async || cluster.row("/t").await.configured,
        |left| *left == 0,
    )
    .await;
    assert!(cluster.node_rows().await.iter().all(|node| node.losses == 0));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the whole machine; `.ci/long load` runs it"]
async fn a_thousand_cron_jobs_at_one_time_cost_no_lease_and_no_child() {
    let _alone = crate::MACHINE.lock().await;
    let flags = vec!["--slots=2000".into()];
    let cluster = Cluster::with(Options {
        voters: 1,
        flags,
        ..Options::shipped_timers()
    })
    .await;
    cluster.bring_up(&sleepers("name = 't'", &["a"])).await;
    let before = cluster.row("/t/a").await.pid;
    let done = cluster.folder().join("done");
    std::fs::create_dir(&done).unwrap();
    let job = |number| {
        format!(
            "[[children]]\nid = 'j{number}'\ncron = '*/10 * * * * *'\ncommand = ['touch', '{number}']\ncwd = {done:?}\n"
        )
    };
    cluster
        .apply(&format!("name = 'jobs'\n{}", String::from_iter((0..1_000).map(job))))
        .await;

    let finished = async || std::fs::read_dir(&done).unwrap().count();
    wait_until("all jobs to run", SOON * 4, finished, |count| *count == 1_000).await;
    assert_eq!(cluster.row("/t/a").await.pid, before);
    assert_eq!(cluster.node_rows().await[0].losses, 0);
}

/// Linux does so only with autogroups, and only outside of a cgroup with the CPU controller.
fn shares_the_processor_between_sessions() -> bool {
    let read = |file| std::fs::read_to_string(file).unwrap_or_default();
    let cgroups = read("/proc/self/cgroup");
    // The root of a container's namespace has the file `cgroup.type`.
    read("/proc/sys/kernel/sched_autogroup_enabled").trim() == "1"
        && cgroups
            .lines()
            .filter(|line| line.contains("cpu") || line.starts_with("0:"))
            .all(|line| line.ends_with(":/"))
        && !["/sys/fs/cgroup/cgroup.type", "/.dockerenv"]
            .iter()
            .any(|file| std::path::Path::new(file).exists())
}

fn name_and_nice(folder: &str) -> Option<(String, i32)> {
    let stat = std::fs::read_to_string(format!("{folder}/stat")).ok()?;
    let (name, rest) = stat.split_once('(')?.1.rsplit_once(')')?;
    Some((name.to_owned(), rest.split_whitespace().nth(16)?.parse().ok()?))
}
