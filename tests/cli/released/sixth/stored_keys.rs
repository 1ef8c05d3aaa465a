//! Checks the values in the specs that release 0.10 stored. They must not follow the defaults of a new spec.

use std::time::Duration;

use pando_protocol::spec::{
    Attempts, Backoff, ChildSpec, Confine, MailboxSpec, OnDisconnect, ProcessSpec, Ready, TreeSpec, WhenSpent, Work,
};
use pando_supervision::Cluster;
use pando_tests::cluster::path;

use super::super::answers::spec;
use super::old_defaults::trees;

const YEAR: Duration = Duration::from_hours(8_760);

/// Checks the keys that release 0.10 has added.
pub async fn assert_new_keys(state: &Cluster, set: &str) {
    let tree = async |name: &str| spec(state, &format!("/{name}-{set}")).await;

    let sleep = tree("sleep").await;
    let short = Duration::from_millis(200);
    for (name, after, keep) in [("asleep", short, 0), ("awake", YEAR, 0), ("kept", short, 1)] {
        let stored = mailbox(&sleep, name).sleep.unwrap();
        assert_eq!((stored.after, stored.keep), (after, keep), "{name}");
    }
    let rate = mailbox(&sleep, "slow").rate.unwrap();
    assert_eq!((rate.messages(), rate.interval()), (1, Duration::from_hours(1)));

    let unique = tree("unique").await;
    let schedule = &unique.policies.schedules[&path(&format!("/unique-{set}/ticks"))][0];
    assert_eq!((schedule.key.as_deref(), schedule.unique), (Some("tick"), true));

    let finish = tree("finish").await;
    for name in ["alone", "group/w"] {
        assert_eq!(mailbox(&finish, name).finish_within, YEAR);
    }
    for name in ["migrate", "killed"] {
        let migration = tree(name).await;
        assert!(process(&migration, "migrate").job.as_ref().unwrap().retries_forever);
    }
    for (name, resumes) in [("resume", true), ("halt", false)] {
        let policies = tree(name).await.policies;
        let update = policies.update_of(&path(&format!("/{name}-{set}/web"))).unwrap();
        assert_eq!(update.resume, resumes);
    }
    let tries = tree("tries").await.policies;
    for (name, one_start) in [("one", true), ("budget", false)] {
        let recovery = tries.recovery_of(&path(&format!("/tries-{set}/{name}"))).unwrap();
        assert_eq!(recovery.one_start, one_start);
    }
    let confine = tree("confine").await;
    assert_eq!(
        ["hidden", "usual", "open"].map(|name| process(&confine, name).confine),
        [Confine::Always, Confine::IfPossible, Confine::Never]
    );
}

pub async fn assert_old_defaults(state: &Cluster, set: &str) {
    for name in trees(set) {
        let tree = spec(state, &name).await;
        let has_keys = name.starts_with("/oldkeys-");
        assert_policies(&tree, has_keys);
        assert_mailbox(&tree);
        assert_jobs(&tree);
        assert_database(&tree, has_keys);
        assert_readiness(&tree);
    }
}

fn assert_policies(tree: &TreeSpec, has_keys: bool) {
    let root = path(&format!("/{}", tree.name));
    let policies = &tree.policies;
    assert!(policies.recover.is_empty(), "{policies:#?}");
    let when_spent = has_keys.then_some((root.clone(), WhenSpent::Escalate));
    assert_eq!(policies.when_spent, when_spent.into_iter().collect());
    assert_eq!(policies.update_of(&path(&format!("{root}/pool"))), None);
}

fn assert_mailbox(tree: &TreeSpec) {
    let mail = mailbox(tree, "mail");
    assert_eq!(mail.max_attempts, Attempts::Limited(3));
    assert_eq!(mail.max_crashes, None);
    assert_eq!(mail.retry_delay, Duration::ZERO);
    assert_eq!(mail.finish_within, Duration::ZERO);
}

fn assert_jobs(tree: &TreeSpec) {
    for (name, retries) in [("migrate", 0), ("retried", 2)] {
        let job = process(tree, name).job.as_ref().unwrap();
        assert_eq!((job.retries, job.retries_forever), (retries, false), "{name}");
    }
    let ordinary = Backoff {
        base: Duration::from_millis(50),
        cap: Duration::from_secs(1),
        factor: 2,
        jitter: 50,
        reset_after: Duration::from_secs(5),
    };
    assert_eq!(child(tree, "retried").backoff, ordinary);
}

fn assert_database(tree: &TreeSpec, has_keys: bool) {
    let db = process(tree, "db");
    assert_eq!(db.confine, Confine::Never);
    assert_eq!(db.on_disconnect, OnDisconnect::Stop);
    let files: Vec<_> = db.files.iter().map(|file| (file.to.as_str(), file.mode)).collect();
    let packages: Vec<_> = db.packages.iter().map(|package| package.to.as_str()).collect();
    if has_keys {
        assert_eq!(files, [("app.env", 0o644)]);
        assert_eq!(packages, ["conf"]);
    } else {
        assert_eq!(files, [("app.env", 0o644), ("conf/app.ini", 0o644)]);
        assert_eq!(packages, [""; 0]);
    }
}

fn assert_readiness(tree: &TreeSpec) {
    let within = Duration::from_secs(10);
    let checked = process(tree, "checked");
    assert_eq!(checked.checks().ready.recheck, None);
    assert_eq!(checked.ready.within(), Some(within));
    assert_eq!(process(tree, "late").ready, Ready::Notify { within });
}

fn mailbox<'t>(tree: &'t TreeSpec, name: &str) -> &'t MailboxSpec {
    process(tree, name).mailbox.as_ref().unwrap()
}

fn process<'t>(tree: &'t TreeSpec, name: &str) -> &'t ProcessSpec {
    match &child(tree, name).work {
        Work::Process(process) => process,
        Work::Pool(pool) => &pool.process,
        Work::Supervisor(_) => panic!("{name} is a supervisor"),
    }
}

fn child<'t>(tree: &'t TreeSpec, name: &str) -> &'t ChildSpec {
    let wanted = path(&format!("/{}/{name}", tree.name));
    tree.children().into_iter().find(|(at, _)| *at == wanted).unwrap().1
}
