//! Checks the invariants of spawned children and tasks.

use pando_protocol::ids::Path;
use pando_supervision::cluster::{Cluster, Member};
use pando_supervision::state::on_demand::SpawnedValues;

use super::{Broken, processes};

pub(super) fn children_on_demand_leave_nothing_behind(cluster: &Cluster) -> Result<(), Broken> {
    for (path, _, process) in processes(cluster).filter(|(_, member, _)| member.is_spawned()) {
        let template = path
            .parent()
            .and_then(|at| cluster.supervisor(&at))
            .filter(|above| above.max_children.is_some());
        let is_listed = template
            .zip(path.name().parse().ok())
            .is_some_and(|(above, id)| above.children.contains(&id));
        if (process.has_finished() && process.spec.cron().is_none()) || !is_listed {
            return Err(format!("{path} has finished, or no template lists it"));
        }
    }
    if let Some(path) = cluster
        .spawned
        .of
        .keys()
        .find(|path| !cluster.member(path).is_some_and(Member::is_spawned))
    {
        return Err(format!("{path} has values and is not a spawned child"));
    }
    let bytes: u64 = cluster
        .spawned
        .of
        .values()
        .map(|values| SpawnedValues::weight(values))
        .sum();
    if bytes != cluster.spawned.bytes {
        return Err(format!(
            "the values weigh {bytes}, and {} are counted",
            cluster.spawned.bytes
        ));
    }
    let tasks = cluster
        .trees
        .values()
        .filter(|tree| tree.abandon_after().is_some())
        .map(|tree| Path::root(&tree.name));
    if !tasks
        .filter(|root| cluster.member(root).is_some_and(|root| !root.removed))
        .eq(cluster.tasks.of.keys().cloned())
    {
        return Err(format!("the deadlines {:?} do not match the tasks", cluster.tasks.of));
    }
    Ok(())
}
