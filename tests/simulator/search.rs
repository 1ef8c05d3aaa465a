//! Runs each seed in a fresh process, shrinks the faults of a failure, and sums up.

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::time::Instant;

use serde::{Deserialize, Serialize};

use crate::Arguments;
use crate::chances::{self, FREQUENT, PROMISES};
use crate::damage;
use crate::schedule::{self, Fault};
use crate::sightings::{self, SITUATIONS};

/// A run that has used this many seconds of processor time counts as a livelock.
const PROCESSOR_LIMIT: u64 = 300;
/// So many seeds surely include the smallest cluster.
const CHECKED_SEEDS: usize = 1_000;
/// A search with this many random schedules must reach every situation.
const BROAD_SEARCH: u64 = 200;
/// With faults of this many seconds, it must also put each promise to the test. Shorter ones end before the limits do.
const FULL_SECONDS: u64 = 30;
const ADD_A_SEED: &str = "run other seeds one at a time, and add one whose summary has it";

/// The last line that a run prints.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Outcome {
    milliseconds: u64,
    digest: u64,
    situations: BTreeSet<String>,
    /// The promises that the run could have broken.
    chances: BTreeSet<String>,
    /// The kinds of damage that have hit a voter.
    harms: BTreeSet<String>,
    /// The broken promise and the details.
    violation: Option<(String, String)>,
}

pub fn print_outcome(milliseconds: u64, digest: u64, violation: Option<&(&str, String)>) {
    let violation = violation.map(|(promise, details)| ((*promise).to_owned(), details.clone()));
    println!(
        "{}",
        serde_json::json!(Outcome {
            milliseconds,
            digest,
            situations: sightings::seen(),
            chances: chances::noted(),
            harms: damage::inflicted(),
            violation
        })
    );
}

#[derive(Default)]
struct Totals {
    schedules: u64,
    milliseconds: u64,
    failures: u64,
    /// How many schedules have reached each situation.
    situations: BTreeMap<String, u64>,
    /// How many schedules could have broken each promise.
    chances: BTreeMap<String, u64>,
    /// How many schedules have caused each kind of damage.
    harms: BTreeMap<String, u64>,
    digest: u64,
}

