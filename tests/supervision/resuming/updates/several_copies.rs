//! Tests which old copies an update keeps if several workers, pools or jobs differ.

use super::*;

const THREE: [&str; 3] = ["/t/web/0", "/t/web/1", "/t/web/2"];
const POOL_OF_THREE: &str = "count = 3\nrecover = 'never'";
/// One update covers the whole tree, and a process that has failed stays down.
const ROOT: &str = "name = 't'\nupdate = {}\nrecover = 'never'";

/// The spec has run, and these processes have then spent their budgets.
fn with_failed(spec: &TreeSpec, failed: &[&str]) -> World {
    let mut world = running(RULES, spec);
    // Checking each of the many crashes would take most of a test's time.
    world.sim.skips_checks = true;
    for child in failed {
        crash(&mut world, child, 6);
    }
    world.sim.skips_checks = false;
    world
}

/// Applies a spec while the nodes stand still. Returns the processes that are listed as waiting for their turn.
fn apply_and_list_kept(world: &mut World, spec: TreeSpec) -> Vec<String> {
    let differences = world.change(Change::Apply(spec)).unwrap().differences;
    let kept = differences.iter().filter(|one| one.at_once.is_some());
    kept.map(|one| one.path.to_string()).collect()
}

/// The versions of a pool's workers, as one letter each.
fn letters(world: &World, pool: &str) -> String {
    let workers = world.sim.cluster.walk(&path(pool)).into_iter().skip(1);
    workers.map(|worker| version(world, worker.as_str())).collect()
}

fn job(version: &str) -> String {
    format!("job = true\ncwd = '{version}'")
}

#[test]
fn the_last_old_copy_is_replaced_as_soon_as_any_new_worker_is_ready() {
    let mut failed = with_failed(&pool(4, "a", POOL_OF_THREE), &THREE);
    apply_unready(&mut failed, pool(4, "b", POOL_OF_THREE));
    assert_eq!(letters(&failed, "/t/web"), "bba");
    for slow in WORKERS {
        let mut world = failed.clone();
        world.silence(&world.node_of(slow).unwrap());
        world.advance(secs(1));
        assert!(!world.is_ready(slow));
        assert_eq!(letters(&world, "/t/web"), "bbb", "{slow}");
    }
}

#[test]
fn the_last_old_copy_is_no_worker_that_an_operator_has_stopped() {
    for (stopped, versions) in [(&THREE[2..], "bab"), (&THREE[..2], "bbb")] {
        let mut world = with_failed(&pool(4, "a", POOL_OF_THREE), &THREE);
        stopped.iter().for_each(|worker| world.stop(worker));
        apply_unready(&mut world, pool(4, "b", POOL_OF_THREE));
        assert_eq!(letters(&world, "/t/web"), versions);
    }
}

#[test]
fn one_healthy_worker_makes_an_old_copy_of_the_failed_ones_needless() {
    let mut world = with_failed(&pool(4, "a", POOL_OF_THREE), &THREE[1..]);
    assert_eq!(apply_and_list_kept(&mut world, pool(4, "b", POOL_OF_THREE)), [THREE[0]]);
    assert_eq!(letters(&world, "/t/web"), "abb");
}

#[test]
fn no_old_copy_stays_if_any_of_its_fixed_ports_changes() {
    let keys = |admin, http| format!("recover = 'never'\nports = {{ admin = {admin}, http = {http} }}");
    let failed = with_failed(&pool(4, "a", &keys(7000, 8000)), &WORKERS);
    for (admin, http, kept) in [(7000, 8000, &WORKERS[1..]), (7001, 8000, &[]), (7000, 8001, &[])] {
        let mut world = failed.clone();
        assert_eq!(apply_and_list_kept(&mut world, pool(4, "b", &keys(admin, http))), kept);
        assert_eq!(letters(&world, "/t/web"), if kept.is_empty() { "bb" } else { "ba" });
    }
}

#[test]
fn a_revert_keeps_no_copy_of_the_version_that_it_leaves() {
    let mut world = running(RULES, &pool(4, "a", POOL_OF_THREE));
    world.apply(&pool(4, "b", POOL_OF_THREE));
    world.advance(secs(120));
    THREE.iter().for_each(|worker| crash(&mut world, worker, 6));
    let (tree, to, leftover) = (path("/t").tree(), None, Leftover::Refuse);
    let differences = world.change(Change::Revert { tree, to, leftover }).unwrap().differences;
    assert!(differences.iter().all(|one| one.at_once.is_none()), "{differences:?}");
    assert_eq!(letters(&world, "/t/web"), "aaa");
}

#[test]
fn workers_that_are_down_keep_their_old_spec_until_the_migration_has_succeeded_and_then_only_the_last_of_each_pool() {
    let version = |cwd: &str| {
        let keys = |count| format!("count = {count}\ncwd = '{cwd}'\nafter = 'migrate'");
        written(ROOT, &[("migrate", &job(cwd)), ("api", &keys(3)), ("web", &keys(2))])
    };
    let workers = ["/t/api/0", "/t/api/1", "/t/api/2", "/t/web/0", "/t/web/1"];
    let mut world = with_failed(&version("a"), &workers);
    let of_pools = |world: &World| ["/t/api", "/t/web"].map(|pool| letters(world, pool));
    world.apply(&version("b"));
    assert_eq!(of_pools(&world), ["aaa", "aa"]);
    for node in ["n1", "n2", "n3"] {
        world.silence(node);
    }
    world.crash("/t/migrate", 0);
    world.advance(secs(1));
    assert_eq!(of_pools(&world), ["bba", "ba"]);
}

