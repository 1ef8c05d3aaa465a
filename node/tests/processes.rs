//! Tests of the guard, its reapers and the node's calls to them, with real processes.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a test keeps no lease"
)]

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Command as StdCommand;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pando_node_guard::messages::{FromGuard, Renewal};
use pando_node_guard::{BootTime, GuardLock, find_marked, mark};
use pando_node_runner::children::{ChildOptions, ChildProcesses};
use pando_node_runner::{ChildEvent, ChildOrder, Processes, RunStart, logs};
use pando_protocol::cause::{Exit, ExitHow, OutOfMemory};
use pando_protocol::ids::{Incarnation, Path, SessionId};
use pando_protocol::mail::{DeliveredMessage, Readiness, Settlement, WorkerResult};
use pando_protocol::session::Observation;
use pando_protocol::spec::{Command, MailboxSpec, ProcessSpec, Ready, Shutdown, Signal};
use pando_protocol::worker::{FromWorker, ToWorker};
use tempfile::TempDir;
use tokio::sync::mpsc;

const PROGRAM: &str = env!("CARGO_BIN_EXE_pando-node");
const LIMIT: Duration = Duration::from_secs(60);
const SESSION: SessionId = SessionId(1);

#[tokio::test]
async fn an_exit_is_reported_with_code_signal_and_last_error_lines() {
    let mut node = Node::launch().await;
    let exit = node.run_to_end(1, &sh("echo one; echo two >&2; exit 3")).await;
    assert_eq!((&exit.how, exit.stderr.as_deref()), (&ExitHow::Code(3), Some("two")));
    assert!(exit.healthy.is_some() && exit.ran < LIMIT && exit.out_of_memory == OutOfMemory::No);
    let exit = node.run_to_end(2, &sh("echo two >&2; kill -SEGV $$")).await;
    assert_eq!(exit.how, ExitHow::Signal(Signal(11)));
    assert_eq!(exit.stderr.as_deref(), Some("two"));
    node.leave().await;
}

#[tokio::test]
async fn a_failed_start_says_why() {
    let mut node = Node::launch().await;
    let mut missing = sh("");
    missing.command = Command {
        program: "no-such-program".into(),
        args: Vec::new(),
    };
    let mut folder = sh("");
    folder.cwd = Some("/no/such/folder".into());
    let mut forbidden = sh("");
    forbidden.command = Command {
        program: "/etc/passwd".into(),
        args: Vec::new(),
    };
    let mut script = sh("");
    script.command = Command {
        program: "./script".into(),
        args: Vec::new(),
    };
    let own = node.data.path().join("work/shop/web");
    fs::create_dir_all(&own).unwrap();
    fs::write(own.join("script"), "#!/no/such/interpreter\n").unwrap();
    fs::set_permissions(own.join("script"), fs::Permissions::from_mode(0o755)).unwrap();
    for (number, spec, expected) in [
        (
            1,
            missing,
            "no program \"no-such-program\" in the PATH of n1".to_owned(),
        ),
        (
            2,
            folder,
            "cannot enter the working folder /no/such/folder: No such file".to_owned(),
        ),
        (3, forbidden, "cannot run /etc/passwd: Permission denied".to_owned()),
        (4, script, "cannot run ./script: the interpreter".to_owned()),
    ] {
        let exit = node.run_to_end(number, &spec).await;
        let ExitHow::StartFailed(why) = &exit.how else {
            panic!("{exit:?}")
        };
        assert!(why.contains(&expected), "{why}");
        assert_eq!(exit.ran, Duration::ZERO);
        // Where a program was looked for is evidence: it stands beside the message and not in it.
        let evidence = exit.stderr.unwrap_or_default();
        assert_eq!(evidence.starts_with("the PATH of n1: /"), number == 1, "{evidence}");
        assert!(!why.contains(":/"), "{why}");
    }
    node.leave().await;
}

