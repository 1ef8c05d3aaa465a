//! Builds samples of kept specs, rolling updates, the gates of dependencies, and children on demand.

use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::Incarnation;
use pando_protocol::spec::{Otherwise, UpdatePolicy};
use pando_supervision::parts::Part;
use pando_supervision::state::dependency_waits::DependencyWait;
use pando_supervision::state::rollouts::{Replacement, ReplacementStage, Rollout};
use pando_supervision::state::spec_history::KeptSpec;

use super::path;

pub fn parts() -> Vec<Part> {
    let (time, why) = (Duration::from_millis(1_500), || Some("it has failed".to_owned()));
    let spec = Arc::new(super::super::trees().remove(1));
    let rollout = |otherwise| Rollout {
        policy: UpdatePolicy {
            otherwise,
            ..UpdatePolicy::default()
        },
        is_revert: true,
        halted: why(),
        wake: Some(time),
    };
    let replacement = |stage| Replacement {
        relapses: 1,
        ..Replacement::new(path(10), 3, stage)
    };
    let canary = Some((path(11), Incarnation(5), time));
    vec![
        Part::KeptSpec(KeptSpec {
            number: 3,
            succeeded_jobs: Default::default(),
            watch: None,
            applied: Some(300),
            spec,
            previous: Some(2),
            is_current: true,
            is_complete: false,
            restored_because: why(),
        }),
        Part::Rollout(path(10), rollout(Otherwise::Halt)),
        Part::Rollout(path(11), rollout(Otherwise::Revert)),
        Part::Replacement(
            path(12),
            replacement(ReplacementStage::Outdated {
                is_down: true,
                is_unproven: false,
            }),
        ),
        Part::Replacement(
            path(13),
            replacement(ReplacementStage::OnProbation {
                deadline: time * 2,
                passes: Some((Incarnation(5), time)),
            }),
        ),
        Part::Replacement(path(14), replacement(ReplacementStage::Passed)),
        Part::DependencyWait(
            path(10),
            DependencyWait {
                since: time,
                canary,
                is_proven: true,
                opens: time * 2,
                wake: Some(time * 3),
            },
        ),
        Part::Dependent(path(12), time, path(10)),
        Part::Spawned(path(10), Arc::new([("user".into(), "alice".into())].into())),
        Part::Task(path(11), time),
    ]
}
