//! Tests problems that take minutes or hours to show, by running the rules with a simulated clock.

use std::sync::Arc;
use std::time::Duration;

use pando_node_api::problems::{Observations, ProblemList, ProblemMemory};
use pando_protocol::cause::ExitHow;
use pando_protocol::health::HealthCoverage;
use pando_protocol::health::HealthReport;
use pando_protocol::mail::Leftover;
use pando_protocol::message::Change;
use pando_protocol::problem::Problem;
use pando_rules_harness::rules::jobs::{PERIOD, due_command};
use pando_rules_harness::rules::specs::written;
use pando_rules_harness::rules::world::World;
use pando_supervision::{Command, EndProof, report};

/// With this key of the root, each try of a recovery has a fresh budget.
const FRESH_BUDGETS: &str = "recover = { base = '5s', cap = '1m', one_start = false }";

struct Watched {
    world: World,
    memory: ProblemMemory,
}

impl Watched {
    fn new(children: &[(&str, &str)]) -> Self {
        Self::with("", children)
    }

    fn with(root: &str, children: &[(&str, &str)]) -> Self {
        let mut world = World::default();
        world.join("n1", 100, &[]);
        world.join("n2", 100, &["ssd=yes"]);
        world.apply(&written(&format!("name = 't'\n{root}"), children));
        Self {
            world,
            memory: ProblemMemory::default(),
        }
    }

    fn list(&mut self) -> Vec<Problem> {
        self.review().listed.clone()
    }

    fn health(&mut self, path: &str) -> String {
        self.review().health.of(&self.world.row(path)).word()
    }

    fn review(&mut self) -> Arc<ProblemList> {
        self.world.command(Command::Tick);
        let (own, cluster, wall) = (&"n1".parse().unwrap(), &self.world.sim.cluster, self.world.sim.wall());
        let seen = Observations {
            own,
            cluster,
            wall,
            has_leader: true,
            troubles: &[],
            panics: 0,
        };
        self.memory.review(&seen)
    }

    fn after(&mut self, seconds: u64) -> String {
        self.world.advance(Duration::from_secs(seconds));
        Vec::from_iter(self.list().iter().map(|one| format!("{} {}", one.kind, one.subject))).join(", ")
    }
}

#[test]
fn a_slow_crash_loop_is_one_lasting_problem_and_a_single_crash_is_over_within_a_minute() {
    let mut watched = Watched::new(&[("a", "")]);
    watched.world.crash("/t/a", 1);
    assert_eq!(
        [watched.after(5), watched.after(50), watched.after(545)],
        ["restarted /t/a", "", ""]
    );
    let mut beginnings = Vec::new();
    for _ in 0..6 {
        watched.world.crash("/t/a", 1);
        assert_eq!([watched.after(5), watched.after(595)], ["crashing /t/a"; 2]);
        beginnings.push(watched.list()[0].since);
    }
    assert_eq!(beginnings, [beginnings[0]; 6]);
    watched.memory = ProblemMemory::default();
    assert_eq!([watched.after(1), watched.after(610)], ["crashing /t/a", ""]);
}

#[test]
fn a_lost_node_hides_only_the_problems_of_its_own_children() {
    let mut watched = Watched::new(&[
        ("db", "place.require = ['ssd=yes']"),
        ("ml", "place.require = ['gpu=yes']"),
    ]);
    watched.world.lose("n2");
    assert_eq!(watched.after(5), "node_down n2, waiting /t/ml");
    assert!(watched.list()[0].cause.contains("/t/db"));
    watched.world.stop("/t/ml");
    watched.world.rejoin("n2");
    assert_eq!([watched.after(5), watched.after(60)], ["node_lost n2", ""]);
}

/// The id of each listed problem, with the subjects that it affects.
fn affected(watched: &mut Watched) -> Vec<String> {
    watched.after(1);
    let describe = |problem: &Problem| format!("{} {}", problem.id, problem.affects.join(" "));
    watched.list().iter().map(describe).collect()
}

