//! Exports the metrics for Prometheus.
//! They are read from the replicated state at each scrape, so all voters report the same values.

mod jobs;
mod mail;
mod nodes;
mod policies;
mod services;
mod strain;
mod suspects;
mod troubles;
mod usage;
mod work;

use std::fmt::Write as _;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pando_node_api::handlers::local::Presence;
use pando_node_consensus::control::Control;
use pando_node_consensus::freshness::FreshnessView;
use pando_node_host::disk::DiskSpace;
use pando_node_host::memory::Memory;
use pando_node_runner::children::RunFigures;
use pando_protocol::cause::{CauseClass, ExitKind};
use pando_protocol::ids::{NodeName, Path, TreeName};
use pando_protocol::trouble::Trouble;
use pando_protocol::view::{Kind, State, Verdict};
use pando_supervision::cluster::SupervisorPhase;
use pando_supervision::{Cluster, report};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfPath {
    path: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfCause {
    path: String,
    cause: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfTree {
    tree: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfNode {
    node: String,
}

/// What every node knows of itself.
#[derive(Debug)]
pub struct Here {
    /// The limits that it can enforce.
    pub abilities: pando_protocol::spec::NodeAbilities,
    /// Its standing with the cluster.
    pub presence: Presence,
    /// The length of its configured lease.
    pub lease: Duration,
    /// The free space on the disk of the data folder, if it is known.
    pub disk_space: Option<DiskSpace>,
    /// When its certificate expires.
    pub certificate_end: SystemTime,
    /// Its memory.
    pub memory: Memory,
    /// What its children use.
    pub runs: Vec<RunFigures>,
    /// The clients of services that connect to it.
    pub services: Vec<crate::services::ServiceFigures>,
    /// Its name.
    pub node: NodeName,
    /// The troubles that it knows of.
    pub troubles: Vec<Trouble>,
    /// The problems of the cluster, if it is a voter.
    pub problems: Vec<pando_protocol::problem::Problem>,
}

/// The metrics of this node, and on a voter also those of the cluster, in the text format of OpenMetrics.
pub fn metrics(state: Option<(&Control, &FreshnessView)>, here: &Here) -> String {
    let mut registry = Registry::with_prefix("pando");
    if let Some((control, view)) = state {
        let (panics, cluster) = {
            let published = control.published.borrow();
            (published.panics, published.cluster.clone())
        };
        // Old numbers would hide new ones where several voters are asked, and a counter that is read back from the log would
        // seem to rise. Those who are in touch tell.
        if view.leader.is_some() {
            of_members(&mut registry, &cluster);
            of_cluster(&mut registry, &cluster);
            nodes::of_nodes(&mut registry, &cluster, control);
            suspects::of_suspects(&mut registry, &cluster);
            policies::of_policies(&mut registry, &cluster);
            jobs::of_jobs(&mut registry, &cluster);
            mail::of_mailboxes(&mut registry, &cluster);
        }
        troubles::of_problems(&mut registry, &here.problems);
        of_voter(&mut registry, panics, control.leads(), view);
        work::of_work(&mut registry, control);
    }
    of_node(&mut registry, here);
    usage::of_runs(&mut registry, &here.runs, here.abilities);
    services::of_services(&mut registry, &here.services);
    strain::of_strain(&mut registry, here);
    troubles::of_troubles(&mut registry, &here.node, &here.troubles);
    let mut text = String::new();
    if encode(&mut text, &registry).is_err() {
        _ = writeln!(text, "# the metrics could not be written");
    }
    text
}

/// Classes of endings of which one alone is a fault of the child, or of what it depends on.
const FAULTS: [CauseClass; 3] = [CauseClass::Crash, CauseClass::Unhealthy, CauseClass::StartFailed];

fn of_members(registry: &mut Registry, cluster: &Cluster) {
    let restarts = Family::<OfCause, Counter>::default();
    let endings = Family::<OfCause, Counter>::default();
    let alive = Family::<OfPath, Gauge>::default();
    let configured = Family::<OfPath, Gauge>::default();
    let failed = Family::<OfTree, Gauge>::default();
    let unreachable = Family::<OfTree, Gauge>::default();
    let looping = Family::<OfTree, Gauge>::default();
    registry.register(
        "restarts",
        "Restarts that counted against a restart budget, by member and class of cause",
        restarts.clone(),
    );
    let all_restarts = Family::<OfCause, Counter>::default();
    registry.register(
        "all_restarts",
        "Restarts, whoever paid for them, by member and class of cause",
        all_restarts.clone(),
    );
    registry.register(
        "endings",
        "Runs that ended (restarted or not) and escalations of supervisors, by member and class of cause",
        endings.clone(),
    );
    let exits = Family::<OfCause, Counter>::default();
    registry.register("exits", "Runs that ended, by child and detailed cause", exits.clone());
    registry.register(
        "children_alive",
        "Ready children at and below a supervisor",
        alive.clone(),
    );
    registry.register(
        "children_configured",
        "Children at and below a supervisor that should run",
        configured.clone(),
    );
    registry.register(
        "tree_failed",
        "1 for a tree that has failed and has not recovered yet: alert on it",
        failed.clone(),
    );
    registry.register(
        "children_unreachable",
        "Children of a tree that may still run on a silent node. Each waits for its node, for its stop_after or for an \
         operator",
        unreachable.clone(),
    );
    registry.register(
        "children_looping",
        "Children of a tree that ended three times in a row at their longest delay, or fail on every message",
        looping.clone(),
    );
    let unhealthy = Family::<OfTree, Gauge>::default();
    registry.register(
        "children_unhealthy",
        "Children of a tree that fail a health check after they were ready",
        unhealthy.clone(),
    );
    for row in report::tree(cluster, None) {
        let of_tree = || OfTree {
            tree: row.path.tree().to_string(),
        };
        unreachable
            .get_or_create(&of_tree())
            .inc_by(i64::from(row.kind == Kind::Process && row.state == State::Unreachable));
        looping
            .get_or_create(&of_tree())
            .inc_by(i64::from(row.kind == Kind::Process && row.verdict == Verdict::Looping));
        let is_failing = row.pid.is_some()
            && row.alive == 0
            && cluster
                .run(&row.path)
                .is_some_and(pando_supervision::cluster::Run::fails_a_check);
        unhealthy.get_or_create(&of_tree()).inc_by(i64::from(is_failing));
        let path = row.path.to_string();
        if row.kind == Kind::Supervisor {
            alive
                .get_or_create(&OfPath { path: path.clone() })
                .set(i64::from(row.alive));
            configured
                .get_or_create(&OfPath { path: path.clone() })
                .set(i64::from(row.configured));
        }
        if row.path.depth() == 1 {
            failed.get_or_create(&of_tree()).set(i64::from(
                row.state == State::Failed || cluster.downtime(&row.path).is_some(),
            ));
        }
        let Some(member) = cluster.member(&row.path) else {
            continue;
        };
        let of = |class: CauseClass| OfCause {
            path: path.clone(),
            cause: class.as_str().to_owned(),
        };
        let of_exit = |kind: ExitKind| OfCause {
            path: path.clone(),
            cause: kind.as_str().to_owned(),
        };
        // The series that alerts use start at 0, because Prometheus sees no increase if a series first appears with 1.
        match row.kind {
            Kind::Process => {
                FAULTS
                    .into_iter()
                    .for_each(|class| _ = restarts.get_or_create(&of(class)));
                _ = all_restarts.get_or_create(&of(CauseClass::Crash));
                _ = endings.get_or_create(&of(CauseClass::Crash));
                _ = exits.get_or_create(&of_exit(ExitKind::OutOfMemory));
            }
            Kind::Supervisor => _ = endings.get_or_create(&of(CauseClass::Escalated)),
        }
        for (kind, count) in &member.exits {
            exits.get_or_create(&of_exit(*kind)).inc_by(*count);
        }
        for (family, counts) in [
            (&restarts, &member.restarts),
            (&all_restarts, &member.restarts),
            (&all_restarts, &member.free_restarts),
            (&endings, &member.endings),
        ] {
            for (class, count) in counts {
                family.get_or_create(&of(*class)).inc_by(*count);
            }
        }
    }
}

fn of_cluster(registry: &mut Registry, cluster: &Cluster) {
    let losses = Family::<OfNode, Counter>::default();
    registry.register(
        "node_losses",
        "Times that a node was lost: its session ended without an orderly shutdown",
        losses.clone(),
    );
    for row in report::nodes(cluster) {
        losses
            .get_or_create(&OfNode {
                node: row.name.to_string(),
            })
            .inc_by(row.losses);
    }
    let time: Gauge = Gauge::default();
    time.set(i64::try_from(cluster.head.now.as_secs()).unwrap_or(i64::MAX));
    registry.register_with_unit(
        "cluster_time",
        "Total time that the cluster has been running",
        Unit::Seconds,
        time,
    );
}

fn of_voter(registry: &mut Registry, panics: u64, leads: bool, view: &FreshnessView) {
    let rules = Counter::<u64>::default();
    rules.inc_by(panics);
    registry.register(
        "rule_panics",
        "Commands that this node has skipped since it started because a rule panicked. Each one is a bug",
        rules,
    );
    let leading: Gauge = Gauge::default();
    leading.set(i64::from(leads && view.leader.is_some()));
    registry.register("leads", "1 on the node that leads and has a majority", leading);
    let age = Gauge::<f64, AtomicU64>::default();
    age.set(view.age().as_secs_f64());
    registry.register_with_unit(
        "view_age",
        "Time since a leader with a majority last confirmed this node's view of the cluster; 0 while one does. The \
         node reports cluster metrics only while this is 0",
        Unit::Seconds,
        age,
    );
}

fn of_node(
    registry: &mut Registry,
    Here {
        presence,
        lease,
        disk_space,
        certificate_end,
        ..
    }: &Here,
) {
    let expires: Gauge = Gauge::default();
    let end = certificate_end.duration_since(UNIX_EPOCH).unwrap_or_default();
    expires.set(i64::try_from(end.as_secs()).unwrap_or(i64::MAX));
    registry.register_with_unit(
        "certificate_expires",
        "When the certificate of this node expires, in Unix time: renew it in the last 30 days",
        Unit::Seconds,
        expires,
    );
    if let Some(DiskSpace {
        free,
        size,
        free_inodes,
        inodes,
    }) = disk_space
    {
        for (name, help, count) in [
            (
                "disk_free_inodes",
                "Free inodes on the disk that holds this node's data folder",
                free_inodes,
            ),
            (
                "disk_inodes",
                "All inodes of that disk; 0 if its file system has no such limit",
                inodes,
            ),
        ] {
            let gauge: Gauge = Gauge::default();
            gauge.set(i64::try_from(*count).unwrap_or(i64::MAX));
            registry.register(name, help, gauge);
        }
        for (name, help, bytes) in [
            (
                "disk_free",
                "Free space on the disk that holds this node's data folder. If the disk is full, the node takes \
                 no new children",
                free,
            ),
            ("disk_size", "Size of the disk that holds this node's data folder", size),
        ] {
            let gauge: Gauge = Gauge::default();
            gauge.set(i64::try_from(*bytes).unwrap_or(i64::MAX));
            registry.register_with_unit(name, help, Unit::Bytes, gauge);
        }
    }
    let mut seconds = |name: &str, help: &str, time: Duration| {
        let gauge = Gauge::<f64, AtomicU64>::default();
        gauge.set(time.as_secs_f64());
        registry.register_with_unit(name, help, Unit::Seconds, gauge);
    };
    seconds(
        "lease_length",
        "How long children run on this node without contact to a leader. After that they are killed, if they have \
         on_disconnect = stop",
        presence.lease.unwrap_or(*lease),
    );
    if let Some(age) = presence.lease_age {
        seconds(
            "lease_age",
            "Longest time that this node waited for a lease renewal in the last minute. A value near the lease length \
             means that the lease almost expired",
            age,
        );
    }
    let held: Gauge = Gauge::default();
    let running: Gauge = Gauge::default();
    held.set(i64::from(presence.session.is_some()));
    running.set(i64::try_from(presence.children).unwrap_or(i64::MAX));
    registry.register(
        "session_held",
        "1 while this node holds a session; without one nothing runs here",
        held,
    );
    registry.register("node_children", "Children that have a process on this node", running);
}

/// Why a health check fails.
#[derive(Debug)]
pub struct Unreadiness {
    /// The part that anybody may see.
    pub status: String,
    /// The rest of the sentence. It may quote a child or its checks.
    pub cause: String,
}

impl From<String> for Unreadiness {
    fn from(status: String) -> Self {
        Self {
            status,
            cause: String::new(),
        }
    }
}

/// A sentence for each tree that has failed.
pub fn failed_trees(control: &Control) -> Vec<Unreadiness> {
    let cluster = control.cluster();
    let failure = |tree: &TreeName| match &cluster.supervisor(&Path::root(tree))?.phase {
        SupervisorPhase::Failed(cause) => Some(Unreadiness {
            status: format!("tree {tree} has failed"),
            cause: format!(": {cause}"),
        }),
        SupervisorPhase::Down(_)
        | SupervisorPhase::Delayed { .. }
        | SupervisorPhase::Up { .. }
        | SupervisorPhase::Stopping { .. } => None,
    };
    cluster.trees.keys().filter_map(failure).collect()
}

/// Whether a tree is ready: not failed, and everything that should run is ready. `Err` says why not.
///
/// The error is the sentence for the body of the answer.
pub fn tree_ready(control: &Control, tree: &str) -> Result<(), Unreadiness> {
    let path = format!("/{tree}").parse().map_err(|error| format!("{error}"))?;
    let cluster = control.cluster();
    if let Some(SupervisorPhase::Failed(cause)) = cluster.supervisor(&path).map(|root| &root.phase) {
        return Err(Unreadiness {
            status: "failed".into(),
            cause: format!(": {cause}"),
        });
    }
    match report::settled(&cluster, &path) {
        None => Err(format!("there is no tree {tree}").into()),
        Some(settled) if settled.whole => Ok(()),
        Some(settled) => Err(Unreadiness {
            status: format!("{} of {} ready", settled.ready, settled.configured),
            cause: format!("; {}", settled.missing.join("; ")),
        }),
    }
}

#[cfg(test)]
mod tests {
    use pando_node_consensus::sessions::fixture::{FakeControlPlane, simulated};
    use pando_protocol::ids::ClientId;
    use pando_protocol::message::{Change, Write};
    use pando_protocol::spec::{
        AutoShutdown, Backoff, ChildSpec, Command as Program, Intensity, ProcessSpec, Restart, Strategy,
        SupervisorSpec, TreeSpec, Work,
    };
    use pando_supervision::Command;
    use tokio::time::Instant;

    use super::*;

    fn here() -> Here {
        let lease = Duration::from_secs(2);
        Here {
            abilities: Default::default(),
            presence: Presence::default(),
            lease,
            disk_space: None,
            certificate_end: UNIX_EPOCH,
            memory: Memory::new(None),
            runs: Vec::new(),
            problems: Vec::new(),
            services: Vec::new(),
            node: "n1".parse().unwrap(),
            troubles: Vec::new(),
        }
    }

    /// `/t`, with the child `a`.
    fn tree() -> TreeSpec {
        let work = Work::Process(
            ProcessSpec::new(Program {
                program: "true".into(),
                args: vec![],
            })
            .into(),
        );
        let id = "a".parse().unwrap();
        let restart = Restart::Permanent;
        let backoff = Backoff::default();
        let children = vec![ChildSpec {
            id,
            restart,
            backoff,
            significant: false,
            work,
        }];
        let strategy = Strategy::OneForOne;
        let intensity = Intensity::default();
        let root = SupervisorSpec {
            strategy,
            intensity,
            auto_shutdown: AutoShutdown::Never,
            colocate: false,
            children,
        };
        TreeSpec::new("t".parse().unwrap(), root)
    }

    #[test]
    fn a_voter_exports_cluster_metrics_only_with_a_leader_and_fault_metrics_also_without_one() {
        simulated(async {
            let plane = FakeControlPlane::start();
            let write = Write {
                client: ClientId(1),
                sequence: 1,
                lowest_unanswered: 1,
                change: Change::Apply(tree()),
                by: None,
            };
            plane.control.propose(Command::Write(write)).await.unwrap().unwrap();
            let rendered = |leader: Option<&str>| {
                let leader = leader.map(|name| name.parse().unwrap());
                let view = FreshnessView {
                    has_caught_up: true,
                    leader,
                    confirmed_at: Instant::now(),
                };
                metrics(Some((&plane.control, &view)), &here())
            };
            let confirmed = rendered(Some("n1"));
            for cause in ["crash", "unhealthy", "start_failed"] {
                let series = format!("\npando_restarts_total{{path=\"/t/a\",cause=\"{cause}\"}} 0\n");
                assert!(confirmed.contains(&series), "{confirmed}");
            }
            assert!(
                confirmed.contains("\npando_endings_total{path=\"/t\",cause=\"escalated\"} 0\n"),
                "{confirmed}"
            );
            let alone = rendered(None);
            assert!(
                !alone.contains("/t") && alone.contains("\npando_view_age_seconds "),
                "{alone}"
            );
        });
    }

    #[test]
    fn a_node_without_state_tells_when_its_certificate_expires() {
        let certificate_end = UNIX_EPOCH + Duration::from_secs(1_900_000_000);
        let here = Here {
            certificate_end,
            ..here()
        };
        let text = metrics(None, &here);
        assert!(
            text.contains("\npando_certificate_expires_seconds 1900000000\n"),
            "{text}"
        );
    }
}
