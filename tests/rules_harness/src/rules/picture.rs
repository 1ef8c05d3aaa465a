//! Prints a state in a few lines, for the report of a failed sequence.

use std::fmt::Write;

use pando_supervision::cluster::{Body, Cluster, Member, ProcessPhase, Run, SupervisorPhase};
use pando_supervision::state::dependency_waits::DependencyStage;

/// Each node with its slots and labels, then each member with its phase; indented by depth.
pub fn picture(cluster: &Cluster) -> String {
    let mut text = format!("at {:?}\n", cluster.head.now);
    for (name, node) in &cluster.nodes {
        let labels: Vec<String> = node.labels.iter().map(ToString::to_string).collect();
        let used: Vec<String> = node
            .sessions
            .iter()
            .map(|(id, session)| format!("{id}: {}", session.used))
            .collect();
        let (current, drained) = (
            node.current.map(|id| id.to_string()),
            if node.drained { " drained" } else { "" },
        );
        _ = writeln!(
            text,
            "{name}{drained} {} of {} slots [{}] {}",
            current.unwrap_or_default(),
            node.slots,
            used.join(", "),
            labels.join(" ")
        );
    }
    for (path, member) in &cluster.members {
        let update = cluster
            .rollouts
            .stage(path)
            .map(|stage| format!(", {stage:?}"))
            .unwrap_or_default();
        _ = writeln!(
            text,
            "{}{} {}{update}",
            "  ".repeat(path.depth()),
            path.name(),
            of_member(member)
        );
    }
    text
}

fn of_member(member: &Member) -> String {
    let mut flags = vec![format!("{:?}", member.restart)];
    flags.extend(member.is_held().then(|| "held".to_owned()));
    flags.extend(member.removed.then(|| "removed".to_owned()));
    flags.extend(member.significant.then(|| "significant".to_owned()));
    let body = match &member.body {
        Body::Supervisor(one) => {
            let phase = match &one.phase {
                SupervisorPhase::Up { group, .. } => format!("up, {group:?}"),
                phase => format!("{phase:?}"),
            };
            format!(
                "{:?}{} {phase}",
                one.strategy,
                if one.colocate { " colocate" } else { "" }
            )
        }
        Body::Process(process) => {
            let phase = match &process.phase {
                ProcessPhase::Assigned(run) => of_run(run),
                phase => format!("{phase:?}"),
            };
            let place = process
                .reservation
                .as_ref()
                .map(|place| format!(", place on {}", place.node))
                .unwrap_or_default();
            format!("{} slots, {:?}: {phase}{place}", process.spec.slots, process.spec.place)
        }
    };
    format!("({}) {body}", flags.join(", "))
}

fn of_run(run: &Run) -> String {
    let stopping = run
        .stopping
        .map(|why| format!(", stopping: {why:?}"))
        .unwrap_or_default();
    let gate = if run.dependency_stage == DependencyStage::NoDependencies {
        String::new()
    } else {
        format!(", gate: {:?}", run.dependency_stage)
    };
    format!(
        "{:?} on {} under {} since {:?} after {:?}{gate}{stopping}",
        run.stage, run.node, run.session, run.since, run.delay
    )
}