#[test]
fn a_problem_that_replaces_another_lists_the_subject_of_the_earlier_one_as_affected() {
    let mut watched = Watched::with("when_spent = 'hold'", &[("web", "count = 3")]);
    watched.world.crash_times("/t/web/0", 6);
    assert_eq!(affected(&mut watched), ["member:/t/web/0 /t/web/0"]);
    watched.world.crash_times("/t/web/1", 6);
    assert_eq!(affected(&mut watched), ["workers:/t/web /t/web"]);

    let mut watched = Watched::new(&[("a", "place.require = ['ssd=yes']")]);
    watched.world.crash_times("/t/a", 2);
    assert_eq!(affected(&mut watched), ["member:/t/a "]);
    watched.world.lose("n2");
    assert_eq!(affected(&mut watched), ["node:n2 n2 /t/a"]);

    let children = [("db", ""), ("web", "after = 'db'")];
    let mut watched = Watched::with("when_spent = 'hold'\nrecover.base = '1m'", &children);
    watched.world.crash_times("/t/web", 2);
    assert_eq!(affected(&mut watched), ["member:/t/web "]);
    watched.world.crash_times("/t/db", 6);
    assert_eq!(affected(&mut watched), ["member:/t/db /t/db /t/web"]);
}

#[test]
fn a_failure_affects_the_dependents_in_other_trees_but_a_list_for_one_tree_names_none_of_them() {
    let mut watched = Watched::with("when_spent = 'hold'\nrecover.base = '1m'", &[("db", "")]);
    watched
        .world
        .apply(&written("name = 'shop'", &[("web", "after = '/t'")]));
    watched.world.crash_times("/shop/web", 2);
    watched.world.crash_times("/t/db", 6);
    assert_eq!(affected(&mut watched), ["member:/t/db /shop/web /t/db"]);
    assert!(!watched.list()[0].cause.contains("shop"));
    assert_eq!(
        watched.review().within(Some(&"/t".parse().unwrap()))[0].affects,
        ["/t/db"]
    );
}

#[test]
fn the_workers_of_a_pool_share_a_problem() {
    let pool = "count = 2\nplace.require = ['gpu=yes']";
    let mut watched = Watched::new(&[("a", pool), ("b", &format!("{pool}\nmailbox = {{}}"))]);
    assert_eq!(watched.after(5), "waiting /t/a, waiting /t/b");
}

#[test]
fn a_restart_or_a_new_spec_ends_the_problem_of_a_failed_pool_and_its_dependents_before_the_next_try() {
    let repairs: [fn(&mut World); 2] = [
        |world| world.restart("/t/db"),
        |world| {
            let children = [("db", "count = 2\ncwd = 'new'"), ("web", "after = 'db'")];
            world.apply(&written("name = 't'", &children));
        },
    ];
    for repair in repairs {
        let mut watched = Watched::with(FRESH_BUDGETS, &[("db", "count = 2"), ("web", "after = 'db'")]);
        watched.world.crash_times("/t/web", 2);
        watched.world.crash_times("/t/db/0", 6);
        watched.world.crash_times("/t/db/1", 6);
        assert_eq!(watched.after(0), "failed /t/db");
        repair(&mut watched.world);
        assert_eq!(watched.after(1), "");
    }
}

#[test]
fn an_outage_is_one_critical_problem_through_all_its_tries() {
    let pool = ["/t/p/0", "/t/p/1", "/t/p/2"];
    for (root, crashing) in [
        ("", &pool[..]),
        ("", &["/t/db", "/t/web"]),
        ("when_spent = 'escalate'", &pool),
    ] {
        let children = [("p", "count = 3"), ("db", ""), ("web", "after = 'db'")];
        let mut watched = Watched::with(root, &children);
        let mut lists = Vec::new();
        for tenth in 0..2_400 {
            for child in crashing {
                if tenth < 1_200 && watched.world.is_ready(child) {
                    watched.world.crash(child, 1);
                }
            }
            watched.world.advance(Duration::from_millis(100));
            // The budgets are spent by then.
            if tenth >= 200 && tenth % 5 == 0 {
                let list = watched.list().into_iter();
                lists.push(Vec::from_iter(
                    list.map(|one| (one.kind, one.severity.as_str(), one.id, one.since)),
                ));
            }
        }
        lists.dedup();
        assert_eq!(Vec::from_iter(lists.iter().map(Vec::len)), [1, 0], "{lists:?}");
        assert_eq!((&*lists[0][0].0, lists[0][0].1), ("failed", "critical"));
    }
}

