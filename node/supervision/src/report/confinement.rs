//! Adds to `pando explain` what confinement means for a child. Each text continues a sentence.

use pando_protocol::cause::CauseChain;
use pando_protocol::ids::Path;
use pando_protocol::spec::advice_on_denial;

use crate::state::cluster::Cluster;
use crate::state::subtree::entries_within;

/// Says that a process at or below `path` runs without the confinement that its spec asks for, and why.
pub(super) fn missing(cluster: &Cluster, path: &Path) -> Option<String> {
    entries_within(&cluster.members, path).find_map(|(at, _)| {
        let name = &cluster.run(at)?.node;
        let node = cluster.nodes.get(name)?.enforces.as_ref()?.confinement.as_ref()?;
        let problem = node.problem.as_ref()?;
        let subject = if at == path { "it" } else { at.as_str() };
        node.applies_to(&cluster.process(at)?.spec)
            .then(|| format!("; {subject} is not confined, because {name} cannot confine children ({problem})"))
    })
}

/// Names the key `confine` if the run that has ended last was confined, and lacked a permission.
pub(super) fn denial(cluster: &Cluster, last: Option<&CauseChain>) -> Option<String> {
    let cause = last?.innermost()?;
    let has_recovered = cluster.healthy_run(&cause.path).is_some();
    let node = cluster.nodes.get(cause.node.as_ref()?)?.enforces.as_ref()?;
    if has_recovered || !node.confines(&cluster.process(&cause.path)?.spec) {
        return None;
    }
    let advice = advice_on_denial(&cause.message).or_else(|| advice_on_denial(&cause.stderr))?;
    Some(format!("; {}: {advice}", cause.path))
}
