//! Tests that the state at each entry of an old log reaches the newest rules whole, on every path.

use std::collections::BTreeMap;

use pando_protocol::backup::{RestoreAction, RestoreStep};
use pando_protocol::ids::{ClientId, Path};
use pando_protocol::message::{Change, Write};
use pando_rules_harness::rules::recorded::Recorded;
use pando_rules_harness::rules::world::World;
use pando_rules_harness::rules::{is_long_run, replay};
use pando_rules_harness::{follow_ups, invariants};
use pando_supervision::backup::portable;
use pando_supervision::check::{NEXT_STEP, the_indexes_match_the_state};
use pando_supervision::{Cluster, Command, RULES, Stamp, apply, next_deadline};

use super::LOGS;
use crate::backups::{steps, tree_steps};

/// Older clusters cannot restore a backup.
const FIRST_WITH_BACKUPS: u32 = 5;
/// The few logs with larger states would take most of the time, so only a long run takes their paths.
const MOST_MEMBERS: usize = 50;

#[test]
fn an_old_state_can_be_raised_at_once() {
    at_each_entry(|old, wall| check(&raised(old.clone(), RULES, wall)?, mail_of(old)));
}

#[test]
fn an_old_state_can_be_raised_through_each_version() {
    at_each_entry(|old, wall| {
        let mut versions = old.head.rules + 1..=RULES;
        let new = versions.try_fold(old.clone(), |state, version| raised(state, version, wall))?;
        check(&new, mail_of(old))
    });
}

#[test]
fn an_old_state_can_be_raised_after_a_start_from_its_snapshot() {
    at_each_entry(|old, wall| check(&raised(replay::restore(old)?, RULES, wall)?, mail_of(old)));
}

#[test]
fn the_backup_of_an_old_state_can_be_restored() {
    let empty = World::under(RULES, &["n1", "new"]).sim.cluster;
    at_each_entry(|old, wall| {
        let saved = portable(old.clone(), wall);
        check(&restored(empty.clone(), steps(&saved), 1, wall)?, mail_of(&saved))
    });
}

#[test]
fn the_backup_of_an_old_state_can_be_restored_before_a_raise() {
    at_each_entry(|old, wall| {
        let saved = portable(old.clone(), wall);
        let empty = raised(Cluster::default(), old.head.rules.max(FIRST_WITH_BACKUPS), wall)?;
        let held = restored(empty, steps(&saved), 1, wall)?;
        check(&raised(held, RULES, wall)?, mail_of(&saved))
    });
}

#[test]
fn the_trees_in_the_backup_of_an_old_state_can_be_restored_one_by_one() {
    let empty = World::under(RULES, &["n1", "new"]).sim.cluster;
    at_each_entry(|old, wall| {
        let saved = portable(old.clone(), wall);
        let mut new = empty.clone();
        for (backup, tree) in (1..).zip(saved.trees.keys()) {
            new = restored(new, tree_steps(&saved, tree.as_str()), backup, wall)?;
        }
        // The dead letters of a deleted tree belong to no tree that could be restored.
        let mut expected = mail_of(&saved);
        expected.retain(|mailbox, _| saved.trees.contains_key(&mailbox.tree()));
        check(&new, expected)
    });
}

/// Takes one path from the state at each entry of the old logs. The path gets that state and the wall clock.
fn at_each_entry(path: impl Fn(&Cluster, u64) -> Result<(), String>) {
    let mut failures = Vec::new();
    for Recorded { name, log, .. } in LOGS.iter().filter(|recorded| is_taken(recorded)) {
        let mut old = Cluster::default();
        for (index, (stamp, command)) in log.iter().enumerate() {
            apply(&mut old, *stamp, command.clone());
            if old.members.len() > MOST_MEMBERS && !is_long_run() {
                break;
            }
            if let Err(why) = path(&old, stamp.wall) {
                failures.push(format!("entry {index} of {name}: {why}"));
                break;
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// A debug build takes only one log, whose mailbox needs the largest conversion.
fn is_taken(recorded: &Recorded) -> bool {
    if cfg!(debug_assertions) && !is_long_run() {
        return recorded.name == "v6/mail.log";
    }
    recorded.version < RULES
}

fn raised(mut cluster: Cluster, version: u32, wall: u64) -> Result<Cluster, String> {
    step(&mut cluster, Command::RaiseRules(version), wall)?;
    // A voter that loads a snapshot builds new indexes, and must decide like the others.
    the_indexes_match_the_state(&cluster).map_err(|why| format!("under version {version}: {why}"))?;
    Ok(cluster)
}

fn restored(mut cluster: Cluster, actions: Vec<RestoreAction>, backup: u64, wall: u64) -> Result<Cluster, String> {
    for (sequence, action) in (1..).zip(actions) {
        let write = Write {
            client: ClientId(backup.into()),
            sequence,
            lowest_unanswered: sequence,
            change: Change::Restore(Box::new(RestoreStep { backup, action })),
            by: None,
        };
        step(&mut cluster, Command::Write(write), wall)?;
    }
    Ok(cluster)
}

/// Applies a command, and then ticks as a leader does until no step of its work is left.
fn step(cluster: &mut Cluster, command: Command, wall: u64) -> Result<(), String> {
    let at = cluster.head.now;
    let outcome = apply(cluster, Stamp { at, wall }, command).outcome;
    outcome.map_err(|refusal| refusal.to_string())?;
    while let Some(at) = next_deadline(cluster).filter(|due| *due <= cluster.head.now + NEXT_STEP) {
        apply(cluster, Stamp { at, wall }, Command::Tick);
    }
    Ok(())
}

fn check(new: &Cluster, expected: Mail) -> Result<(), String> {
    assert_eq!(new.head.rules, RULES);
    invariants::check(new).map_err(|broken| broken.join("; "))?;
    follow_ups::no_follow_up_is_forgotten(new)?;
    let found = mail_of(new);
    // A mailbox may gain the notice of a message that has expired meanwhile.
    if expected.iter().any(|(mailbox, count)| found.get(mailbox) < Some(count)) {
        return Err(format!("the messages {expected:?} have become {found:?}"));
    }
    Ok(())
}

/// The number of messages in each mailbox that has any. Dead letters count too, because a message may expire.
type Mail = BTreeMap<Path, usize>;

fn mail_of(cluster: &Cluster) -> Mail {
    let mailboxes = cluster.mail.iter();
    let counts = mailboxes.map(|(path, mailbox)| (path.clone(), mailbox.messages.len() + mailbox.dead.len()));
    counts.filter(|(_, count)| *count > 0).collect()
}
