//! Tests mailboxes with thousands of random seeds. The invariants and a reference model check each step.
//!
//! `PANDO_SEED` sets the first seed, `PANDO_SEQUENCES` how many follow; a failing seed prints the line that repeats it.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use pando_rules_harness::mail::drive;

use super::sequence_count::Amount;

/// What happens in one run, before its healing.
const ACTIONS: usize = 150;
const SEEDS: Amount = Amount {
    few: 10,
    usual: 75,
    full: 2_000,
};
/// How often each thing that the model tells apart must be reached in the full run of the first seeds.
const LEAST: u64 = 3;

fn run(seed: u64) -> Result<BTreeMap<&'static str, u64>, String> {
    let result = catch_unwind(AssertUnwindSafe(|| drive::run(seed, ACTIONS)));
    let result = result.unwrap_or_else(|_| Err("the rules panicked (see above)".into()));
    result.map(|model| model.reached).map_err(|broken| {
        format!("{broken}\n\nrepeat with: PANDO_SEED={seed} PANDO_SEQUENCES=1 cargo test --workspace --test supervision random_mail")
    })
}

#[test]
fn mailboxes_match_the_reference_model_under_faults_and_become_empty_after_the_faults_end() {
    let (first, count) = SEEDS.seeds();
    println!("seeds {first} to {}, {ACTIONS} actions each", first + count - 1);
    let half = |parity: u64| {
        let mut reached = BTreeMap::new();
        for seed in (first..first + count).filter(|seed| seed % 2 == parity) {
            for (what, times) in run(seed)? {
                *reached.entry(what).or_insert(0) += times;
            }
        }
        Ok::<_, String>(reached)
    };
    let (even, odd) = std::thread::scope(|scope| {
        let even = scope.spawn(|| half(0));
        let odd = half(1);
        (even.join().expect("failures are results"), odd)
    });
    let mut reached = even.unwrap_or_else(|broken| panic!("{broken}"));
    for (what, times) in odd.unwrap_or_else(|broken| panic!("{broken}")) {
        *reached.entry(what).or_insert(0) += times;
    }
    for (what, times) in &reached {
        println!("{what:<32} {times:>9}");
    }
    if first == 1 && count >= SEEDS.full {
        let rare: Vec<_> = REACHED
            .iter()
            .filter(|what| reached.get(*what).is_none_or(|times| *times < LEAST))
            .collect();
        assert!(rare.is_empty(), "not reached often enough: {rare:?}");
    }
}

/// What the model tells apart.
const REACHED: [&str; 29] = [
    "a last attempt at a sick worker",
    "a message killed its node",
    "a node showed that it is alive",
    "crashed alone",
    "died of a lower limit",
    "died of attempts",
    "died of losses",
    "died with its mailbox",
    "died without messages too",
    "ended by a rule",
    "failed",
    "known by its id",
    "lost before its node showed that it is alive",
    "lost with its node",
    "opened while it was closed",
    "purged while waiting",
    "purged with its mailbox",
    "recycled",
    "redriven",
    "rejected",
    "replaced while sick",
    "returned",
    "returned by a stop",
    "several suspected",
    "sick",
    "survived without messages",
    "a chore in steps",
    "two payers",
    "well again",
];
