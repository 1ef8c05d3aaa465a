//! Tests that an application recovers by itself from an outage that is combined with an operator's action.
//! `tests/cluster/pairs.rs` also checks the list of problems.

use std::time::Duration;

use pando_rules_harness::rules::application::TICK;
use pando_rules_harness::rules::pairs::{Action, Case, Moment, SLEEPS, Trouble, cases, deployed, sampled_cases};

fn play(cases: &[Case], sleep: &'static str, skips_checks: bool) {
    let start = deployed(sleep, skips_checks);
    let failures = Vec::from_iter(
        cases
            .iter()
            .filter_map(|case| case.play(&mut start.clone(), |_| {}).err()),
    );
    let names = Vec::from_iter(failures.iter().filter_map(|failure| failure.lines().next()));
    assert!(failures.is_empty(), "{names:#?}\n\n{}", failures[0]);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn the_application_recovers_by_itself_from_each_fault_combined_with_each_operator_action() {
    play(&cases(), "", false);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn the_application_also_recovers_if_its_queue_workers_sleep() {
    play(&sampled_cases(), SLEEPS[1], true);
    play(&sampled_cases(), SLEEPS[2], false);
}

#[test]
fn the_application_recovers_by_itself_from_a_deploy_during_a_short_outage() {
    let actions = [Action::Deploy, Action::BrokenDeploy];
    play(
        &actions.map(|action| Case(Trouble::ShortOutage, action, Moment::During)),
        "",
        true,
    );
}

#[test]
fn a_site_with_a_flapping_dependency_answers_for_most_of_the_time_that_the_dependency_is_up() {
    let mut app = deployed("", true);
    let (mut there, mut answered) = (0, 0);
    let mut time = Duration::ZERO;
    while time < Duration::from_secs(600) {
        app.is_dependency_away = time.as_secs() % 30 < 5;
        app.tick();
        time += TICK;
        there += u32::from(!app.is_dependency_away);
        answered += u32::from(!app.is_dependency_away && !app.serving("/site/web").is_empty());
    }
    assert!(answered * 100 >= there * 80, "{answered} of {there}");
}
