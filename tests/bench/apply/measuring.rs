//! Times the cases with criterion.

use std::cell::LazyCell;
use std::time::Duration;

use criterion::{BatchSize, Criterion};
use pando_rules_harness::rules::load::{Load, pool};
use pando_rules_harness::rules::sizes::{CONSTANT, LINEAR};
use pando_rules_harness::rules::specs::tree;
use pando_supervision::{Command, apply};

use super::Bed;

/// Measures these cases, and then those of large clusters.
pub fn measure(cases: &[(String, Bed, Command)]) {
    let mut criterion = Criterion::default().configure_from_args();
    for (name, bed, command) in cases {
        let setup = || (bed.cluster.clone(), command.clone());
        let routine = |(mut cluster, command)| (apply(&mut cluster, bed.stamp(), command), cluster);
        criterion.bench_function(name, |bencher| {
            bencher.iter_batched(setup, routine, BatchSize::SmallInput);
        });
    }
    at_two_sizes(&mut criterion);
    in_a_fleet(&mut criterion);
    criterion.final_summary();
}

/// Shows how the time grows with the size. `supervision/growth.rs` tests the same cases.
fn at_two_sizes(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("size");
    group.sample_size(10);
    for (name, build) in CONSTANT.into_iter().chain(LINEAR) {
        for size in [990, 9_900] {
            let case = LazyCell::new(|| build(size));
            let routine = |(mut load, command): (Load, Command)| (load.attempt(command), load);
            group.bench_function(format!("{name}/{size}"), |bencher| {
                bencher.iter_batched(|| (*case).clone(), routine, BatchSize::PerIteration);
            });
        }
    }
    group.finish();
}

/// Measures the rules' share of the row `fleet-loss`: 100 of 1,000 nodes are lost, and each has 20 children.
fn in_a_fleet(criterion: &mut Criterion) {
    let fleet = LazyCell::new(|| {
        let mut load = Load::new(&[10_000; 1_000]);
        for number in 0..20 {
            load.apply(tree(
                &format!("t{number}"),
                |_| {},
                vec![pool("pool", 1_000, |_, _| {})],
            ));
            load.advance(Duration::from_secs(1));
        }
        for child in load.running().map(ToString::to_string).collect::<Vec<_>>() {
            load.step(load.ready(&child));
        }
        load
    });
    let routine = |mut load: Load| {
        (1..=100).for_each(|number| load.step(load.loss(&format!("n{number}"))));
        load.advance(Duration::from_secs(1));
        assert_eq!(load.running().count(), 20_000, "all children are assigned again");
        load
    };
    criterion
        .benchmark_group("fleet")
        .sample_size(10)
        .bench_function("loss of 100 nodes", |bencher| {
            bencher.iter_batched(|| (*fleet).clone(), routine, BatchSize::PerIteration);
        });
}
