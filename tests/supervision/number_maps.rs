//! Tests that the compact collections of message numbers behave like those of the standard library.

use std::collections::{BTreeMap, BTreeSet};

use pando_supervision::state::numbered::{NumberMap, NumberSet};

/// Numbers that go up and come back, as a queue has them, from a seed; with what is to be done with each.
fn steps(seed: u64) -> impl Iterator<Item = (u64, u64)> {
    let mut state = seed;
    (0..4_000).map(move |step| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        let draw = state >> 33;
        (step / 20 + draw % 60, draw / 64 % 5)
    })
}

#[test]
fn a_number_set_behaves_like_a_btree_set() {
    for seed in 0..8 {
        let (mut numbers, mut model) = (NumberSet::default(), BTreeSet::new());
        for (number, what) in steps(seed) {
            if what < 3 {
                assert_eq!(numbers.insert(number), model.insert(number));
            } else {
                assert_eq!(numbers.remove(number), model.remove(&number));
            }
            assert_eq!(
                (numbers.first(), numbers.last()),
                (model.first().copied(), model.last().copied())
            );
            assert_eq!((numbers.len(), numbers.is_empty()), (model.len(), model.is_empty()));
        }
        assert!(numbers.iter().eq(model.iter().copied()));
        assert_eq!(numbers, model.iter().rev().copied().collect(), "however it came about");
    }
    let mut ends = NumberSet::from(vec![0, u64::MAX]);
    assert!(ends.insert(u64::MAX - 1) && ends.insert(1) && ends.remove(u64::MAX));
    assert_eq!(Vec::from(ends), [0, 1, u64::MAX - 1]);
}

#[test]
fn a_number_map_behaves_like_a_btree_map_and_a_clone_stays_unchanged() {
    for seed in 0..8 {
        let (mut numbered, mut model) = (NumberMap::default(), BTreeMap::new());
        let mut earlier = (numbered.clone(), model.clone());
        for (step, (number, what)) in steps(seed).enumerate() {
            match what {
                0 | 1 => assert_eq!(numbered.insert(number, step), model.insert(number, step)),
                2 | 3 => assert_eq!(numbered.remove(number), model.remove(&number)),
                _ => {
                    let (one, other) = (numbered.get_mut(number), model.get_mut(&number));
                    assert_eq!(one, other);
                    [one, other].into_iter().flatten().for_each(|value| *value += 1);
                }
            }
            assert_eq!(
                (numbered.get(number), numbered.len()),
                (model.get(&number), model.len())
            );
            if step % 500 == 0 {
                assert_eq!(BTreeMap::from(earlier.0), earlier.1);
                earlier = (numbered.clone(), model.clone());
            }
        }
        assert!(numbered.iter().eq(model.iter().map(|(number, value)| (*number, value))));
        assert!(
            numbered
                .range(100..)
                .eq(model.range(100..).map(|(number, value)| (*number, value)))
        );
        assert_eq!(numbered, model.clone().into(), "however it came about");
        assert!(numbered.into_each().eq(model));
    }
}
