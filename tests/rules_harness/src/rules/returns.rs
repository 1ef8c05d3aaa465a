//! Generates random command sequences that remove children with `place.stay` from a spec and add them again.

use pando_protocol::deploy::PlannedChange;
use pando_protocol::ids::TreeName;
use pando_protocol::mail::Leftover;
use pando_protocol::message::Change;
use pando_protocol::spec::TreeSpec;
use pando_supervision::Cluster;

use super::policies::run_with;
use super::rng::SeededRng;
use super::sim::Sim;
use super::specs::written;
use super::trees::LABELS;

/// Runs one sequence of at least `commands` commands, and then heals the cluster.
pub fn run(seed: u64, commands: usize) -> Result<Sim, String> {
    run_with(seed, commands, |generator| {
        generator.rewrite = with_returns;
        generator.sim.announces_versions = true;
    })
}

fn with_returns(rng: &mut SeededRng, cluster: &Cluster, change: Change) -> Change {
    let tree: TreeName = "kept".parse().expect("a name");
    let records = cluster.left_folders.all().iter();
    let gone = Vec::from_iter(records.filter(|(path, _)| cluster.member(path).is_none()));
    match (rng.below(12), rng.pick(&gone), change) {
        (0, Some((path, left)), _) => {
            Change::Planned(PlannedChange::FoldersPruned(left.node.clone(), vec![(*path).clone()]))
        }
        (1, ..) => Change::Revert {
            tree,
            to: None,
            leftover: Leftover::Refuse,
        },
        (2..5, ..) | (_, _, Change::Apply(_)) => Change::Apply(spec(rng, &tree)),
        (_, _, other) => other,
    }
}

fn spec(rng: &mut SeededRng, tree: &TreeName) -> TreeSpec {
    let root = ["", "", "", "colocate = true", "strategy = 'one_for_all'"][rng.below(5)];
    let mut db = format!("place.stay = {}", !rng.once_in(8));
    if rng.once_in(4) {
        db += &format!("\nplace.require = ['{}']", LABELS[rng.below(LABELS.len())]);
    }
    let update = if root.is_empty() && rng.once_in(2) {
        "update = { healthy_for = '100ms', within = '2s' }"
    } else {
        ""
    };
    let pool = format!(
        "place.stay = true\ncount = {}\nenv.V = {}\n{update}",
        1 + rng.below(3),
        rng.below(2)
    );
    let mut children = vec![("app", ""), ("db", &db), ("pool", &pool)];
    children.remove(rng.below(3));
    written(&format!("name = '{tree}'\nintensity = 'unlimited'\n{root}"), &children)
}
