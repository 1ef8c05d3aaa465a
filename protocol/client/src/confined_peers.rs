//! Recognizes the confined processes that connect to a Unix socket of Pando, because Landlock does not stop them.
//!
//! The kernel does not show whether Landlock confines a process. So a node gives each confined process two marks that
//! it cannot remove: the flag `no_new_privs`, and a hard `RLIMIT_LOCKS`, which Linux does not enforce.

use std::fs;

use tokio::net::UnixStream;

/// Whether the process at the other end of a connection may be a confined child of any node on this machine.
pub fn may_be_confined(connection: &UnixStream) -> bool {
    match connection.peer_cred().map(|peer| peer.pid()) {
        // A process that has ended may have passed its connection on. That matters only if some process is confined.
        Ok(Some(pid @ 1..)) => is_confined(&pid.to_string()).unwrap_or_else(is_any_confined),
        // A process outside this PID namespace is no child of a node in it.
        Ok(_) => false,
        Err(_) => true,
    }
}

/// It is `None` if the process is gone.
fn is_confined(pid: &str) -> Option<bool> {
    let has_hard_limit = values_in(pid, "limits", "Max file locks")?.get(1)? != "unlimited";
    Some(has_hard_limit && values_in(pid, "status", "NoNewPrivs:")? == ["1"])
}

fn is_any_confined() -> bool {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.any(|name| name.parse::<u32>().is_ok() && is_confined(&name) == Some(true))
}

/// The words after `key` in a file of a process.
fn values_in(pid: &str, file: &str, key: &str) -> Option<Vec<String>> {
    let bytes = fs::read(format!("/proc/{pid}/{file}")).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    let values = text.lines().find_map(|line| line.strip_prefix(key))?;
    Some(values.split_whitespace().map(String::from).collect())
}
