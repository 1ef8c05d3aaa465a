//! Tests a revert whose old migration fails on the newer database.

use super::*;

fn release(version: u32) -> TreeSpec {
    let server = "count = 2\nafter = 'j'\nupdate = { healthy_for = '1s', otherwise = 'revert' }";
    written(
        &format!("name = 't'\nenv.VERSION = {version}"),
        &[("j", "job = true\nretries = 0"), ("web", server)],
    )
}

fn migrate(world: &mut World, code: u8) {
    world.advance(ms(100));
    world.crash(JOB, code);
    world.settle();
}

fn revert(world: &mut World) {
    world
        .change(Change::Revert {
            tree: "t".parse().unwrap(),
            to: Some(1),
            leftover: Leftover::Refuse,
        })
        .unwrap();
    world.settle();
}

fn serving(world: &mut World) -> Vec<String> {
    world.advance(ms(30_000));
    let ready = ["/t/web/0", "/t/web/1"].into_iter().filter(|web| world.is_ready(web));
    ready
        .map(|web| world.sim.cluster.process(&path(web)).unwrap().spec.env["VERSION"].to_string())
        .collect()
}

/// The migration of release 2 has just succeeded.
fn migrated(code_of_first: u8) -> World {
    let mut world = with(&release(1));
    migrate(&mut world, code_of_first);
    world.apply(&release(2));
    migrate(&mut world, 0);
    world
}

#[test]
fn an_automatic_revert_brings_the_old_servers_back() {
    let mut world = migrated(0);
    for _ in 0..10 {
        if world.run(JOB).is_none() {
            world.advance_to_run("/t/web/0");
            world.crash("/t/web/0", 1);
        }
    }
    migrate(&mut world, 255);
    assert_eq!(serving(&mut world), ["1", "1"]);
    assert!(job(&world).problem.is_some());
}

#[test]
fn a_manual_revert_restores_the_old_servers_but_the_next_release_must_migrate() {
    let mut world = migrated(0);
    assert_eq!(serving(&mut world), ["2", "2"]);
    revert(&mut world);
    migrate(&mut world, 255);
    assert_eq!(serving(&mut world), ["1", "1"]);
    assert!(is_whole(&world) && restore(&world.sim.cluster).unwrap() == world.sim.cluster);
    world.restart("/t");
    migrate(&mut world, 255);
    assert_eq!(serving(&mut world), ["1", "1"]);
    world.apply(&release(3));
    migrate(&mut world, 1);
    assert_eq!(serving(&mut world), ["1", "1"]);
}

#[test]
fn a_revert_stays_blocked_by_a_migration_that_never_succeeded_and_reports_that_it_is_stuck() {
    let mut world = migrated(1);
    assert_eq!(serving(&mut world), ["2", "2"]);
    revert(&mut world);
    migrate(&mut world, 1);
    assert_eq!(serving(&mut world), ["2", "2"]);
    assert!(
        report::settled(&world.sim.cluster, &path("/t"))
            .unwrap()
            .stuck
            .unwrap()
            .contains(JOB)
    );
}
