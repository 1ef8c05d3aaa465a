//! Combines each fault of the [`Application`] with each action of an operator. It must always recover by itself.

use std::time::Duration;

use pando_protocol::mail::Leftover;
use pando_protocol::message::Change;
use pando_supervision::report;

use super::application::{Application, BROKEN, DATABASE_NODE, TICK};
use super::picture::picture;
use super::specs::path;

/// The site must answer this soon after the cause has ended.
const ANSWERS_WITHIN: Duration = Duration::from_secs(15);
/// All else must be well this much later.
const WELL_WITHIN: Duration = Duration::from_secs(120);
/// A trouble begins this long after the start of its case.
const BEGIN: Duration = Duration::from_secs(5);
const ELECTION: Duration = Duration::from_secs(2);

/// The queue workers never sleep, one of them does, or both do between any two messages.
pub const SLEEPS: [&str; 3] = ["", "sleep = {}", "sleep.after = '1s'"];

/// What goes wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    /// The outside dependency is away for 8 s.
    ShortOutage,
    /// It is away for five minutes.
    LongOutage,
    /// It is away for 5 s in every 30 s, six times.
    Flapping,
    /// The node of the database is down for 20 s.
    Reboot,
    /// The leader's node is down for 20 s, and nothing is committed during the election.
    DeadLeader,
    /// One node cannot run the programs for two minutes.
    BrokenNode,
}

/// What an operator does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Nothing.
    None,
    /// A good version is applied.
    Deploy,
    /// A version that never gets ready is applied.
    BrokenDeploy,
    /// The tree returns to its first version.
    Revert,
    /// The web pool grows to three workers.
    Scale,
    /// A node without the database is drained.
    Drain,
    /// The root is restarted.
    Restart,
}

/// When the action comes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// Two seconds before the trouble begins.
    Before,
    /// Four seconds after it has begun.
    During,
    /// One second after it has ended.
    After,
}

/// One cell of the table.
#[derive(Debug, Clone, Copy)]
pub struct Case(pub Trouble, pub Action, pub Moment);

/// All cells of the table.
pub fn cases() -> Vec<Case> {
    use {Action::*, Moment::*, Trouble::*};
    let mut all = Vec::new();
    for trouble in [ShortOutage, LongOutage, Flapping, Reboot, DeadLeader, BrokenNode] {
        all.push(Case(trouble, None, Before));
        for action in [Deploy, BrokenDeploy, Revert, Scale, Drain, Restart] {
            all.extend([Before, During, After].map(|moment| Case(trouble, action, moment)));
        }
    }
    all
}

/// Every fifth of the [`cases`], which still has each trouble, action and moment. A long run gets all.
pub fn sampled_cases() -> Vec<Case> {
    let step = if super::is_long_run() { 1 } else { 5 };
    cases().into_iter().step_by(step).collect()
}

/// The application in its second version. Both versions are good. `sleep` is one of [`SLEEPS`].
pub fn deployed(sleep: &'static str, skips_checks: bool) -> Application {
    let mut app = Application::new(skips_checks);
    app.sleep = sleep;
    for version in ["one", "two"] {
        app.change(Change::Apply(app.spec(version)));
        app.run_for(Duration::from_secs(90));
    }
    app
}

impl Case {
    /// Plays the case, and checks how it ends. `watch` is called after each tick.
    pub fn play(self, app: &mut Application, mut watch: impl FnMut(&mut Application)) -> Result<(), String> {
        let Self(trouble, action, moment) = self;
        let end = BEGIN + trouble.length();
        let acts_at = match moment {
            Moment::Before => BEGIN - Duration::from_secs(2),
            Moment::During => BEGIN + Duration::from_secs(4),
            Moment::After => end + Duration::from_secs(1),
        };
        let mut time = Duration::ZERO;
        let mut verdict = Ok(());
        let mut has_answered = false;
        while time < end + ANSWERS_WITHIN + WELL_WITHIN && verdict.is_ok() {
            if let Some(lasted) = time.checked_sub(BEGIN) {
                trouble.cause(app, lasted);
            }
            if time == acts_at {
                action.change(app).into_iter().for_each(|change| app.change(change));
            }
            app.tick();
            watch(app);
            time += TICK;
            has_answered |= time > end.max(acts_at + TICK) && !app.serving("/site/web").is_empty();
            if time > end + ANSWERS_WITHIN && !has_answered {
                verdict = Err("the site does not answer in time".to_owned());
            }
        }
        if !app.sleep.is_empty() {
            // The last message is done after a moment, and then all workers must sleep.
            app.is_sending = false;
            app.run_for(Duration::from_secs(70));
        }
        let verdict = verdict.and_then(|()| match action {
            Action::BrokenDeploy => check_old_copies(app),
            _ => check_all_is_well(app, action),
        });
        verdict.map_err(|why| format!("{self:?}: {why}\n{}", picture(&app.world.sim.cluster)))
    }
}

