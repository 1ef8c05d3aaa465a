//! Tests a cron job with `count = "every_node"`.

use super::*;

fn on_all(keys: &str) -> TreeSpec {
    cron(&format!("count = 'every_node'\n{keys}"))
}

fn busy_nodes(world: &World) -> Vec<String> {
    ["n1", "n2", "n3"]
        .iter()
        .filter_map(|node| world.node_of(&format!("{JOB}/{node}")))
        .collect()
}

fn finish(world: &mut World, code: u8) {
    busy_nodes(world)
        .iter()
        .for_each(|node| world.crash(&format!("{JOB}/{node}"), code));
    world.settle();
}

#[test]
fn each_node_runs_the_job_at_each_time_however_its_last_run_ended() {
    let mut world = with(&on_all(""));
    for code in [0, 1, 0] {
        assert!(busy_nodes(&world).is_empty() && is_whole(&world));
        next_time(&mut world);
        assert_eq!(busy_nodes(&world), ["n1", "n2"]);
        finish(&mut world, code);
        assert_eq!(world.row("/t").verdict == Verdict::Healthy, code == 0);
    }
    assert_eq!(ask(&mut world, JobAction::Run), Ok(2));
    world.lose("n2");
    finish(&mut world, 0);
    world.rejoin("n2");
    world.restart("/t");
    assert!(busy_nodes(&world).is_empty());
    next_time(&mut world);
    assert_eq!(busy_nodes(&world), ["n1", "n2"]);
}

#[test]
fn a_paused_cron_job_does_not_run_on_a_node_that_joins_later() {
    let mut world = with(&on_all(""));
    ask(&mut world, JobAction::Pause).unwrap();
    world.apply(&on_all("env.VERSION = 2"));
    world.join("n3", 10, &[]);
    next_time(&mut world);
    assert!(busy_nodes(&world).is_empty() && restore(&world.sim.cluster).unwrap() == world.sim.cluster);
    ask(&mut world, JobAction::Resume).unwrap();
    next_time(&mut world);
    assert_eq!(busy_nodes(&world), ["n1", "n2", "n3"]);
}

#[test]
fn a_drain_and_a_new_spec_wait_for_the_run() {
    for update in ["", "update = {}"] {
        let mut world = with(&on_all(update));
        next_time(&mut world);
        let before = world.run("/t/j/n1").unwrap().incarnation;
        world.change(Change::Drain("n2".parse().unwrap())).unwrap();
        world.apply(&on_all(&format!("{update}\nenv.VERSION = 2")));
        assert_eq!(
            (busy_nodes(&world).len(), world.run("/t/j/n1").unwrap().incarnation),
            (2, before)
        );
        finish(&mut world, 0);
        assert!(busy_nodes(&world).is_empty() && is_whole(&world));
        next_time(&mut world);
        assert_eq!(busy_nodes(&world), ["n1"]);
        assert_eq!(
            world.sim.cluster.process(&path("/t/j/n1")).unwrap().spec.env["VERSION"],
            "2"
        );
    }
}

#[test]
fn a_new_spec_changes_the_job_into_a_server_and_back() {
    for other in ["count = 'every_node'", "count = 'every_node'\nupdate = {}"] {
        let mut world = with(&on_all(""));
        world.apply(&spec(other, ""));
        world.advance(ms(60_000));
        assert_eq!((busy_nodes(&world).len(), is_whole(&world)), (2, true), "{other}");
        world.apply(&on_all(""));
        assert!(busy_nodes(&world).is_empty(), "{other}");
        next_time(&mut world);
        assert_eq!(busy_nodes(&world), ["n1", "n2"], "{other}");
    }
}