pub fn run(arguments: &Arguments) -> ExitCode {
    crate::c_library::end_with_closed_output();
    let needed = arguments.faults.iter().flatten().map(Fault::needed_machines).max();
    let is_too_small = |seed: &u64| Some(arguments.setup(*seed).machines.len()) < needed;
    if let Some(seed) = arguments.seeds().take(CHECKED_SEEDS).find(is_too_small) {
        let nodes = arguments.setup(seed).machines.len();
        eprintln!("error: a fault names a node that seed {seed} does not have; use n1 to n{nodes}, or another seed");
        return ExitCode::from(2);
    }
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    let jobs = arguments
        .jobs
        .unwrap_or(cores)
        .min(arguments.seeds().take(CHECKED_SEEDS).count() as u64);
    let (seeds, totals, began) = (
        Mutex::new(arguments.seeds()),
        Mutex::new(Totals::default()),
        Instant::now(),
    );
    let next_seed = || seeds.lock().expect("a lock").next();
    std::thread::scope(|threads| {
        for _ in 0..jobs {
            threads.spawn(|| {
                while let Some(seed) = next_seed() {
                    let outcome = try_seed(arguments, seed);
                    let mut totals = totals.lock().expect("a lock");
                    totals.schedules += 1;
                    totals.milliseconds += outcome.milliseconds;
                    totals.failures += u64::from(outcome.violation.is_some());
                    totals.digest ^= outcome.digest;
                    for promise in outcome.chances {
                        *totals.chances.entry(promise).or_default() += 1;
                    }
                    for harm in outcome.harms {
                        *totals.harms.entry(harm).or_default() += 1;
                    }
                    for name in outcome.situations {
                        *totals.situations.entry(name).or_default() += 1;
                    }
                }
            });
        }
    });
    let Totals {
        schedules,
        milliseconds,
        failures,
        situations,
        chances,
        harms,
        digest,
    } = totals.into_inner().expect("a lock");
    let reached = SITUATIONS.map(|(name, _)| format!("{name} {}", situations.get(name).unwrap_or(&0)));
    println!("schedules that reached a situation: {}", reached.join(", "));
    let is_broad = schedules >= BROAD_SEARCH && arguments.faults.is_none() && arguments.kinds.is_empty();
    let is_full = is_broad && arguments.seconds >= FULL_SECONDS && arguments.setup_flags().is_empty();
    let has_weak_check = report_chances(&chances, schedules, is_full, arguments.complete);
    let lacks_harm = report_harms(&harms, arguments.complete);
    let has_gap = is_broad && situations.len() < SITUATIONS.len();
    if has_gap {
        println!(
            "the search fails because it missed a situation: check its log line in sightings.rs, or add --seconds"
        );
    }
    let simulated = milliseconds as f64 / 1_000.0;
    let speed = simulated / began.elapsed().as_secs_f64() / jobs as f64;
    println!(
        "{schedules} schedules, {failures} failed, digest {digest:016x}, {simulated:.0} simulated seconds, {speed:.1} per \
         second and job"
    );
    if failures == 0 && !has_gap && !has_weak_check && !lacks_harm {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Prints how many schedules could have broken each promise. Returns whether that is too few for a full search,
/// or for seeds that must be complete.
fn report_chances(chances: &BTreeMap<String, u64>, schedules: u64, is_full: bool, is_complete: bool) -> bool {
    let count = |promise: &str| chances.get(promise).copied().unwrap_or(0);
    let counts = Vec::from_iter(PROMISES.iter().map(|promise| format!("{promise} {}", count(promise))));
    println!("schedules in which a promise could have failed: {}", counts.join(", "));
    let mut is_too_few = false;
    for promise in PROMISES {
        let needed = if FREQUENT.contains(promise) {
            schedules.div_ceil(2)
        } else {
            1
        };
        if is_full && count(promise) < needed {
            println!(
                "the search fails because \"{promise}\" applied in fewer than {needed} schedules: narrow its excuses"
            );
            is_too_few = true;
        } else if is_complete && count(promise) == 0 {
            println!("the search fails because \"{promise}\" applied in no schedule: {ADD_A_SEED}");
            is_too_few = true;
        }
    }
    is_too_few
}

/// Prints how many schedules have caused each kind of damage. Returns whether seeds that must be complete lack one.
fn report_harms(harms: &BTreeMap<String, u64>, is_complete: bool) -> bool {
    let names = damage::names();
    let counts = Vec::from_iter(
        names
            .iter()
            .map(|name| format!("{name} {}", harms.get(name).unwrap_or(&0))),
    );
    println!("schedules that damaged a voter: {}", counts.join(", "));
    let missing = Vec::from_iter(names.iter().filter(|name| is_complete && !harms.contains_key(*name)));
    for name in &missing {
        println!("the search fails because no schedule had the damage \"{name}\": {ADD_A_SEED}");
    }
    !missing.is_empty()
}

fn try_seed(arguments: &Arguments, seed: u64) -> Outcome {
    let seconds = arguments.seconds;
    let draw = || schedule::draw(seed, &arguments.setup(seed), seconds, &arguments.kinds);
    let mut faults = arguments.faults.clone().unwrap_or_else(draw);
    let outcome = run_once(arguments, seed, &faults, arguments.trace);
    let Some((promise, mut details)) = outcome.violation.clone() else {
        return outcome;
    };
    // Dropping one fault can make an earlier one needless, so the search repeats until no fault can go.
    let mut kept = if arguments.no_shrink { faults.len() } else { 0 };
    while kept < faults.len() {
        let (last, rest) = faults.split_last().expect("a fault");
        let (last, rest) = (*last, rest.to_vec());
        match run_once(arguments, seed, &rest, false)
            .violation
            .filter(|(broken, _)| *broken == promise)
        {
            Some((_, shorter)) => (faults, details, kept) = (rest, shorter, 0),
            None => (faults, kept) = ([vec![last], rest].concat(), kept + 1),
        }
    }
    faults.sort_by_key(|fault| fault.at);
    let faults: String = faults.iter().map(|fault| format!(" {fault}")).collect();
    let setup: String = arguments.setup_flags().iter().map(|flag| format!(" {flag}")).collect();
    println!(
        "seed {seed} breaks \"{promise}\": {details}\n  \
         cargo run --profile search -p pando-tests --bin simulate -- --seeds {seed} --seconds {seconds}{setup} --trace --faults{faults}"
    );
    outcome
}

fn run_once(arguments: &Arguments, seed: u64, faults: &[Fault], prints_trace: bool) -> Outcome {
    // The played disks are folders in memory.
    let folder = tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .expect("a temporary folder");
    // Faults of the same millisecond begin in an order that does not depend on the list.
    let mut faults = Vec::from_iter(faults.iter().map(Fault::to_string));
    faults.sort();
    let output = Command::new("sh")
        .args(["-c", &format!(r#"ulimit -t {PROCESSOR_LIMIT} && exec "$@""#), "sh"])
        .arg(std::env::current_exe().expect("the path of this program"))
        .args([
            "--seeds",
            &seed.to_string(),
            "--seconds",
            &arguments.seconds.to_string(),
            "--run-in",
        ])
        .arg(folder.path())
        .args(arguments.setup_flags())
        .args(prints_trace.then_some("--trace"))
        .arg("--faults")
        .args(faults)
        .env_clear()
        .envs(std::env::var("RUST_LOG").map(|filter| ("RUST_LOG", filter)))
        .stderr(Stdio::inherit())
        .output()
        .expect("this program can start itself");
    let text = String::from_utf8_lossy(&output.stdout);
    let (trace, last) = text.trim_end().rsplit_once('\n').unwrap_or(("", &text));
    if prints_trace {
        println!("{trace}");
    }
    serde_json::from_str(last).unwrap_or_else(|_| {
        let violation = Some((
            "the run ends".into(),
            format!("its process ended with {}", output.status),
        ));
        Outcome {
            violation,
            ..Outcome::default()
        }
    })
}