#[test]
fn a_cron_run_that_hangs_is_a_problem_until_a_run_succeeds() {
    let mut watched = Watched::new(&[("job", "cron = '* * * * *'")]);
    let mut lists = Vec::new();
    for _ in 0..6 {
        while let Some(command) = due_command(&watched.world.sim) {
            watched.world.command(command);
        }
        lists.push(watched.after(0));
        watched.world.advance(Duration::from_millis(PERIOD));
    }
    assert_eq!(
        lists,
        [
            "",
            "",
            "",
            "job_overdue /t/job",
            "job_overdue /t/job",
            "job_overdue /t/job"
        ]
    );
    watched.world.crash("/t/job", 0);
    assert_eq!(watched.after(1), "");
}

#[test]
fn a_run_that_gets_no_process_or_does_not_stop_is_a_problem() {
    let mut watched = Watched::new(&[("a", "")]);
    watched
        .world
        .change(Change::Apply(written("name = 't'", &[("a", ""), ("b", "")])))
        .unwrap();
    assert_eq!(watched.list(), []);
    watched.world.sim.now += Duration::from_secs(31);
    assert_eq!(watched.list()[0].title, "/t/b hangs in its start");
    watched.world.settle();
    watched
        .world
        .change(Change::Apply(written(
            "name = 't'",
            &[("a", "env.NEW = '1'"), ("b", "")],
        )))
        .unwrap();
    assert_eq!(watched.list(), []);
    watched.world.sim.now += Duration::from_secs(200);
    assert_eq!(watched.list()[0].title, "/t/a hangs in its stop");
}

#[test]
fn crashes_from_before_a_repair_do_not_count() {
    let repairs: [fn(&mut World, &str); 2] = [
        |world, _| world.restart("/t"),
        |world, root| {
            world.apply(&written(&format!("name = 't'\n{root}"), &[("a", "cwd = 'new'")]));
        },
    ];
    for root in ["recover = 'never'\nwhen_spent = 'escalate'", "recover = 'never'", ""] {
        for repair in repairs {
            let mut watched = Watched::with(root, &[("a", "")]);
            watched.world.crash_times("/t/a", 6);
            assert_eq!(watched.health("/t"), "failed");
            repair(&mut watched.world, root);
            assert_eq!([watched.after(1), watched.health("/t")], ["", "healthy"], "{root}");
            watched.world.crash("/t/a", 1);
            assert_eq!(watched.after(1), "restarted /t/a", "{root}");
            watched.world.crash("/t/a", 1);
            assert_eq!(watched.after(1), "crashing /t/a", "{root}");
        }
    }
}

#[test]
fn the_problem_of_a_failed_tree_ends_with_a_change_to_the_crashing_child_but_not_to_a_sibling() {
    let root = "when_spent = 'escalate'";
    let spec = |a, b| written(&format!("name = 't'\n{root}"), &[("a", a), ("b", b)]);
    let mut watched = Watched::with(root, &[("a", ""), ("b", "")]);
    watched.world.crash_times("/t/a", 6);
    assert_eq!(watched.after(15), "failed /t");
    assert!(watched.world.is_ready("/t/a"));
    watched.world.apply(&spec("", "cwd = 'new'"));
    assert_eq!(watched.after(1), "failed /t");
    watched.world.apply(&spec("cwd = 'new'", "cwd = 'new'"));
    assert_eq!(watched.after(1), "");
}

#[test]
fn a_worker_that_has_not_crashed_is_healthy_although_its_pool_is_listed_as_crashing() {
    let mut watched = Watched::new(&[("p", "count = 3")]);
    for _ in 0..2 {
        watched.world.crash("/t/p/0", 1);
        watched.world.crash("/t/p/1", 1);
        watched.after(200);
    }
    assert_eq!(watched.after(0), "crashing /t/p");
    let words = ["/t", "/t/p/1", "/t/p/2"].map(|path| watched.health(path));
    assert_eq!(words, ["crashing", "crashing", "healthy"]);
}