#[test]
fn a_process_that_is_down_keeps_its_old_spec_if_any_of_its_jobs_runs_again() {
    let version_of = |migrate: &str, seed: &str, web: &str| {
        let web = format!("cwd = '{web}'\nafter = ['migrate', 'seed']");
        written(ROOT, &[("migrate", &job(migrate)), ("seed", &job(seed)), ("web", &web)])
    };
    let failed = with_failed(&version_of("a", "a", "a"), &["/t/web"]);
    for (migrate, seed, web) in [("a", "a", "b"), ("b", "a", "a"), ("a", "b", "a")] {
        let mut world = failed.clone();
        world.apply(&version_of(migrate, seed, "b"));
        assert_eq!(version(&world, "/t/web"), web, "{migrate} {seed}");
    }
}

#[test]
fn a_process_that_is_down_keeps_its_old_spec_if_its_supervisor_waits_for_a_job() {
    let version_of = |cwd: &str| {
        let web = format!("{{ id = 'web', command = ['true'], cwd = '{cwd}' }}");
        let root = format!("{ROOT}\n[[children]]\nid = 'front'\nafter = 'migrate'\nchildren = [{web}]");
        written(&root, &[("migrate", &job(cwd))])
    };
    let mut world = with_failed(&version_of("a"), &["/t/front/web"]);
    world.apply(&version_of("b"));
    assert_eq!(version(&world, "/t/front/web"), "a");
}

#[test]
fn processes_that_are_down_follow_their_jobs_in_the_order_of_the_spec_but_wait_for_no_turn() {
    let version_of = |cwd: &str| {
        let own = format!("cwd = '{cwd}'");
        let (api, web) = (format!("{own}\nafter = 'migrate'"), format!("{own}\nafter = 'seed'"));
        let job = job(cwd);
        let children = [
            ("migrate", job.as_str()),
            ("seed", &job),
            ("api", &api),
            ("web", &web),
            ("stopped", &own),
        ];
        written(ROOT, &children)
    };
    let mut waiting = with_failed(&version_of("a"), &["/t/api", "/t/web"]);
    waiting.apply(&version_of("b"));
    waiting.stop("/t/stopped");
    for steps in [
        [("/t/migrate", ["b", "a"]), ("/t/seed", ["b", "b"])],
        [("/t/seed", ["a", "a"]), ("/t/migrate", ["b", "b"])],
    ] {
        let mut world = waiting.clone();
        for (job, versions) in steps {
            world.crash(job, 0);
            world.advance(secs(2));
            assert_eq!(["/t/api", "/t/web"].map(|at| version(&world, at)), versions, "{job}");
        }
    }
}

#[test]
fn an_old_copy_that_spends_its_budget_fails_alone() {
    let version_of = |cwd: &str| {
        let root = "name = 't'\nwhen_spent = 'escalate'\nupdate = {}";
        let web = format!("cwd = '{cwd}'\nafter = 'migrate'\nintensity.max_restarts = 4");
        written(root, &[("migrate", &job(cwd)), ("web", &web)])
    };
    let mut world = running(RULES, &version_of("a"));
    crash(&mut world, "/t/web", 4);
    world.apply(&version_of("b"));
    crash(&mut world, "/t/web", 1);
    assert!(world.member("/t/web").has_failed_alone());
    assert_eq!(version(&world, "/t/web"), "a");
}

#[test]
fn scale_may_remove_all_old_workers_of_a_halted_update_but_the_first() {
    let mut world = updating(RULES, 4, "count = 3");
    crash(&mut world, WORKERS[0], 6);
    let pool = path("/t/web");
    let mut scale = |count| {
        let pool = pool.clone();
        world.change(Change::Scale { pool, count })
    };
    assert!(scale(1).unwrap_err().to_string().contains("its update has halted"));
    assert!(scale(2).is_ok());
}

#[test]
fn an_old_worker_that_keeps_crashing_yields_to_any_new_one_of_its_pool_but_to_none_of_another() {
    let root = "name = 't'\nupdate.at_once = 2";
    for (pools, without_node, old, yields) in [
        (&[("web", 3)][..], "/t/web/0", "/t/web/2", true),
        (&[("web", 3)], "/t/web/1", "/t/web/2", true),
        (&[("api", 2), ("web", 1)], "/t/api/1", "/t/web/0", false),
    ] {
        let version_of = |cwd: &str| {
            let keys = |count| format!("count = {count}\nslots = 60\ncwd = '{cwd}'");
            let children = Vec::from_iter(pools.iter().map(|(id, count)| (*id, keys(count))));
            written(
                root,
                &Vec::from_iter(children.iter().map(|(id, keys)| (*id, keys.as_str()))),
            )
        };
        let mut world = running(RULES, &version_of("a"));
        world.apply(&version_of("b"));
        world.lose(&world.node_of(without_node).unwrap());
        crash(&mut world, old, 3);
        world.advance(secs(2));
        assert_eq!(
            [without_node, old].map(|at| world.run(at).is_some()),
            [yields, !yields],
            "{without_node}"
        );
    }
}
