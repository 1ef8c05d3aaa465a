//! Tests a worker with the key `recover` that crashes on every message.

use pando_protocol::spec::{MailboxSpec, Recover, RecoverPace, WhenSpent};
use pando_rules_harness::rules::specs::path;

use super::*;

fn hour_of_crashes(messages: usize, recovering: Option<WhenSpent>) -> Story {
    let mut story = Story::new(&["n1"], 1, |mailbox| *mailbox = MailboxSpec::with_long_retries());
    story.sim.checks = false;
    if let Some(when_spent) = recovering {
        story.set(|wanted| wanted.intensity = budget(1, 60));
        let mut spec = story.sim.cluster.trees[&at().tree()].as_ref().clone();
        spec.root.intensity = budget(0, 60);
        spec.policies.when_spent.insert(path("/w"), when_spent);
        spec.policies
            .recover
            .insert(path("/w"), Recover::After(RecoverPace::default()));
        story.change(Change::Apply(spec)).unwrap();
    }
    story.send(messages);
    crash_for(&mut story, 36_000);
    story
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn a_sick_worker_stays_sick_through_its_tries_and_makes_no_extra_dead_letters() {
    for messages in [70, 500] {
        let most = hour_of_crashes(messages, None).row().dead;
        for when_spent in [WhenSpent::Hold, WhenSpent::Escalate] {
            let story = hour_of_crashes(messages, Some(when_spent));
            let row = story.row();
            assert!(row.dead <= most && row.workers[0].sick, "{most}: {row:?}");
            assert!(events(&story, EventKind::RecoveryStarted).len() > 10);
            assert!(events(&story, EventKind::RecoveryFinished).is_empty());
        }
    }
}