#[test]
fn a_member_is_healthy_only_if_that_is_known() {
    let mut watched = Watched::new(&[("a", "")]);
    assert_eq!(HealthReport::default().of(&watched.world.row("/t")).name, "unknown");
    let larger = written("name = 't'", &[("a", ""), ("b", "")]);
    watched.world.change(Change::Apply(larger)).unwrap();
    assert_eq!([watched.health("/t"), watched.health("/t/b")], ["not ready"; 2]);
    watched.world.settle();
    let older = HealthReport::new(HealthCoverage::Recent);
    watched.world.crash("/t/a", 1);
    watched.after(1);
    assert_eq!(older.of(&watched.world.row("/t")).name, "restarted");
}

impl Watched {
    /// The only problem, as `pando alert` would word it.
    fn text(&mut self) -> String {
        let list = self.list();
        let [problem] = list.as_slice() else {
            panic!("one problem is expected: {list:#?}")
        };
        format!(
            "{}: {}. {}",
            problem.severity.as_str(),
            problem.summary(),
            problem.action
        )
    }

    #[track_caller]
    fn says(&mut self, part: &str) {
        let text = self.text();
        assert!(text.contains(part), "{text}");
    }

    /// Lets each of these children crash whenever it runs.
    fn outage(&mut self, children: &[&str], seconds: u64, error: &str) {
        for _ in 0..seconds * 4 {
            self.crash_ready(children, error);
            self.world.advance(Duration::from_millis(250));
        }
        self.crash_ready(children, error);
    }

    fn crash_ready(&mut self, children: &[&str], error: &str) {
        for child in children {
            if self.world.is_ready(child) {
                self.world.exit(child, ExitHow::Code(1), Some(error));
            }
        }
    }
}

const WEB: [&str; 2] = ["/t/web/0", "/t/web/1"];

#[test]
fn a_problem_quotes_the_newest_cause_and_says_if_its_subject_runs_again() {
    for root in [FRESH_BUDGETS, &format!("{FRESH_BUDGETS}\nwhen_spent = 'escalate'"), ""] {
        let mut watched = Watched::with(root, &[("web", "count = 2")]);
        watched.outage(&WEB, 30, "connection refused");
        watched.says("connection refused");
        watched.outage(&WEB, 60, "wrong password");
        watched.says("wrong password");
        assert!(!watched.text().contains("repeatedly on"));
        while !WEB.iter().all(|worker| watched.world.is_ready(worker)) {
            watched.after(1);
        }
        watched.says("runs again");
    }
}

#[test]
fn repeated_outages_of_a_dependency_are_listed_as_one_continuous_problem() {
    // The last one never spends a budget.
    for (root, keys, period) in [
        (FRESH_BUDGETS, "", 100),
        ("", "", 400),
        ("", "intensity = 'unlimited'", 100),
    ] {
        let mut watched = Watched::with(root, &[("web", &format!("count = 2\n{keys}"))]);
        let mut beginnings = Vec::new();
        for second in (0..period * 3).step_by(5) {
            if second % period < 30 {
                watched.outage(&WEB, 5, "connection refused");
            } else {
                watched.world.advance(Duration::from_secs(5));
            }
            let list = watched.list();
            if second == 20 || second > period + 10 {
                let ids = Vec::from_iter(list.iter().map(|one| (&*one.id, one.severity.as_str())));
                assert_eq!(ids, [("workers:/t/web", "critical")], "{root} {keys} at {second} s");
                beginnings.push(list[0].since);
            }
        }
        beginnings.dedup();
        assert_eq!(beginnings.len(), 1, "{root} {keys}");
        if period == 400 {
            watched.says("/t/web fails from time to time, but not now");
        }
        assert_eq!(watched.after(period * 2), "", "{root} {keys}");
    }
}

