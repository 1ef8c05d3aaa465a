//! Suggestions for misspelled keys and values.

/// The known word that looks most like `word`, if one does.
pub(crate) fn nearest<'w>(word: &str, known: impl Iterator<Item = &'w str>) -> Option<String> {
    // A word much longer than any of ours is no slip of the finger, and the measure takes the square of its length.
    let word: String = word.chars().take(40).collect::<String>().to_lowercase();
    known
        .map(|candidate| (likeness(&word, &candidate.to_lowercase()), candidate))
        .filter(|(likeness, _)| *likeness >= ALIKE)
        .max_by(|(a, _), (b, _)| a.total_cmp(b))
        .map(|(_, candidate)| candidate.to_owned())
}

/// Our key for one that systemd, Compose, Nomad or Kubernetes has, if it is among the `known` ones.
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

/// What to do instead of a key that other supervisors have and Pando has not.
pub(super) fn advice_for(word: &str) -> Option<&'static str> {
    match word.to_lowercase().replace(['_', '-'], "").as_str() {
        "hidden" => Some("`pando spec` shows this value only to an admin: write the value here"),
        _ => None,
    }
}

/// Whether at most one letter is wrong, missing, added or swapped. Case does not count.
pub(super) fn is_one_slip_from(word: &str, known: &str) -> bool {
    word.len() <= known.len() + 4 && strsim::damerau_levenshtein(&word.to_lowercase(), &known.to_lowercase()) <= 1
}

/// From 0 to 1. One slip always counts as alike: the measure is too strict with words of two or three letters.
fn likeness(word: &str, candidate: &str) -> f64 {
    let likeness = strsim::jaro_winkler(word, candidate);
    if is_one_slip_from(word, candidate) { likeness.max(ALIKE) } else { likeness }
}

/// Words less alike than this do not look alike to a person.
const ALIKE: f64 = 0.8;