impl Trouble {
    fn length(self) -> Duration {
        Duration::from_secs(match self {
            Self::ShortOutage => 8,
            Self::LongOutage => 300,
            Self::Flapping => 155,
            Self::Reboot | Self::DeadLeader => 20,
            Self::BrokenNode => 120,
        })
    }

    /// Sets the surroundings to what they are this long after the trouble has begun.
    fn cause(self, app: &mut Application, time: Duration) {
        let lasts = time < self.length();
        match self {
            Self::ShortOutage | Self::LongOutage => app.is_dependency_away = lasts,
            Self::Flapping => app.is_dependency_away = lasts && time.as_secs() % 30 < 5,
            Self::BrokenNode => app.broken_node = lasts.then(|| "n2".parse().expect("a name")),
            Self::Reboot if time.is_zero() => app.world.lose(DATABASE_NODE),
            Self::Reboot if time == self.length() => app.world.rejoin(DATABASE_NODE),
            Self::DeadLeader if time.is_zero() => app.lacks_leader = true,
            Self::DeadLeader if time == ELECTION => {
                app.lacks_leader = false;
                app.world.lose("n2");
            }
            Self::DeadLeader if time == self.length() => app.world.rejoin("n2"),
            Self::Reboot | Self::DeadLeader => {}
        }
    }
}

impl Action {
    fn change(self, app: &Application) -> Option<Change> {
        Some(match self {
            Self::None => return None,
            Self::Deploy => Change::Apply(app.spec("three")),
            Self::BrokenDeploy => Change::Apply(app.spec(BROKEN)),
            Self::Revert => Change::Revert {
                tree: path("/site").tree(),
                to: None,
                leftover: Leftover::Refuse,
            },
            Self::Scale => Change::Scale {
                pool: path("/site/web"),
                count: 3,
            },
            Self::Drain => Change::Drain("n3".parse().expect("a name")),
            Self::Restart => Change::Restart(path("/site")),
        })
    }
}

fn check_all_is_well(app: &Application, action: Action) -> Result<(), String> {
    let cluster = &app.world.sim.cluster;
    let version = match action {
        Action::Deploy => "three",
        Action::Revert => "one",
        _ => "two",
    };
    let web_workers = if action == Action::Scale { 3 } else { 2 };
    for (pool, count) in [("/site/web", web_workers), ("/site/queue", 2)] {
        if versions(app, pool) != vec![version; count] {
            return Err(format!("{pool} serves {:?}", versions(app, pool)));
        }
    }
    let deployment = report::deployment(cluster, &path("/site")).expect("the tree is there");
    if !deployment.settled.whole || deployment.failure.is_some() {
        return Err(format!("the tree is not whole: {deployment:?}"));
    }
    if let Some((at, _)) = cluster.members.iter().find(|(_, member)| member.downtime.is_some()) {
        return Err(format!("{at} has not recovered"));
    }
    if action == Action::Drain
        && cluster
            .nodes
            .values()
            .any(|node| node.drained && node.sessions.values().any(|one| !one.assigned.is_empty()))
    {
        return Err("the drain has not finished".into());
    }
    check_messages(app)
}

/// A version that never gets ready never becomes good, and leaves each pool its last old copy.
fn check_old_copies(app: &Application) -> Result<(), String> {
    let specs = report::kept_specs(&app.world.sim.cluster, &path("/site").tree()).expect("the tree is there");
    if specs.iter().any(|spec| spec.current && spec.complete) {
        return Err("the broken version is good".into());
    }
    match ["/site/web", "/site/queue"].map(|pool| versions(app, pool)) {
        [web, queue] if web == ["two"] && queue == ["two"] => check_messages(app),
        serving => Err(format!("the pools serve {serving:?}")),
    }
}

/// The versions of the workers that serve. In an idle pool with `sleep`, those are the ones that sleep.
fn versions<'a>(app: &'a Application, pool: &str) -> Vec<&'a str> {
    let cluster = &app.world.sim.cluster;
    if cluster.awake_workers(&path(pool)).is_none() {
        return app.serving(pool);
    }
    let sleepers = cluster
        .walk(&path(pool))
        .into_iter()
        .filter(|worker| cluster.is_asleep(worker));
    sleepers
        .filter_map(|worker| Some(cluster.process(&worker)?.spec.env["VERSION"].as_str()))
        .collect()
}

fn check_messages(app: &Application) -> Result<(), String> {
    let mailbox = app
        .world
        .sim
        .cluster
        .mailbox(&path("/site/queue"))
        .expect("it is there");
    match (mailbox.dead.len(), mailbox.messages.len()) {
        (0, 0..=1) => Ok(()),
        (dead, waiting) => Err(format!("{dead} messages are dead, and {waiting} wait")),
    }
}
