//! How the work of the rules grows with the size of a cluster. The tests count looks at members and letters, not time.

use std::time::Duration;

use pando_protocol::mail::{DeathKind, Letters};
use pando_protocol::message::Change;
use pando_protocol::spec::Strategy;
use pando_supervision::mail::report::{self, Page};
use pando_supervision::probes::looks;
use pando_tests::rules::load::Load;
use pando_tests::rules::sizes::{CONSTANT, Case, LINEAR, dead_letters, wide};
use pando_tests::rules::specs::path;

fn work_of(deed: impl FnOnce()) -> u64 {
    let before = looks();
    deed();
    looks() - before
}

fn assert_tenfold_size_costs_at_most(factor: u64, cases: &[Case]) {
    let measured = cases
        .iter()
        .map(|(name, build)| (name, [100, 1_000].map(build).map(|(mut load, command)| work_of(|| load.step(command)))));
    let too_dear: Vec<_> = measured.filter(|(_, [few, many])| *few == 0 || *many > few * factor).collect();
    assert_eq!(too_dear, []);
}

#[test]
fn an_event_costs_the_same_however_many_children_wait() {
    assert_tenfold_size_costs_at_most(1, &CONSTANT);
}

#[test]
fn a_command_for_ten_times_the_members_costs_at_most_twelve_times_as_much() {
    assert_tenfold_size_costs_at_most(12, &LINEAR);
}

/// The work to start, restart, drain and delete a tree.
fn life_of_a_tree(size: u32, strategy: Strategy, colocate: bool) -> [u64; 4] {
    let start = |load: &mut Load| (0..size).for_each(|n| load.step(load.ready(&format!("/t/c{n}"))));
    let stop_down_to = |load: &mut Load, first: u32| {
        for child in (first..size).rev().map(|n| format!("/t/c{n}")) {
            assert!(load.run(&child).stopping.is_some(), "it is the turn of {child} to stop");
            load.step(load.exit(&child));
        }
    };
    let load = &mut Load::new(&[size]);
    [
        work_of(|| {
            load.apply(wide(size, |root| (root.strategy, root.colocate) = (strategy, colocate)));
            start(load);
        }),
        work_of(|| {
            load.step(if strategy.is_group() { load.exit("/t/c0") } else { load.write(Change::Restart(path("/t"))) });
            stop_down_to(load, u32::from(strategy.is_group()));
            load.advance(Duration::from_secs(2));
            start(load);
        }),
        work_of(|| {
            load.step(load.join("n2", size));
            load.change(Change::Drain("n1".parse().expect("a name")));
            stop_down_to(load, 0);
            start(load);
        }),
        work_of(|| {
            load.change(Change::Delete("t".parse().expect("a name")));
            stop_down_to(load, 0);
            assert!(load.cluster.members.is_empty());
        }),
    ]
}

#[test]
fn a_tree_of_ten_times_the_size_starts_restarts_moves_and_goes_for_at_most_twelve_times_the_work() {
    let mut too_dear = Vec::new();
    for strategy in [Strategy::OneForAll, Strategy::RestForOne, Strategy::OneForOne] {
        for colocate in [false, true] {
            let [few, many] = [40, 400].map(|size| life_of_a_tree(size, strategy, colocate));
            if few.iter().zip(many).any(|(few, many)| many > few * 12) {
                too_dear.push((strategy, colocate, few, many));
            }
        }
    }
    assert_eq!(too_dear, []);
}

type Move = fn(Letters) -> Change;

/// Goes through the dead letters page by page, as the CLI does, and returns how many it saw.
fn page_through(load: &mut Load, filter: &Letters, change: Option<Move>) -> usize {
    let (mut after, mut seen) = (0, 0);
    loop {
        let page = Page { after, limit: 100, whole: false };
        let (rows, total) =
            report::dead_letters(&load.cluster, &path("/t/p"), filter, page).expect("the mailbox exists");
        let Some(last) = rows.last() else { return seen };
        (after, seen) = (last.number, seen + rows.len());
        match change {
            Some(change) => {
                load.change(change(Letters { ids: rows.into_iter().map(|row| row.id).collect(), ..filter.clone() }));
            }
            None if seen as u64 == total => return seen,
            None => {}
        }
    }
}

#[test]
fn ten_times_the_dead_letters_are_listed_redriven_and_purged_for_at_most_twelve_times_the_work() {
    let redrive: Move = |letters| Change::Redrive { from: path("/t/p"), letters, rate: None };
    let purge: Move = |letters| Change::PurgeDead { from: path("/t/p"), letters };
    for filter in [Letters::default(), Letters { cause: Some(DeathKind::Closed), ..Letters::default() }] {
        for change in [None, Some(redrive), Some(purge)] {
            let [few, many] = [300, 3_000].map(|count| {
                let mut load = dead_letters(count);
                work_of(|| assert_eq!(page_through(&mut load, &filter, change), count as usize))
            });
            assert!(many <= few * 12, "{filter:?}: {few} and {many}");
        }
    }
}
