//! Tests the cost of one change that places many children, or that finds no node for them.

use pando_protocol::ids::NodeName;
use pando_protocol::message::Change;
use pando_protocol::spec::Strategy;
use pando_rules_harness::rules::specs::{process, tree};
use pando_rules_harness::rules::world::World;
use pando_supervision::cluster::Cluster;
use pando_supervision::instrumentation::visits;
use pando_supervision::state::deferred::TeardownKind;
use pando_supervision::{Command, EndProof, RULES, Stamp, apply, next_deadline};

/// A tree of so many under one supervisor.
struct Many {
    strategy: Strategy,
    colocate: bool,
    spread: bool,
}

impl Many {
    fn tree(&self, count: u32) -> Change {
        let child = |n| {
            process(&format!("c{n:05}"), |_, process| {
                process.place.spread = self.spread.then(|| "zone".into());
            })
        };
        let children = (0..count).map(child).collect();
        Change::Apply(tree(
            "g",
            |root| (root.strategy, root.colocate) = (self.strategy, self.colocate),
            children,
        ))
    }

    /// What it costs to place all, to drain the node of the first, and to lose it.
    fn costs(&self, count: u32) -> Vec<u64> {
        let mut world = World::default();
        for (node, zone) in [("n1", "zone=a"), ("n2", "zone=b"), ("n3", "zone=b")] {
            world.join(node, count, &[zone]);
        }
        let mut costs = vec![write(&mut world, 1, self.tree(count))];
        let mut lost = world.sim.cluster.clone();
        costs.push(write(&mut world, 2, Change::Drain(name("n1"))));
        costs.push(lose(&mut lost, name("n1")));
        costs
    }
}

/// What it costs that so many wait, that a node comes up, and that one is lost.
fn costs_of_waiting(count: u32) -> Vec<u64> {
    let mut world = World::default();
    for n in 0..30 {
        world.join(&format!("n{n:02}"), 0, &[]);
    }
    let mut costs = vec![write(&mut world, 1, PLAIN.tree(count))];
    costs.push(write(&mut world, 2, Change::Undrain(name("n00"))));
    let began = visits();
    world.join("n30", 1, &[]);
    costs.push(visits() - began);
    costs.push(lose(&mut world.sim.cluster, name("n01")));
    costs
}

const PLAIN: Many = Many {
    strategy: Strategy::OneForOne,
    colocate: false,
    spread: false,
};

fn name(text: &str) -> NodeName {
    text.parse().expect("a name")
}

fn write(world: &mut World, client: u128, change: Change) -> u64 {
    let write = world.sim.write(client, change);
    step(&mut world.sim.cluster, Command::Write(write))
}

fn lose(cluster: &mut Cluster, node: NodeName) -> u64 {
    let session = cluster.nodes[&node].current.expect("it is up");
    step(
        cluster,
        Command::EndSession {
            node,
            session,
            proof: EndProof::Obituary("killed".into()),
        },
    )
}

/// Without the checks of each step, which would take longer than what is measured.
fn step(cluster: &mut Cluster, command: Command) -> u64 {
    let began = visits();
    let applied = apply(
        cluster,
        Stamp {
            at: cluster.head.now,
            wall: 1,
        },
        command,
    );
    let took = visits() - began;
    assert!(applied.outcome.is_ok(), "{:?}", applied.outcome);
    took
}

/// Of the second order it would be 16 times as much.
fn four_times_as_many_cost_four_times_as_much(what: &str, costs: impl Fn(u32) -> Vec<u64>) {
    let (few, many) = (costs(100), costs(400));
    assert!(
        few.iter().zip(&many).all(|(few, many)| *many <= few * 6),
        "{what}: {few:?} of 100, {many:?} of 400"
    );
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn the_cost_of_placing_many_children_at_once_grows_linearly() {
    for strategy in [Strategy::OneForOne, Strategy::OneForAll, Strategy::RestForOne] {
        for (colocate, spread) in [(false, false), (false, true), (true, false)] {
            let what = format!("{strategy:?}, colocate {colocate}, spread {spread}");
            let many = Many {
                strategy,
                colocate,
                spread,
            };
            four_times_as_many_cost_four_times_as_much(&what, |count| many.costs(count));
        }
    }
}

#[test]
fn the_cost_of_children_that_wait_for_room_grows_linearly() {
    four_times_as_many_cost_four_times_as_much("without room", costs_of_waiting);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow; runs with --profile optimized")]
fn the_loss_of_a_large_node_is_stored_in_the_format_of_the_active_rules_version() {
    let kinds = [
        (7, TeardownKind::Lost("killed (obituary)".into())),
        (RULES, TeardownKind::Obituary("killed".into())),
    ];
    for (version, kind) in kinds {
        let mut world = World::at_first_version();
        world.command(Command::RaiseRules(version));
        world.join("n1", 2_100, &[]);
        write(&mut world, 1, PLAIN.tree(2_100));
        let cluster = &mut world.sim.cluster;
        while let Some(at) = next_deadline(cluster) {
            apply(cluster, Stamp { at, wall: 1 }, Command::Tick);
        }
        lose(cluster, name("n1"));
        assert_eq!(cluster.teardowns[0].kind, kind);
    }
}
