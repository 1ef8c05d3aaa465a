//! Builds advice for unknown keys in a spec file.
//! It covers the keys of tools such as systemd and Compose, and the placeholder `hidden`, which `pando spec` prints in
//! place of a secret.

/// Translates a key of systemd, Compose, Nomad or Kubernetes into Pando's key, such as `replicas` into `count`. Returns
/// `None` unless the result is among the `known` keys.
pub(super) fn our_word_for<'w>(word: &str, mut known: impl Iterator<Item = &'w str>) -> Option<String> {
    let ours = match word.to_lowercase().replace(['_', '-'], "").as_str() {
        "liveness" | "livenessprobe" | "healthcheck" | "health" | "watchdogsec" => "alive",
        "readiness" | "readinessprobe" | "startupprobe" => "ready",
        "dependson" | "requires" | "wants" => "after",
        "memlimit" | "memorymax" => "memory",
        "pidslimit" | "tasksmax" => "processes",
        "limitnofile" | "nofile" => "open_files",
        "rollingupdate" | "updateconfig" => "update",
        "replicas" => "count",
        "environment" => "env",
        "envfile" | "envfiles" | "environmentfile" | "dotenv" => "env_file",
        "volumes" => "mounts",
        "networkmode" => "network",
        "stopasgroup" | "killmode" => "stop_group",
        "vars" | "variable" => "variables",
        "maxsurge" | "surge" => "extra",
        "workingdir" | "workingdirectory" | "workdir" | "directory" => "cwd",
        "execstart" | "cmd" | "entrypoint" => "command",
        "httpheaders" | "header" => "headers",
        "periodseconds" | "period" => "every",
        "timeoutseconds" => "timeout",
        "failurethreshold" | "retries" => "failures",
        _ => return None,
    };
    known.find(|key| *key == ours).map(str::to_owned)
}

/// Advice for a key that cannot be used in a spec file.
pub(super) fn advice_for(word: &str) -> Option<&'static str> {
    match word.to_lowercase().replace(['_', '-'], "").as_str() {
        "hidden" => Some("`pando spec` shows this value only to an admin: write the value here"),
        _ => None,
    }
}
