//! Tests the retries of awaited jobs if there are several jobs, waiting children, trees or nodes.

use pando_protocol::ids::NodeName;
use pando_protocol::message::Difference;

use super::*;

const JOBS: [&str; 2] = [JOB, "/t/seed"];

/// A pool that waits for two jobs. Each job has its own version, and the pool has that of the migration.
fn two_jobs(edition: u8, migrate: &str, seed: &str) -> TreeSpec {
    let job = |version| format!("job = true\ncwd = '{version}'");
    let web = format!("count = 2\ncwd = '{migrate}'\nafter = ['migrate', 'seed']");
    spec(
        edition,
        &[("migrate", &job(migrate)), ("seed", &job(seed)), ("web", &web)],
    )
}

/// The new versions of both jobs have failed once.
fn both_failed(edition: u8) -> World {
    let mut world = running(RULES, &two_jobs(edition, "a", "a"));
    world.apply(&two_jobs(edition, "b", "b"));
    for job in JOBS {
        crash(&mut world, job, 1);
    }
    world
}

fn times_listed(differences: &[Difference], job: &str) -> usize {
    differences.iter().filter(|one| one.path == path(job)).count()
}

#[test]
fn any_worker_that_goes_down_shortens_the_pauses_of_all_its_jobs() {
    for worker in ["/t/web/0", "/t/web/1"] {
        let mut world = both_failed(4);
        crash(&mut world, worker, 1);
        world.advance(secs(1));
        assert_eq!(JOBS.map(|job| runs(&world, job)), [true; 2], "{worker}");
    }
}

#[test]
fn any_child_that_names_the_job_shortens_its_pause_unless_an_operator_has_stopped_it() {
    let version = |cwd: &str| {
        let job = format!("job = true\ncwd = '{cwd}'");
        let waits = format!("cwd = '{cwd}'\nafter = 'migrate'\nupdate = {{}}");
        spec(4, &[("migrate", &job), ("api", &waits), ("web", &waits), ("other", "")])
    };
    let mut failed = running(RULES, &version("a"));
    failed.apply(&version("b"));
    crash(&mut failed, JOB, 1);
    for (child, pause) in [("/t/api", 1), ("/t/web", 1), ("/t/other", 10)] {
        let mut world = failed.clone();
        crash(&mut world, child, 1);
        assert!(is_about(time_to_run(&mut world, JOB), pause), "{child}");
    }
    failed.stop("/t/api");
    assert!(is_about(time_to_run(&mut failed, JOB), 10));
}

#[test]
fn a_spec_runs_all_its_failed_jobs_again_and_lists_each_once() {
    for (migrate, seed) in [("b", "b"), ("b", "c"), ("c", "b")] {
        let mut world = both_failed(3);
        let differences = world.apply(&two_jobs(3, migrate, seed));
        assert_eq!(JOBS.map(|job| runs(&world, job)), [true; 2], "{migrate} {seed}");
        assert_eq!(JOBS.map(|job| times_listed(&differences, job)), [1; 2]);
    }
}

#[test]
fn neither_the_spec_of_another_tree_nor_a_new_count_runs_a_failed_job_again() {
    let mut world = both_failed(3);
    let other = written("name = 'u'", &[("api", "after = '/t/migrate'")]);
    assert_eq!(times_listed(&world.apply(&other), JOB), 0);
    let (pool, count) = (path("/t/web"), 1);
    world.change(Change::Scale { pool, count }).unwrap();
    world.settle();
    assert!(world.member(JOB).has_failed_alone());
}

#[test]
fn a_spec_runs_no_failed_job_again_that_a_revert_has_excused() {
    let mut world = both_failed(3);
    let (tree, to, leftover) = (path("/t").tree(), None, Leftover::Refuse);
    world.change(Change::Revert { tree, to, leftover }).unwrap();
    for job in JOBS {
        crash(&mut world, job, 1);
    }
    world.apply(&two_jobs(3, "a", "a"));
    assert_eq!(JOBS.map(|job| runs(&world, job)), [false; 2]);
}

#[test]
fn a_job_that_has_failed_on_all_nodes_returns_to_the_one_whose_last_failure_is_the_oldest() {
    let mut world = migrating(4, "backoff = { base = '1s', cap = '1s' }");
    let mut nodes = Vec::new();
    for _ in 0..6 {
        time_to_run(&mut world, JOB);
        nodes.push(world.node_of(JOB));
        crash(&mut world, JOB, 1);
    }
    assert_eq!(nodes[..3], nodes[3..]);
    assert!(nodes.windows(2).all(|pair| pair[0] != pair[1]), "{nodes:?}");
}

#[test]
fn a_job_also_prefers_another_node_after_a_timeout() {
    let mut world = World::under(RULES, &["n1", "n2", "n3"]);
    world.apply(&site(4, "a", "timeout = '5s'"));
    let first = world.node_of(JOB);
    world.advance(secs(5));
    time_to_run(&mut world, JOB);
    assert_ne!(world.node_of(JOB), first);
}

#[test]
fn a_spec_lists_no_failed_job_of_a_stopped_tree_as_started() {
    let mut world = both_failed(3);
    world.stop("/t");
    let differences = world.apply(&two_jobs(3, "b", "b"));
    assert_eq!(JOBS.map(|job| times_listed(&differences, job)), [0; 2]);
}

#[test]
fn a_job_avoids_a_node_only_for_its_last_eight_endings() {
    let keys = "backoff = { base = '1s', cap = '1s' }\nplace.prefer = ['disk=fast']";
    let fast: NodeName = "n1".parse().unwrap();
    let mut failed = World::under(RULES, &["n2"]);
    failed.join("n1", 100, &["disk=fast"]);
    failed.apply(&site(4, "a", keys));
    crash(&mut failed, JOB, 1);
    failed.change(Change::Drain(fast.clone())).unwrap();
    crash(&mut failed, JOB, 6);
    for node in ["n3", "n1"] {
        crash(&mut failed, JOB, 1);
        let mut world = failed.clone();
        world.join("n3", 100, &[]);
        world.change(Change::Undrain(fast.clone())).unwrap();
        time_to_run(&mut world, JOB);
        assert_eq!(world.node_of(JOB).unwrap(), node);
    }
}

/// A tree whose only child finds no room. Nothing else waits then, so only a new spec makes the rules look at a pause.
fn without_room(keys: &str) -> TreeSpec {
    written("name = 'u'", &[("api", &format!("slots = 1000\n{keys}"))])
}

fn lone_job(recover_base: &str) -> TreeSpec {
    let root = format!("name = 't'\nrecover.base = '{recover_base}'");
    written(&root, &[("migrate", "job = true\nretries = 'unlimited'")])
}

#[test]
fn a_spec_of_another_tree_shortens_the_pause_if_its_child_that_is_down_now_names_the_job() {
    let mut world = World::under(RULES, &["n1"]);
    world.apply(&lone_job("1s"));
    world.apply(&without_room(""));
    crash(&mut world, JOB, 1);
    world.apply(&without_room("after = '/t/migrate'"));
    assert!(is_about(time_to_run(&mut world, JOB), 1));
}

#[test]
fn a_spec_with_a_faster_recovery_shortens_the_pause_of_a_job_that_another_tree_misses() {
    let mut world = World::under(RULES, &["n1"]);
    world.apply(&lone_job("1m"));
    world.apply(&without_room("after = '/t/migrate'"));
    crash(&mut world, JOB, 1);
    world.apply(&lone_job("1s"));
    assert!(is_about(time_to_run(&mut world, JOB), 1));
}
