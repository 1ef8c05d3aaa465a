//! Children with the key `image`, under the real runc. `.ci/cgroups` tests their limits.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use pando_tests::cluster::{Cluster, Options, SOON};
use pando_tests::wait::wait_until;
use pando_tests::{beats, needs};
use rustix::process::Signal;

use super::health_checks::shows;
use super::{one_node, pando, spec_file};

fn can_run() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        needs::skip("only root can run containers");
    }
    is_root && needs::programs(&["runc"])
}

/// Writes the image, the script that it runs, and `t.toml`.
fn prepare(cluster: &Cluster, script: &str, keys: &str) {
    let arch = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let (mut shell, shared) = (Command::new("sh"), cluster.folder().join("shared"));
    fs::create_dir(&shared).and_then(|()| fs::set_permissions(&shared, fs::Permissions::from_mode(0o777))).unwrap();
    assert!(
        shell
            .args(["-c", include_str!("../cgroups/make-image")])
            .env("ARCH", arch)
            .current_dir(cluster.folder())
            .status()
            .unwrap()
            .success()
    );
    spec_file(cluster, "main.sh", script);
    let mounts = format!("mounts = ['/usr:ro', '{}:/shared']", shared.display());
    let child = format!("id = 'a'\nimage = 'app.tar'\nfiles = ['main.sh']\n{mounts}\n{keys}");
    spec_file(cluster, "t.toml", &format!("name = 't'\nintensity = 'unlimited'\n[[children]]\n{child}"));
}

#[tokio::test]
async fn a_container_gets_the_settings_of_its_image_and_of_its_spec() {
    if !can_run() {
        return;
    }
    let cluster = one_node().await;
    let script = "trap 'echo stopped; exit' TERM\ntouch /usr/new 2>/dev/null && echo wrote\n\
                  echo pid $$ as $(id -u) in $PWD with $A $B $PANDO_PATH\ntouch /dev/shm/up\nsleep 999 & wait";
    prepare(&cluster, script, "env.B = 'spec'\nready.exec = ['test', '-e', '/dev/shm/up']");
    pando(&cluster, "apply t.toml --wait").with_code(0);
    pando(&cluster, "stop t/a").with_code(0);
    shows(&cluster, "logs t/a", "stopped").await;
    let logs = pando(&cluster, "logs t/a").stdout;
    assert!(logs.contains("pid 1 as 1234 in /etc with image spec /t/a") && !logs.contains("wrote"), "{logs}");

    fs::remove_dir(cluster.folder().join("shared")).unwrap();
    pando(&cluster, "start t/a").with_code(0);
    shows(&cluster, "history t/a", "the container cannot start: cannot mount").await;
}

#[tokio::test]
async fn a_worker_in_a_container_handles_messages() {
    if !can_run() {
        return;
    }
    let cluster = one_node().await;
    let worker = "import json, os, socket\nlink = socket.socket(socket.AF_UNIX)\nlink.connect(os.environ['PANDO_SOCKET'])\n\
                  link.sendall(b'{\"type\": \"ready\"}\\n')\nfor line in link.makefile():\n\
                  \x20print('got', json.loads(line).get('payload'), flush=True)";
    prepare(&cluster, &format!("exec /usr/bin/python3 <<'END'\n{worker}\nEND"), "mailbox = {}\nshutdown = '100ms'");
    pando(&cluster, "apply t.toml --wait").with_code(0);
    pando(&cluster, "send t/a hello").with_code(0);
    shows(&cluster, "logs t/a", "got hello").await;
}

#[tokio::test]
async fn a_container_never_runs_twice_if_its_node_is_killed_or_hangs() {
    if !can_run() {
        return;
    }
    let mut cluster = Cluster::with(Options::short_lease()).await;
    let script =
        "trap '' TERM\nwhile :; do echo $PANDO_INCARNATION main $(date +%s%3N) >>/shared/beats; sleep 0.05; done";
    prepare(&cluster, script, "shutdown = '100ms'\nmax_node_losses = 'unlimited'");
    pando(&cluster, "apply t.toml --wait").with_code(0);
    let file = cluster.folder().join("shared/beats");
    let lives = async |least| wait_until("beats", SOON, async || beats::lives(&file), |all| all.len() >= least).await;
    for fault in ["kill", "kill with guard", "pause"] {
        let (before, home) = (lives(1).await.len(), cluster.home("/t/a").await);
        let node = cluster.node(&home);
        match fault {
            "kill" => node.kill(),
            "kill with guard" => node.kill_with_guard(),
            _ => node.signal(Signal::STOP),
        }
        lives(before + 1).await;
        if fault == "pause" {
            node.signal(Signal::CONT);
        } else {
            node.start();
        }
        cluster.all_up().await;
    }
    assert_eq!(beats::overlap(&beats::lives(&file)), None);
}