#[test]
fn a_failure_after_a_manual_restart_or_half_an_hour_later_counts_as_a_new_problem() {
    let separations: [fn(&mut Watched); 2] = [
        |watched| watched.world.restart("/t"),
        |watched| _ = watched.after(1_800),
    ];
    for separate in separations {
        let mut watched = Watched::with(FRESH_BUDGETS, &[("a", "")]);
        for _ in 0..2 {
            watched.world.crash_times("/t/a", 6);
            assert_eq!([watched.after(30), watched.after(50)], ["failed /t/a", ""]);
            separate(&mut watched);
            watched.list();
        }
    }
}

#[test]
fn a_lost_node_names_the_pool_that_waits_for_its_database() {
    for stay in ["", "on_disconnect = 'keep'"] {
        let db = format!("place.require = ['ssd=yes']\n{stay}");
        let web = "count = 2\nafter = 'db'\nplace.node = 'n1'";
        let mut watched = Watched::new(&[("db", &db), ("web", web)]);
        watched.world.sim.lose(&"n2".parse().unwrap(), EndProof::Lease).unwrap();
        watched.crash_ready(&WEB, "no database");
        for seconds in [5, 3_600] {
            assert_eq!(watched.after(seconds), "node_down n2");
            watched.says(
                ": it was silent beyond its lease; no other node runs 1 child of it (/t/db); /t/web is down too.",
            );
            assert_eq!(watched.list()[0].affects, ["n2", "/t/db", "/t/web"]);
        }
        watched.world.rejoin("n2");
        assert_eq!(watched.after(5), "node_lost n2");
        let text = watched.text();
        assert!(!text.contains('·') && !text.contains("its node says"), "{text}");
    }
}

#[test]
fn a_pool_without_a_ready_worker_is_critical() {
    for count in ["count = 1", "count = 2"] {
        let mut watched = Watched::new(&[("web", &format!("{count}\nplace.require = ['gpu=yes']"))]);
        watched.says("critical: /t/web");
    }
}

#[test]
fn a_worker_that_fails_beside_a_healthy_sibling_names_its_node() {
    let mut watched = Watched::with(FRESH_BUDGETS, &[("web", "count = 2")]);
    watched.after(60);
    let [broken, good] = WEB.map(|worker| watched.world.node_of(worker).unwrap());
    watched.world.crash_times(WEB[0], 6);
    watched.says(&format!("repeatedly on {broken}, while /t/web/1 was healthy on {good}"));
}

#[test]
fn a_missed_ready_within_names_that_key() {
    let mut watched = Watched::new(&[("a", "")]);
    watched.world.exit(
        "/t/a",
        ExitHow::Unready(Duration::from_secs(120)),
        Some("Connection refused"),
    );
    watched.says("raise `ready.within`");
}

#[test]
fn a_server_that_answers_with_500_is_not_called_slow() {
    let mut watched = Watched::new(&[("a", "")]);
    let unready = ExitHow::Unready(Duration::from_secs(120));
    watched
        .world
        .exit("/t/a", unready, Some("got HTTP 500 from 127.0.0.1:80"));
    watched.says("got HTTP 500");
    assert!(!watched.text().contains("starts slowly"), "{}", watched.text());
}

#[test]
fn a_child_that_keeps_exiting_with_0_is_not_called_failing() {
    let mut watched = Watched::new(&[("a", "")]);
    for _ in 0..4 {
        watched.after(20);
        watched.world.crash("/t/a", 0);
    }
    watched.says("warning: /t/a keeps ending without an error");
}

