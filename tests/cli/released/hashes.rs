//! The snapshot and log of each voter of each release give the same whole state as ever.
//!
//! The files in `said/` show only a part of a state, and a hash covers the rest. Never change a hash: another one means
//! that stored data has changed its meaning.

use pando_rules_harness::rules::replay::hash;

use super::archive::{StoredVoter, unpacked};

/// The hash of the final state that all three voters have, as the rules of release 0.10 compute it.
const RECORDED: [(&str, u64); 6] = [
    ("d9f8942", 0x5a0f_9d6f_515a_868f),
    ("32b8368", 0x3a11_956d_a90b_aa7c),
    ("941eb369", 0x3751_a1dd_0df6_0679),
    ("33ffd81e", 0x044e_58a8_6beb_7860),
    ("0bbb8a21", 0xe43b_223f_270e_e319),
    ("7ffcb0ad", 0x68e7_3881_8bb5_cb5c),
];

#[tokio::test]
async fn the_final_state_of_each_voter_of_each_release_has_the_recorded_hash() {
    let mut changed = Vec::new();
    for (release, recorded) in RECORDED {
        let folder = unpacked(release);
        for node in ["n1", "n2", "n3"] {
            let now = hash(&StoredVoter::read(&folder, node).await.final_state()).unwrap();
            if now != recorded {
                changed.push(format!("{node} of {release} has {now:#018x}, and not {recorded:#018x}"));
            }
        }
    }
    assert!(changed.is_empty(), "{changed:#?}");
}
