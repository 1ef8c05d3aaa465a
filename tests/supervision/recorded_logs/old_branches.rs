//! Tests that the recorded logs notice if any condition on versions loses its old branch.

use std::collections::BTreeSet;

use pando_rules_harness::rules::recorded::{Recorded, final_hash};
use pando_supervision::instrumentation::{Condition, old_branches_of, visits, without_old_branch};

use super::conditions::{self, Call};
use super::{HOW_TO_RECORD, LOGS};

/// No known log tells the branches of these conditions apart, but a stored log may. So their old branches must stay,
/// and no test notices if they go. Each row is one call, with its file and change.
const UNGUARDED: &[(&str, &str)] = &[
    ("apply.rs", "TIMERS_ONCE_PER_ENTRY"),
    ("endings/exits.rs", "UPDATE_IN_PLACE"),
    ("mail/upkeep.rs", "AUTOMATIC_FOLLOW_UPS"),
    ("nodes/every_node.rs", "MATCH_CHANGED_NODES"),
    ("nodes/leases.rs", "STORE_LEASES"),
    ("nodes/moves.rs", "INDEXED_PLACEMENT"),
    ("nodes/moves.rs", "TAKE_TURNS"),
    ("nodes/moves.rs", "INDEXED_PLACEMENT"),
    ("nodes/returns.rs", "INDEX_LOST_CHILDREN"),
    ("nodes/returns.rs", "INDEX_LOST_CHILDREN"),
    ("nodes/sessions.rs", "DRAIN_UNSTARTED_MEMBERS"),
    ("nodes/shutdown.rs", "SHUTDOWN_BY_TREE"),
    ("nodes/shutdown.rs", "DEPENDENTS_STOP_FIRST"),
    ("placement/waiting.rs", "LOST_CHILDREN_FIRST"),
    ("placement/waiting.rs", "INDEX_LOST_CHILDREN"),
    ("state/changes.rs", "AUTOMATIC_FOLLOW_UPS"),
    ("state/changes.rs", "IGNORE_KNOWN_ABILITIES"),
    ("state/index.rs", "LARGE_WORK_IN_STEPS"),
    ("tree/finishing.rs", "FINISH_BEFORE_STOP"),
    ("tree/finishing.rs", "FINISH_BEFORE_STOP"),
    ("tree/finishing.rs", "FINISH_BEFORE_STOP"),
    ("tree/old_copies.rs", "KEEP_OLD_COPIES"),
    ("tree/reverted_jobs.rs", "EXCUSE_REVERTED_JOBS"),
    ("tree/rollouts.rs", "FINISH_HALTED_UPDATES"),
    ("tree/spares.rs", "SPARES_AWAIT_JOBS"),
    ("tree/specs.rs", "REINDEX_SPARES"),
    ("tree/specs.rs", "WIDER_SPEC_VALUES"),
    ("tree/turns.rs", "TAKE_TURNS"),
];

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn a_recorded_state_changes_if_a_condition_loses_its_old_branch() {
    let mut rows = UNGUARDED.to_vec();
    let mut unlisted = Vec::new();
    for call in without_a_log(conditions::all(), &LOGS) {
        match rows.iter().position(|row| is_row_of(&call, row)) {
            Some(row) => _ = rows.remove(row),
            None => unlisted.push(call.to_string()),
        }
    }
    assert!(
        unlisted.is_empty(),
        "no recorded log notices if these conditions are always true:\n{}\n\
         Let one of the STORIES reach a case in which the branches differ, and run {HOW_TO_RECORD}",
        unlisted.join("\n")
    );
    assert!(
        rows.is_empty(),
        "these are guarded or gone, so remove their rows: {rows:#?}"
    );
}

fn is_row_of(call: &Call, (file, change): &(&str, &str)) -> bool {
    call.file == *file && call.change == *change
}

/// Those of these conditions that can be always true while each log still replays to its recorded state.
pub fn without_a_log(mut calls: Vec<Call>, logs: &[Recorded]) -> Vec<Call> {
    let known = conditions::all();
    let mut replays: Vec<Replay<'_>> = logs.iter().map(Replay::of).collect();
    for condition in replays.iter().flat_map(|replay| &replay.old_branches) {
        assert!(
            known.iter().any(|call| call.is(condition)),
            "the search of the source has missed the condition at {condition}"
        );
    }
    calls.retain(|call| {
        // The logs that were made for this change come first, and the costly ones last.
        let change = call.change.to_lowercase();
        replays.sort_by_key(|replay| (!replay.recorded.name.contains(&change), replay.visits));
        !replays.iter().any(|replay| replay.guards(call))
    });
    calls
}

/// What the rules have done for one log.
struct Replay<'a> {
    recorded: &'a Recorded,
    old_branches: BTreeSet<Condition>,
    visits: u64,
}

impl<'a> Replay<'a> {
    fn of(recorded: &'a Recorded) -> Self {
        let Recorded { name, hash, log, .. } = recorded;
        let before = visits();
        let old_branches = old_branches_of(|| assert_eq!(final_hash(log), *hash, "{name} has another state"));
        Self {
            recorded,
            old_branches,
            visits: visits() - before,
        }
    }

    fn guards(&self, call: &Call) -> bool {
        let Some(condition) = self.old_branches.iter().find(|condition| call.is(condition)) else {
            return false;
        };
        without_old_branch(condition, || final_hash(&self.recorded.log)) != self.recorded.hash
    }
}