#[test]
fn a_halted_revert_suggests_applying_the_spec_again_instead_of_another_revert_and_that_works() {
    let spec = |cwd| {
        let keys = format!("count = 2\ncwd = '{cwd}'\nupdate = {{ healthy_for = '1s', resume = false }}");
        written("name = 't'", &[("web", &keys)])
    };
    let mut watched = Watched::with(FRESH_BUDGETS, &[("web", "count = 2")]);
    for cwd in ["a", "b"] {
        watched.world.apply(&spec(cwd));
        watched.after(120);
    }
    let revert = Change::Revert {
        tree: "t".parse().unwrap(),
        to: None,
        leftover: Leftover::Refuse,
    };
    watched.world.change(revert).unwrap();
    watched.world.settle();
    watched.outage(&WEB[..1], 10, "connection refused");
    let root = "/t".parse().unwrap();
    let list = watched.list();
    assert_eq!(list[0].title, "The revert of /t/web has halted");
    let cluster = &watched.world.sim.cluster;
    let explained = report::explain(cluster, &root).unwrap().update.unwrap();
    let of_wait = report::settled(cluster, &root).unwrap().stuck.unwrap();
    for text in [&list[0].action, &explained, &of_wait] {
        assert!(
            !text.contains("pando revert") && text.contains("`pando spec t`"),
            "{text}"
        );
    }
    let printed = report::kept_spec(cluster, &root.tree(), None).unwrap();
    watched.world.apply(&printed);
    assert_eq!(watched.after(180), "");
}

#[test]
fn a_migration_that_is_tried_again_is_one_lasting_problem() {
    let mut watched = Watched::with(
        "",
        &[("migrate", "job = true"), ("web", "count = 2\nafter = 'migrate'")],
    );
    let mut beginnings = Vec::new();
    for _ in 0..8 {
        watched.world.exit("/t/migrate", ExitHow::Code(1), Some("no database"));
        let deployment = report::deployment(&watched.world.sim.cluster, &"/t".parse().unwrap());
        let failure = deployment.unwrap().failure.unwrap();
        assert!(failure.contains("Pando runs it again"), "{failure}");
        for seconds in [0, 11] {
            assert_eq!(watched.after(seconds), "job_failed /t/migrate");
            watched.says("(no database); /t/web is down too. read `pando logs /t/migrate`; Pando keeps trying it");
            beginnings.push(watched.list()[0].since);
        }
    }
    assert_eq!(beginnings, [beginnings[0]; 16]);
    assert_eq!(watched.list()[0].affects, ["/t/migrate", "/t/web"]);
    watched.world.crash("/t/migrate", 0);
    assert_eq!(watched.after(1), "");
}

#[test]
fn a_migration_that_fails_after_a_revert_is_a_warning_until_the_next_deploy() {
    let spec = |cwd| {
        let job = format!("job = true\ncwd = '{cwd}'");
        written("name = 't'", &[("migrate", &job), ("web", "after = 'migrate'")])
    };
    let mut watched = Watched::with("", &[("web", "")]);
    for cwd in ["a", "b"] {
        watched.world.apply(&spec(cwd));
        watched.world.crash("/t/migrate", 0);
        assert_eq!(watched.after(120), "");
    }
    let revert = Change::Revert {
        tree: "t".parse().unwrap(),
        to: None,
        leftover: Leftover::Refuse,
    };
    watched.world.change(revert).unwrap();
    watched.world.settle();
    watched.world.crash("/t/migrate", 1);
    assert_eq!(watched.after(600), "job_failed /t/migrate");
    watched.says("warning: /t/migrate has failed after a revert");
    assert!(!watched.list()[0].action.contains("pando job run"));
    assert_eq!(watched.health("/t/web"), "healthy");

    watched.world.apply(&spec("c"));
    watched.world.crash("/t/migrate", 1);
    watched.says("critical: /t/migrate has failed");
    watched.after(15);
    watched.world.crash("/t/migrate", 0);
    assert_eq!(watched.after(1), "");
}

#[test]
fn a_halted_update_says_whether_it_goes_on_by_itself() {
    for (otherwise, goes_on) in [("", true), ("update.otherwise = 'halt'", false)] {
        let mut watched = Watched::with("", &[("web", "count = 2")]);
        watched.after(120);
        let keys = format!("count = 2\ncwd = 'new'\n{otherwise}");
        watched.world.apply(&written("name = 't'", &[("web", &keys)]));
        watched.outage(&WEB[..1], 10, "connection refused");
        let action = watched.list().remove(0).action;
        assert_eq!(action.contains("goes on by itself"), goes_on, "{action}");
        assert!(action.contains("`pando revert t`"), "{action}");
        assert_eq!(watched.after(300), if goes_on { "" } else { "update_halted /t/web" });
    }
}
