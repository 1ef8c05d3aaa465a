//! Scenarios with trees of editions 3 and 4, whose children fail while an outside dependency is down.

use super::{assert_in_order, simulate};

#[test]
fn failed_members_come_back_although_the_leader_and_then_all_nodes_are_lost_in_their_pause() {
    let faults = "4500+500:kill:leader 6000+500:power:all";
    let trace = simulate(&format!(
        "--seeds 2 --seconds 8 --parts edition3 --parts escalating --faults {faults}"
    ));
    for member in ["/edition3/app/0", "/edition3/app/1", "/edition3/branch", "/escalating"] {
        assert!(
            trace.contains(&format!("{member} starts again with fresh budgets")),
            "{member}: {trace}"
        );
    }
}

#[test]
fn a_deploy_whose_migration_fails_in_an_outage_finishes_although_the_leader_is_lost() {
    let trace = simulate("--seeds 2 --seconds 8 --parts edition4 --faults 4500+500:kill:leader");
    let steps = [
        "/edition4/migrate ends: Code(1)",
        "/edition4/migrate ends: Code(0)",
        "/edition4/app/1 ends: Signal(Signal(15))",
        "all is well",
    ];
    assert_in_order(&trace, &steps);
}