#[tokio::test]
async fn a_failed_start_explains_shell_syntax_and_quotes_odd_paths() {
    let mut node = Node::launch().await;
    let cases = [
        ("~/bin/x", "/", "~ and $NAME are not expanded"),
        ("$HOME/x", "/", "~ and $NAME are not expanded"),
        ("sleep 1000", "/", r#"no shell is involved: write ["sleep", "1000"]"#),
        ("/bin/sleep 5 | cat", "/", r#"write ["sh", "-c", "/bin/sleep 5 | cat"]"#),
        ("PORT=80", "/", "set variables with the key env"),
        ("/no\x1b[2J", "/", r#"no such program: "/no\u{1b}[2J""#),
        ("true", "/no\nfolder", r#"the working folder "/no\nfolder": No such"#),
    ];
    for (number, (program, cwd, expected)) in (1..).zip(cases) {
        let command = Command {
            program: program.into(),
            args: Vec::new(),
        };
        let exit = node
            .run_to_end(
                number,
                &ProcessSpec {
                    command,
                    cwd: Some(cwd.into()),
                    ..sh("")
                },
            )
            .await;
        assert!(
            matches!(&exit.how, ExitHow::StartFailed(why) if why.contains(expected)),
            "{exit:?}"
        );
    }
    node.leave().await;
}

/// A server that needs a moment to save when it gets SIGTERM.
fn saving_server(wrapper: &str) -> ProcessSpec {
    let server = "trap 'trap \"\" TERM; sleep 0.2; echo saved >&2; exit' TERM; trap 'echo reloaded >&2' HUP; \
                  echo up $PANDO_INCARNATION; while :; do sleep 0.01; done";
    ProcessSpec {
        env: [("SERVER".into(), server.into())].into(),
        shutdown: Shutdown::Infinity,
        ..sh(wrapper)
    }
}

#[tokio::test]
async fn a_server_started_by_a_shell_wrapper_gets_its_grace_period() {
    let mut node = Node::launch().await;
    let cases = [
        (r#"sh -c "$SERVER"; echo over"#, None),
        (r#"sh -c "$SERVER" | cat"#, None),
        (r#"setsid sh -c "$SERVER" & wait"#, None),
        (r#"sh -c "$SERVER"; echo over"#, Some(Signal::TERM)),
        (r#"sh -c "$SERVER"; echo over"#, Some(Signal(1))),
    ];
    for (number, (wrapper, signal)) in (1..).zip(cases) {
        node.start(number, &saving_server(wrapper));
        node.pid_of(number).await;
        node.wait_for_line(&format!("up {number}")).await;
        match signal {
            Some(signal) => _ = node.signal(Incarnation(number), signal).await.unwrap(),
            None => node.children.order(ChildOrder::Stop(Incarnation(number))),
        }
        let exit = node.exit_of(number).await;
        let said = exit.stderr.unwrap();
        assert!(
            said.contains("saved") && exit.left_behind == 0,
            "{wrapper}, {signal:?}: {said}"
        );
    }
    node.leave().await;
}

#[tokio::test]
async fn a_signal_that_the_main_process_handles_reaches_no_other_process() {
    let mut node = Node::launch().await;
    node.start(1, &sh("sleep 600 & trap 'sleep 0.1; exit 7' HUP; echo up; wait"));
    node.pid_of(1).await;
    node.wait_for_line("up").await;
    node.signal(Incarnation(1), Signal(1)).await.unwrap();
    let exit = node.exit_of(1).await;
    assert_eq!(
        (exit.how, exit.left_behind),
        (ExitHow::Code(7), 1),
        "the sleep lived until it was killed"
    );
    node.leave().await;
}

#[tokio::test]
async fn a_subprocess_that_ignores_the_stop_signal_is_killed_after_the_grace_period() {
    let mut node = Node::launch().await;
    let grace = Duration::from_millis(500);
    let spec = sh("(trap '' TERM; echo up; exec sleep 600); echo over");
    node.start(
        1,
        &ProcessSpec {
            shutdown: Shutdown::Grace(grace),
            ..spec
        },
    );
    node.wait_for_line("up").await;
    let asked = Instant::now();
    node.children.order(ChildOrder::Stop(Incarnation(1)));
    assert_eq!(node.exit_of(1).await.how, ExitHow::Signal(Signal::TERM));
    assert!(asked.elapsed() >= grace && node.left().is_empty());
    node.leave().await;
}

#[tokio::test]
async fn helpers_in_sessions_of_their_own_die_with_the_main_process() {
    let mut node = Node::launch().await;
    let script = "setsid sleep 600 & setsid sh -c 'setsid sleep 600 & sleep 600' & \
                  until [ $(grep -lsz PANDO_MARK=$PANDO_MARK /proc/[0-9]*/environ | wc -l) -ge 5 ]; do :; done; exit 4";
    let exit = node.run_to_end(1, &sh(script)).await;
    assert_eq!(exit.how, ExitHow::Code(4));
    assert!(node.left().is_empty(), "gone before the exit was reported");
    node.leave().await;
}

#[tokio::test]
async fn a_child_inherits_no_descriptors_signal_masks_or_session_from_its_node() {
    let mut node = Node::launch().await;
    let script = "env | cut -d= -f1 | sort | tr '\\n' ' '; echo; ls /proc/self/fd | tr '\\n' ' '; echo; \
                  cat /proc/self/oom_score_adj; grep -E 'Sig(Blk|Ign)' /proc/self/status | cut -f2; pwd; \
                  readlink /proc/self/fd/0; ps -o pgid= -p $$ | tr -d ' '; echo $$; ps -o sid= -p $$ | tr -d ' '";
    let exit = node.run_to_end(1, &sh(script)).await;
    assert_eq!(exit.how, ExitHow::Code(0), "{:?}", exit.stderr);
    let lines = node.wait_for_lines(10).await;
    let names: BTreeSet<&str> = lines[0].split_whitespace().collect();
    // The shell adds the last three by itself.
    let allowed = "PATH HOME LANG TZ PANDO_PATH PANDO_INCARNATION PANDO_NODE PANDO_TREE PANDO_SESSION PANDO_MARK PWD OLDPWD \
                   SHLVL _";
    assert!(
        names
            .iter()
            .all(|name| allowed.split_whitespace().any(|known| known == *name)),
        "{names:?}"
    );
    // The fourth is the folder that `ls` reads.
    assert_eq!(lines[1].trim(), "0 1 2 3");
    assert_eq!(lines[2..4], ["500", "0000000000000000"]);
    // The C library keeps 32 and 33 for itself, and lets nobody reset them.
    let ignored = u64::from_str_radix(&lines[4], 16).unwrap() & !(0b11 << 31);
    assert_eq!(ignored, 0, "{}", lines[4]);
    assert_eq!(
        PathBuf::from(&lines[5]),
        node.data.path().join("work/shop/web").canonicalize().unwrap()
    );
    assert_eq!(lines[6], "/dev/null");
    assert_eq!(lines[7], lines[8], "a process group of its own");
    // The session is 0 if its leader is outside of this PID namespace, and `getsid` of rustix panics then.
    let own = fs::read_to_string("/proc/self/stat").unwrap();
    let own_session = own.rsplit_once(')').unwrap().1.split_whitespace().nth(3).unwrap();
    assert_ne!(lines[9], own_session, "not the session of the node");
    node.leave().await;
}

#[tokio::test]
async fn a_stop_sends_the_stop_signal_and_kills_after_the_grace_period() {
    let mut node = Node::launch().await;
    let mut polite = sh("trap 'exit 0' TERM; echo up; while :; do sleep 0.01; done");
    polite.shutdown = Shutdown::Grace(LIMIT);
    node.start(1, &polite);
    node.wait_for_line("up").await;
    node.children.order(ChildOrder::Stop(Incarnation(1)));
    assert_eq!(node.exit_of(1).await.how, ExitHow::Code(0));

    let mut deaf = sh("trap '' TERM; echo deaf; while :; do sleep 0.01; done");
    deaf.shutdown = Shutdown::Grace(Duration::from_millis(200));
    node.start(2, &deaf);
    node.wait_for_line("deaf").await;
    let asked = Instant::now();
    node.children.order(ChildOrder::Stop(Incarnation(2)));
    let exit = node.exit_of(2).await;
    assert_eq!(
        (exit.how, exit.out_of_memory),
        (ExitHow::Signal(Signal::KILL), OutOfMemory::No)
    );
    assert!(asked.elapsed() >= Duration::from_millis(200));
    node.leave().await;
}

#[tokio::test]
async fn a_signal_reaches_the_main_process_and_is_refused_without_one() {
    let mut node = Node::launch().await;
    node.start(1, &sh("trap 'exit 9' USR1; echo up; while :; do sleep 0.01; done"));
    let pid = node.pid_of(1).await;
    node.wait_for_line("up").await;
    assert_eq!(node.signal(Incarnation(1), Signal(10)).await, Some(pid));
    assert_eq!(node.exit_of(1).await.how, ExitHow::Code(9));
    let refused = node.signal(Incarnation(1), Signal(10)).await;
    assert_eq!(refused, None);
    node.leave().await;
}

#[tokio::test]
async fn the_guard_kills_all_processes_of_a_session_at_its_kill_time() {
    let mut node = Node::launch().await;
    node.start(1, &sh("setsid sleep 600 & sleep 600"));
    node.pid_of(1).await;
    let kill_at = BootTime::now();
    // A renewal takes nothing back, so the session needs a kill time of its own from the start.
    let session = SessionId(2);
    node.children.order(ChildOrder::Renew(
        session,
        Renewal::lasting(BootTime::now(), Duration::from_secs(3)),
    ));
    node.start_under(session, 2, &sh("setsid sleep 600 & sleep 600"));
    node.pid_of(2).await;
    node.wait_for("the fence", |event| {
        *event == ChildEvent::Guard(FromGuard::Fenced { session })
    })
    .await;
    assert!(BootTime::now().since(kill_at) >= Duration::from_secs(3));
    assert_eq!(node.exit_of(2).await.how, ExitHow::Signal(Signal::KILL));
    node.wait_for("the end", |event| {
        *event == ChildEvent::Guard(FromGuard::Gone { session })
    })
    .await;
    node.children
        .order(ChildOrder::Renew(session, Renewal::lasting(BootTime::now(), LIMIT)));
    node.start_under(session, 3, &sh("sleep 600"));
    node.wait_for("the refusal", |event| {
        matches!(
            event,
            ChildEvent::Observed(Observation::NeverStarted {
                incarnation: Incarnation(3),
                ..
            })
        )
    })
    .await;
    node.children.order(ChildOrder::EndSession(SESSION));
    assert_eq!(node.exit_of(1).await.how, ExitHow::Signal(Signal::KILL));
    node.wait_for("the end of the first", |event| {
        *event == ChildEvent::Guard(FromGuard::Gone { session: SESSION })
    })
    .await;
    assert!(node.left().is_empty());
    node.leave().await;
}

#[tokio::test]
async fn if_a_reaper_is_killed_its_descendants_are_killed_and_the_exit_is_reported_as_reaper_lost() {
    let mut node = Node::launch().await;
    node.start(
        1,
        &sh("setsid sh -c 'setsid sleep 600 & sleep 600' & echo up; sleep 600"),
    );
    let pid = node.pid_of(1).await;
    node.wait_for_line("up").await;
    kill(parent(pid), "KILL");
    let exit = node.exit_of(1).await;
    assert_eq!(exit.how, ExitHow::ReaperLost);
    assert!(node.left().is_empty());
    let exit = node.run_to_end(2, &sh("exit 0")).await;
    assert_eq!(exit.how, ExitHow::Code(0), "the guard goes on");
    node.leave().await;
}

#[tokio::test]
async fn a_stopped_reaper_does_not_hold_up_a_kill() {
    let mut node = Node::launch().await;
    node.start(1, &sh("sleep 600"));
    let pid = node.pid_of(1).await;
    kill(parent(pid), "STOP");
    node.children.order(ChildOrder::Kill(Incarnation(1)));
    assert_eq!(node.exit_of(1).await.how, ExitHow::Signal(Signal::KILL));
    assert!(node.left().is_empty());
    node.leave().await;
}

#[tokio::test]
async fn if_the_guard_dies_all_children_are_killed_and_the_node_keeps_the_data_folder_locked() {
    let mut node = Node::launch().await;
    node.start(
        1,
        &sh("setsid sh -c 'setsid sleep 600 & sleep 600' & echo up; sleep 600"),
    );
    let pid = node.pid_of(1).await;
    node.wait_for_line("up").await;
    kill(parent(parent(pid)), "KILL");
    node.wait_for("the loss", |event| {
        *event == ChildEvent::GuardLost { nothing_left: true }
    })
    .await;
    assert!(node.left().is_empty());
    assert!(GuardLock::acquire(node.data.path(), Duration::ZERO).is_err());
    assert_eq!(node.signal(Incarnation(1), Signal::TERM).await, None);
}

#[tokio::test]
async fn if_the_guard_dies_even_a_reaper_suspended_by_sigstop_is_killed() {
    let mut node = Node::launch().await;
    node.start(1, &sh("setsid sleep 600 & sleep 600"));
    let pid = node.pid_of(1).await;
    let reaper = parent(pid);
    let guard = parent(parent(pid));
    kill(reaper, "STOP");
    kill(guard, "KILL");
    node.wait_for("the loss", |event| {
        *event == ChildEvent::GuardLost { nothing_left: true }
    })
    .await;
    assert!(node.left().is_empty());
}

#[tokio::test]
async fn a_hung_guard_does_not_block_the_shutdown_of_its_node() {
    let mut node = Node::launch().await;
    node.start(1, &sh("setsid sleep 600 & echo up; sleep 600"));
    let pid = node.pid_of(1).await;
    node.wait_for_line("up").await;
    kill(parent(parent(pid)), "STOP");
    let gone = tokio::time::timeout(LIMIT, node.children.shutdown(Duration::from_millis(100)));
    gone.await.expect("the node waits for a guard that hangs").unwrap();
    assert!(node.left().is_empty());
}

#[tokio::test]
async fn an_event_after_the_end_of_the_runner_does_not_turn_a_shutdown_into_a_death() {
    let mut node = Node::launch().await;
    let stopped = node.data.path().join("stopped");
    let script = format!("trap 'touch {stopped:?}; exit' TERM; echo up; while :; do sleep 0.01; done");
    let mut polite = sh(&script);
    polite.shutdown = Shutdown::Grace(LIMIT);
    node.start(1, &polite);
    node.wait_for_line("up").await;
    node.events.close();
    node.start_at("/shop/other", 2, &sh("true"));
    tokio::time::sleep(Duration::from_millis(300)).await;
    node.children.shutdown(LIMIT).await.unwrap();
    assert!(stopped.exists(), "the child was killed without its stop signal");
    assert!(node.left().is_empty());
}

#[tokio::test]
async fn if_the_node_dies_all_children_are_killed_before_the_data_folder_is_unlocked() {
    let mut node = Node::launch().await;
    node.start(
        1,
        &sh("setsid sh -c 'trap \"\" TERM; sleep 600' & trap '' TERM; sleep 600"),
    );
    node.pid_of(1).await;
    let Node {
        data,
        mark,
        children,
        events,
    } = node;
    drop((children, events));
    let lock = tokio::task::spawn_blocking({
        let data = data.path().to_owned();
        move || GuardLock::acquire(&data, LIMIT)
    });
    lock.await.unwrap().unwrap();
    assert!(find_marked(&mark).unwrap().is_empty(), "gone before the lock was free");
}

#[tokio::test]
async fn a_probe_makes_a_child_ready_and_leaves_no_process_behind() {
    let mut node = Node::launch().await;
    let mut spec = sh("echo 1 > ready; sleep 600");
    spec.ready = Ready::Exec {
        command: shell("setsid sleep 600 & test -e ready"),
        within: LIMIT,
        interval: Duration::from_millis(10),
    };
    node.start(1, &spec);
    let pid = node.pid_of(1).await;
    node.wait_for("ready", |event| {
        matches!(
            event,
            ChildEvent::Observed(Observation::Ready {
                incarnation: Incarnation(1),
                ..
            })
        )
    })
    .await;
    // The shell and its sleep.
    let count = node.left().len();
    assert!((1..=2).contains(&count), "{count} processes beside {pid}");
    node.leave().await;
}

#[tokio::test]
async fn a_child_that_is_not_ready_in_time_is_killed() {
    let mut node = Node::launch().await;
    let within = Duration::from_millis(200);
    let mut spec = sh("sleep 600");
    spec.ready = Ready::Exec {
        command: shell("sleep 600"),
        within,
        interval: Duration::from_millis(10),
    };
    let exit = node.run_to_end(1, &spec).await;
    assert_eq!((exit.how, exit.healthy), (ExitHow::Unready(within), None));
    assert_eq!(exit.probe_failure.as_deref(), Some("did not finish in time"));
    assert!(node.left().is_empty(), "the probe that hung is gone too");
    spec.ready = Ready::Notify { within };
    assert_eq!(node.run_to_end(2, &spec).await.how, ExitHow::Unready(within));
    node.leave().await;
}

#[tokio::test]
async fn a_child_says_that_it_is_ready_and_may_go_on_notifying() {
    let mut node = Node::launch().await;
    let mut spec = sh("");
    spec.command = own("says_ready_to_its_notify_socket");
    spec.ready = Ready::Notify { within: LIMIT };
    node.start(1, &spec);
    node.wait_for("ready", |event| {
        matches!(
            event,
            ChildEvent::Observed(Observation::Ready {
                incarnation: Incarnation(1),
                ..
            })
        )
    })
    .await;
    node.wait_for_line("all sent").await;
    node.children.order(ChildOrder::Kill(Incarnation(1)));
    assert!(node.exit_of(1).await.healthy.is_some());
    node.leave().await;
}

#[test]
#[ignore = "the child of another test"]
fn says_ready_to_its_notify_socket() {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    let Ok(name) = std::env::var("NOTIFY_SOCKET") else {
        return;
    };
    let address = SocketAddr::from_abstract_name(name.strip_prefix('@').unwrap()).unwrap();
    let socket = UnixDatagram::unbound().unwrap();
    socket.send_to_addr(b"STATUS=here\nREADY=1\n", &address).unwrap();
    // More than the socket can queue.
    for _ in 0..2_000 {
        socket.send_to_addr(b"WATCHDOG=1", &address).unwrap();
    }
    println!("\nall sent");
    loop {
        std::thread::park();
    }
}

#[tokio::test]
async fn all_output_of_a_run_that_has_ended_reaches_its_log() {
    let mut node = Node::launch().await;
    node.run_to_end(1, &sh("seq 1 20000; echo wrong >&2; printf unfinished"))
        .await;
    let lines = node.wait_for_lines(20_002).await;
    assert_eq!(lines.len(), 20_002, "none is lost");
    assert!(lines.contains(&"unfinished".to_owned()) && lines.contains(&"wrong".to_owned()));
    node.run_to_end(2, &sh("echo again")).await;
    assert_eq!(node.wait_for_lines(20_003).await.pop().unwrap(), "again");
    node.leave().await;
}

#[tokio::test]
async fn a_start_with_a_repeated_or_older_incarnation_number_is_refused() {
    let mut node = Node::launch().await;
    node.run_to_end(5, &sh("exit 0")).await;
    for number in [5, 4] {
        node.start(number, &sh("exit 0"));
        node.wait_for("the refusal", |event| {
            matches!(event, ChildEvent::Observed(Observation::NeverStarted { incarnation: Incarnation(other), .. }) if *other == number)
        })
        .await;
    }
    node.leave().await;
}

#[tokio::test]
async fn many_runs_at_once_all_end_once() {
    let mut node = Node::launch().await;
    for number in 1..=40 {
        node.start_at(
            &format!("/shop/worker-{number}"),
            number,
            &sh("setsid sleep 600 & exit 1"),
        );
    }
    let mut seen = BTreeSet::new();
    while seen.len() < 40 {
        let event = node
            .wait_for("an exit", |event| matches!(event, ChildEvent::Exited { .. }))
            .await;
        let ChildEvent::Exited { incarnation, exit, .. } = event else {
            unreachable!()
        };
        assert_eq!(exit.how, ExitHow::Code(1));
        assert!(seen.insert(incarnation), "{incarnation} ended twice");
    }
    assert!(node.left().is_empty());
    node.leave().await;
}

#[tokio::test]
async fn a_real_worker_becomes_ready_and_settles_and_its_crash_names_the_started_messages() {
    let mut node = Node::launch().await;
    let mut spec = ProcessSpec {
        mailbox: Some(MailboxSpec::default()),
        ..sh("")
    };
    spec.command = own("works_on_messages");
    node.start(1, &spec);
    let mut kinds = Vec::new();
    loop {
        let event = node.wait_for("a word of the run", |_| true).await;
        kinds.extend(event_kind(&event));
        if let ChildEvent::Observed(Observation::WorkerReady { readiness, .. }) = event {
            // As many as it may have, which its mailbox says.
            assert_eq!(
                readiness,
                Readiness {
                    starts: true,
                    prefetch: u32::MAX,
                    concurrency: None
                }
            );
            break;
        }
    }
    assert_eq!(kinds, ["started", "ready", "worker ready"]);
    node.children.order(ChildOrder::Deliver(vec![
        message(1, 1, "one"),
        message(2, 1, "two"),
        message(3, 9, "for another run"),
    ]));
    let settled = node.settlements(2).await;
    let done = |hand, reply: &str| Settlement {
        hand,
        word: WorkerResult::Done {
            reply: Some(reply.into()),
        },
    };
    assert_eq!(settled, [done(1, "did one"), done(2, "did two")]);
    node.children
        .order(ChildOrder::Deliver(vec![message(4, 1, "kill"), message(5, 1, "five")]));
    let event = node
        .wait_for("an exit", |event| matches!(event, ChildEvent::Exited { .. }))
        .await;
    let ChildEvent::Exited { exit, started, .. } = event else {
        unreachable!()
    };
    assert_eq!((exit.how, started), (ExitHow::Signal(Signal::KILL), vec![4]));
    assert_eq!(
        fs::read_dir(node.data.path().join("sockets")).unwrap().count(),
        0,
        "its socket is gone"
    );
    node.leave().await;
}

#[tokio::test]
async fn a_stopped_worker_finishes_one_message_and_returns_the_other_before_it_exits() {
    let mut node = Node::launch().await;
    let mut spec = ProcessSpec {
        mailbox: Some(MailboxSpec::default()),
        ..sh("")
    };
    spec.command = own("works_on_messages");
    spec.shutdown = Shutdown::Grace(LIMIT);
    // SIGURG, which does nothing by itself: the word is enough.
    spec.stop_signal = Signal(23);
    node.start(1, &spec);
    node.wait_for("ready", |event| {
        matches!(event, ChildEvent::Observed(Observation::WorkerReady { .. }))
    })
    .await;
    node.children.order(ChildOrder::Deliver(vec![
        message(1, 1, "until stop"),
        message(2, 1, "two"),
    ]));
    node.wait_for_line("it has begun").await;
    node.children.order(ChildOrder::Stop(Incarnation(1)));
    let settled = node.settlements(2).await;
    let word = |hand| {
        settled
            .iter()
            .find(|settlement| settlement.hand == hand)
            .map(|settlement| &settlement.word)
    };
    assert!(matches!(word(1), Some(WorkerResult::Done { .. })), "{settled:?}");
    assert_eq!(word(2), Some(&WorkerResult::Returned));
    let event = node
        .wait_for("an exit", |event| matches!(event, ChildEvent::Exited { .. }))
        .await;
    let ChildEvent::Exited { exit, started, .. } = event else {
        unreachable!()
    };
    assert_eq!((exit.how, started), (ExitHow::Code(0), vec![]));
    node.leave().await;
}

#[tokio::test]
async fn a_worker_that_hangs_closes_its_socket_or_sends_invalid_lines_is_killed() {
    let mut node = Node::launch().await;
    for (number, word, expected, accused) in [
        (1, "hang", "Hung(2s)", true),
        (2, "close", "Misbehaved(\"closed its socket\")", true),
        (3, "babble", "Misbehaved(\"too many lines", false),
    ] {
        let handling_timeout = if word == "hang" { Duration::from_secs(2) } else { LIMIT };
        let mailbox = Some(MailboxSpec {
            handling_timeout,
            ..MailboxSpec::default()
        });
        node.start(
            number,
            &ProcessSpec {
                mailbox,
                command: own("works_on_messages"),
                ..sh("")
            },
        );
        let of_it = |event: &ChildEvent| matches!(event, ChildEvent::Observed(Observation::WorkerReady { incarnation, .. }) if incarnation.0 == number);
        node.wait_for("ready", of_it).await;
        node.children
            .order(ChildOrder::Deliver(vec![message(number, number, word)]));
        let event = node
            .wait_for("an exit", |event| matches!(event, ChildEvent::Exited { .. }))
            .await;
        let ChildEvent::Exited { exit, started, .. } = event else {
            unreachable!()
        };
        assert!(format!("{:?}", exit.how).starts_with(expected), "{exit:?}");
        assert_eq!(started, if accused { vec![number] } else { vec![] }, "{word}");
    }
    node.leave().await;
}

fn event_kind(event: &ChildEvent) -> Option<&'static str> {
    match event {
        ChildEvent::Observed(Observation::Started { .. }) => Some("started"),
        ChildEvent::Observed(Observation::Ready { .. }) => Some("ready"),
        ChildEvent::Observed(Observation::WorkerReady { .. }) => Some("worker ready"),
        _ => None,
    }
}

fn message(number: u64, run: u64, payload: &str) -> DeliveredMessage {
    DeliveredMessage {
        number,
        worker: web(),
        incarnation: Incarnation(run),
        id: format!("m{number}"),
        attempt: 1,
        life: 1,
        asks: true,
        headers: [].into(),
        payload: payload.into(),
    }
}

/// The command that runs one of the ignored tests here.
fn own(test: &str) -> Command {
    let program = std::env::current_exe().unwrap().to_str().unwrap().into();
    Command {
        program,
        args: ["--ignored", "--exact", "--nocapture", test].map(Into::into).into(),
    }
}

#[test]
#[ignore = "the child of other tests"]
fn works_on_messages() {
    let Some(path) = std::env::var_os("PANDO_SOCKET") else {
        return;
    };
    let stream = UnixStream::connect(path).unwrap();
    let mut lines = BufReader::new(stream.try_clone().unwrap())
        .split(b'\n')
        .map(|line| ToWorker::parse(&line.unwrap()));
    let say = |word: FromWorker| {
        let mut line = Vec::new();
        word.write(&mut line);
        (&stream).write_all(&line).unwrap();
    };
    say(FromWorker::Ready {
        starts: true,
        prefetch: None,
        concurrency: None,
    });
    while let Some(Ok(ToWorker::Message(message))) = lines.next() {
        let id = message.id;
        say(FromWorker::Started { id: id.clone() });
        match std::str::from_utf8(message.payload.bytes()).unwrap() {
            "kill" => kill(std::process::id(), "KILL"),
            "hang" => park(),
            "close" => {
                stream.shutdown(std::net::Shutdown::Both).unwrap();
                park();
            }
            "babble" => {
                (&stream).write_all("babble\n".repeat(20).as_bytes()).unwrap();
                park();
            }
            "until stop" => {
                println!("it has begun");
                let Some(Ok(ToWorker::Message(other))) = lines.next() else {
                    panic!("no other message")
                };
                assert_eq!(lines.next(), Some(Ok(ToWorker::Stop)));
                say(FromWorker::Done {
                    ids: vec![id],
                    reply: None,
                });
                return say(FromWorker::Returned { ids: vec![other.id] });
            }
            text => say(FromWorker::Done {
                ids: vec![id],
                reply: Some(format!("did {text}").as_str().into()),
            }),
        }
    }
}

fn park() {
    loop {
        std::thread::park();
    }
}

struct Node {
    data: TempDir,
    mark: String,
    children: ChildProcesses,
    events: mpsc::Receiver<ChildEvent>,
}

impl Node {
    async fn launch() -> Self {
        let data = tempfile::tempdir().unwrap();
        let mark = mark(data.path()).unwrap();
        let lock = GuardLock::acquire(data.path(), Duration::ZERO).unwrap();
        let mut options = ChildOptions::new("n1".parse().unwrap(), data.path().into(), mark.clone(), lock).unwrap();
        options.program = PROGRAM.into();
        let (children, events) = ChildProcesses::launch(options).await.unwrap();
        children.order(ChildOrder::Renew(
            SESSION,
            Renewal::lasting(BootTime::now(), Duration::from_secs(600)),
        ));
        Self {
            data,
            mark,
            children,
            events,
        }
    }

    fn start(&self, number: u64, spec: &ProcessSpec) {
        self.start_under(SESSION, number, spec);
    }

    fn start_under(&self, session: SessionId, number: u64, spec: &ProcessSpec) {
        let spec = Arc::new(spec.clone());
        self.children.order(ChildOrder::Start(RunStart {
            path: web(),
            incarnation: Incarnation(number),
            session,
            spec,
            not_before: None,
        }));
    }

    fn start_at(&self, path: &str, number: u64, spec: &ProcessSpec) {
        let path = path.parse().unwrap();
        let spec = Arc::new(spec.clone());
        self.children.order(ChildOrder::Start(RunStart {
            path,
            incarnation: Incarnation(number),
            session: SESSION,
            spec,
            not_before: None,
        }));
    }

    /// Returns the process that got the signal.
    async fn signal(&self, incarnation: Incarnation, signal: Signal) -> Option<u32> {
        let (reply, answer) = tokio::sync::oneshot::channel();
        self.children.order(ChildOrder::Signal(incarnation, signal, reply));
        Some(answer.await.ok()?.ok()?.pid)
    }

    async fn run_to_end(&mut self, number: u64, spec: &ProcessSpec) -> Exit {
        self.start(number, spec);
        self.exit_of(number).await
    }

    /// What workers settled from here on, at least so many.
    async fn settlements(&mut self, count: usize) -> Vec<Settlement> {
        let mut settled = Vec::new();
        while settled.len() < count {
            let event = self
                .wait_for("settlements", |event| matches!(event, ChildEvent::Settled { .. }))
                .await;
            let ChildEvent::Settled { settlements, .. } = event else {
                unreachable!()
            };
            settled.extend(settlements);
        }
        settled
    }

    async fn exit_of(&mut self, number: u64) -> Exit {
        let event = self.wait_for(
            "an exit",
            |event| matches!(event, ChildEvent::Exited { incarnation: Incarnation(other), .. } if *other == number),
        );
        let ChildEvent::Exited { exit, .. } = event.await else {
            unreachable!()
        };
        exit
    }

    async fn pid_of(&mut self, number: u64) -> u32 {
        let event = self.wait_for(
            "a start",
            |event| matches!(event, ChildEvent::Observed(Observation::Started { incarnation: Incarnation(other), .. }) if *other == number),
        );
        let ChildEvent::Observed(Observation::Started { pid, .. }) = event.await else {
            unreachable!()
        };
        pid
    }

    async fn wait_for(&mut self, what: &str, fits: impl Fn(&ChildEvent) -> bool) -> ChildEvent {
        let mut seen = Vec::new();
        let until = tokio::time::Instant::now() + LIMIT;
        loop {
            match tokio::time::timeout_at(until, self.events.recv()).await {
                Ok(Some(event)) if fits(&event) => return event,
                Ok(Some(event)) => seen.push(event),
                ended => panic!("{what} did not come ({ended:?}); came: {seen:#?}"),
            }
        }
    }

    async fn wait_for_line(&self, line: &str) {
        let until = Instant::now() + LIMIT;
        while !self.lines(1000).iter().any(|found| found == line) {
            assert!(Instant::now() < until, "no line {line:?} in {:?}", self.lines(1000));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Returns the log once it has this many lines. The report of an exit waits only a moment for the disk.
    async fn wait_for_lines(&self, count: usize) -> Vec<String> {
        let until = Instant::now() + LIMIT;
        loop {
            let lines = self.lines(count + 1);
            if lines.len() >= count {
                return lines;
            }
            assert!(Instant::now() < until, "the log has {} of {count} lines", lines.len());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    fn lines(&self, count: usize) -> Vec<String> {
        let lines = logs::tail(self.data.path(), &"n1".parse().unwrap(), &web(), count).unwrap();
        lines.into_iter().map(|line| line.line).collect()
    }

    fn left(&self) -> Vec<i32> {
        find_marked(&self.mark)
            .unwrap()
            .into_iter()
            .map(|pid| pid.as_raw_nonzero().get())
            .collect()
    }

    async fn leave(self) {
        tokio::time::timeout(LIMIT, self.children.shutdown(Duration::ZERO))
            .await
            .expect("all is gone in time")
            .unwrap();
        assert!(self.left().is_empty());
        // A process that another test of this program is just forking has a copy until its exec.
        GuardLock::acquire(self.data.path(), LIMIT).expect("guard and reapers are gone");
    }
}

fn web() -> Path {
    "/shop/web".parse().unwrap()
}

fn shell(script: &str) -> Command {
    Command {
        program: "sh".into(),
        args: vec!["-c".into(), script.into()],
    }
}

fn sh(script: &str) -> ProcessSpec {
    ProcessSpec::new(shell(script))
}

fn parent(pid: u32) -> u32 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    stat.rsplit_once(')')
        .unwrap()
        .1
        .split_whitespace()
        .nth(1)
        .unwrap()
        .parse()
        .unwrap()
}

fn kill(pid: u32, signal: &str) {
    let status = StdCommand::new("kill")
        .args(["-s", signal, &pid.to_string()])
        .status()
        .unwrap();
    assert!(status.success(), "kill -s {signal} {pid}");
}
