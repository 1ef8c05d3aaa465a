//! Detects and reports the causes of trouble: slow disks, a stalled log, wrong clocks and blocked networks.
//!
//! ```text
//!   checks of this node ──► Troubles ──► the log, status, the dashboard, metrics
//!                              │  ▲
//!                              ▼  │  reports to the voters, only while something is wrong
//! ```
//!
//! Troubles are not stored in the replicated log, because they matter most when that log is stalled.

mod certificates;
pub mod clocks;
mod disk;
pub mod leader;
pub mod local;
pub mod ports;
pub mod reporting;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pando_node_host::transport::detour::Detours;
use pando_protocol::ids::NodeName;
use pando_protocol::trouble::Trouble;
use tokio::sync::watch;
use tokio::time::Instant;

pub use self::clocks::WallClock;
pub use self::ports::FailingNodes;

/// How long this node keeps listing the troubles, such as a slow disk, that another node has reported. The other node
/// repeats its report three times within this time, for as long as it has troubles.
const REPORT_LIFETIME: Duration = Duration::from_secs(6);

/// A kind of trouble.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TroubleKind {
    /// The disk of a node has no room for new children, or refuses writes.
    DiskFull,
    /// Less than a tenth of the disk of a node is free.
    DiskNearlyFull,
    /// The disk of a node is slow or hangs.
    SlowDisk,
    /// A file of a voter is damaged, and is not repaired yet.
    VoterDamaged,
    /// A voter has replaced a damaged file.
    VoterRepaired,
    /// The leader has entries that it cannot commit.
    LogStalled,
    /// A voter runs, but stores no new entries.
    VoterBehind,
    /// The clock of a node differs from that of the majority.
    WrongClock,
    /// A node answers over UDP, but not over TCP.
    TcpBlocked,
    /// A node reaches a voter only through another voter.
    BrokenLink,
    /// A node forwards as many connections to services as it may, so new clients have to wait.
    ServiceFull,
    /// The certificate or the CA of a node expires soon, or has expired.
    CertificateExpires,
    /// A second process has asked for a session under the name of a running node.
    TwinRefused,
    /// A node of another cluster of the same name has tried to connect.
    ForeignNode,
    /// A node cannot listen on the address of a service.
    AddressTaken,
    /// A sent file exists in two versions, because the child has changed it.
    FileConflict,
    /// The lease of a node has almost run out.
    LeaseLate,
    /// The disk of a `cwd` or of a writable mount is full, or refuses writes.
    ChildDiskFull,
    /// Less than a tenth of such a disk is free.
    ChildDiskNearlyFull,
    /// A node keeps failing to connect the clients of a service to a ready worker.
    ServiceUnreachable,
    /// A voter is in an empty cluster, but has been in another one before.
    ClusterReplaced,
}

impl TroubleKind {
    /// Every kind.
    pub const ALL: [Self; 21] = [
        Self::DiskFull,
        Self::DiskNearlyFull,
        Self::SlowDisk,
        Self::VoterDamaged,
        Self::VoterRepaired,
        Self::LogStalled,
        Self::VoterBehind,
        Self::WrongClock,
        Self::TcpBlocked,
        Self::BrokenLink,
        Self::ServiceFull,
        Self::CertificateExpires,
        Self::TwinRefused,
        Self::ForeignNode,
        Self::AddressTaken,
        Self::FileConflict,
        Self::LeaseLate,
        Self::ChildDiskFull,
        Self::ChildDiskNearlyFull,
        Self::ServiceUnreachable,
        Self::ClusterReplaced,
    ];

    /// The kind of a trouble, or `None` if a node with a newer build has reported a kind that this build does not know.
    pub fn of(trouble: &Trouble) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == trouble.kind)
    }

    /// The name of this kind in JSON, in metrics and in the log.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::DiskFull => "disk_full",
            Self::DiskNearlyFull => "disk_nearly_full",
            Self::SlowDisk => "slow_disk",
            Self::VoterDamaged => "voter_damaged",
            Self::VoterRepaired => "voter_repaired",
            Self::LogStalled => "log_stalled",
            Self::VoterBehind => "voter_behind",
            Self::WrongClock => "wrong_clock",
            Self::TcpBlocked => "tcp_blocked",
            Self::BrokenLink => "broken_link",
            Self::ServiceFull => "service_full",
            Self::CertificateExpires => "certificate_expires",
            Self::TwinRefused => "twin_refused",
            Self::ForeignNode => "foreign_node",
            Self::AddressTaken => "address_taken",
            Self::FileConflict => "file_conflict",
            Self::LeaseLate => "lease_late",
            Self::ChildDiskFull => "child_disk_full",
            Self::ChildDiskNearlyFull => "child_disk_nearly_full",
            Self::ServiceUnreachable => "service_unreachable",
            Self::ClusterReplaced => "cluster_replaced",
        }
    }

    /// A trouble of this kind on `node`, with the usual advice.
    pub fn on(self, node: NodeName, message: String) -> Trouble {
        Trouble::new(self.as_str(), node, message, self.advice())
    }

    fn advice(self) -> &'static str {
        match self {
            Self::DiskFull => {
                "it takes no new children until there is room; `pando node disk` shows what takes the space"
            }
            Self::DiskNearlyFull => "free space there; `pando node disk` shows what takes it",
            Self::ChildDiskFull => "free space there, or repair that disk; Pando deletes nothing on it",
            Self::ChildDiskNearlyFull => "free space there; Pando deletes nothing on that disk",
            Self::ServiceUnreachable => {
                "check the worker's port, and the host name, the firewall and the certificate of its node"
            }
            Self::ClusterReplaced => {
                "if its data disk is missing, stop the node and mount it; otherwise restore a backup or apply a spec"
            }
            Self::AddressTaken => "stop the program that uses the port, or give the service another address",
            Self::FileConflict => {
                "move the version that you do not want out of the folder; if it is in use, stop the child first, and give its \
                 name to the other one; a -wal, -shm or -journal goes with its file"
            }
            Self::LeaseLate => {
                "if it runs out, children are killed; check the load and the network of the node and the leader"
            }
            Self::SlowDisk => "check whether that disk is throttled, frozen, failing or busy with other work",
            Self::VoterDamaged => "do not stop this node; give its disk room or repair it, and save a backup",
            Self::VoterRepaired => "check that disk, and what else writes to the data folder; this ends after an hour",
            Self::LogStalled => "changes and restarts wait; check the disks of the voters and the links between them",
            Self::VoterBehind => "do not stop another voter; check the address, the network and the disk of this one",
            Self::WrongClock => "correct that clock, and keep it in time with NTP",
            Self::TcpBlocked => "services and quick failover need that port; open it in the firewall",
            Self::BrokenLink => "repair the network between them; nodes need UDP in both directions",
            Self::ServiceFull => "give that node more memory or more open files, or spread the clients over more nodes",
            Self::CertificateExpires => "run `pando certs renew --ca DIR --nodes` on the computer that has the CA",
            Self::TwinRefused => "stop the second process, and never start two nodes from one data folder",
            Self::ForeignNode => {
                "its cluster may run the same children; stop every node of the cluster that is outdated"
            }
        }
    }
}

/// The troubles that this node has found, and those that other nodes have reported to it. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Troubles {
    /// This node's wall clock, which shows the time of the majority of the voters if the local time is wrong.
    pub clock: WallClock,
    /// The voters that this node reaches only through another voter.
    pub detours: Detours,
    /// The nodes to which a TCP connection has failed.
    pub failing: FailingNodes,
    found: watch::Sender<Findings>,
    reported: Arc<Mutex<Reports>>,
}

/// Each trouble, by its kind and its node.
type Findings = BTreeMap<(TroubleKind, NodeName), Trouble>;
/// The newest report of each node, and when it arrived.
type Reports = BTreeMap<NodeName, (Instant, Vec<Trouble>)>;

impl Troubles {
    /// Sets the troubles of one kind that this node currently sees, in place of the earlier ones. `now` holds each
    /// affected node with a message. This logs each trouble that begins or ends.
    pub fn set(&self, kind: TroubleKind, now: impl IntoIterator<Item = (NodeName, String)>) {
        self.set_detailed(kind, now.into_iter().map(|(node, message)| kind.on(node, message)));
    }

    /// Works like [`Self::set`] for troubles that have more than a message.
    pub fn set_detailed(&self, kind: TroubleKind, now: impl IntoIterator<Item = Trouble>) {
        let now: Findings = now.into_iter().map(|one| ((kind, one.node.clone()), one)).collect();
        self.found.send_if_modified(|found| {
            let before: Findings = found.extract_if(.., |(other, _), _| *other == kind).collect();
            for ((_, node), trouble) in now.iter().filter(|(key, _)| !before.contains_key(key)) {
                tracing::warn!(trouble = kind.as_str(), %node, "{}: {}", trouble.message, trouble.advice);
            }
            for (_, node) in before.keys().filter(|key| !now.contains_key(key)) {
                tracing::info!(trouble = kind.as_str(), %node, "this node no longer sees the trouble");
            }
            let has_changed = !before.keys().eq(now.keys());
            found.extend(now);
            has_changed
        });
    }

    /// Whether this node itself sees a trouble of this kind.
    pub fn has_found(&self, kind: TroubleKind) -> bool {
        self.found.borrow().keys().any(|(found, _)| *found == kind)
    }

    /// The message of the first trouble of this kind that this node itself sees.
    pub fn message_of(&self, kind: TroubleKind) -> Option<String> {
        let found = self.found.borrow();
        let (_, trouble) = found.iter().find(|((found, _), _)| *found == kind)?;
        Some(trouble.message.clone())
    }

    /// Stores the report of another node, which replaces that node's previous report.
    pub fn take_report(&self, from: NodeName, troubles: Vec<Trouble>) {
        self.reports().insert(from, (Instant::now(), troubles));
    }

    /// All known troubles, causes before their effects. If several nodes see the same one, it is listed once.
    pub fn all(&self) -> Vec<Trouble> {
        let mut all = self.own();
        all.extend(self.reports().values().flat_map(|(_, troubles)| troubles.clone()));
        all.sort_by_cached_key(|trouble| (TroubleKind::of(trouble), trouble.kind.clone(), trouble.node.clone()));
        all.dedup_by(|one, other| (&one.kind, &one.node) == (&other.kind, &other.node));
        all
    }

    fn own(&self) -> Vec<Trouble> {
        self.found.borrow().values().cloned().collect()
    }

    fn reports(&self) -> MutexGuard<'_, Reports> {
        let mut reports = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        reports.retain(|_, (arrived, _)| arrived.elapsed() < REPORT_LIFETIME);
        reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_trouble_is_listed_once_and_ends_when_nobody_reports_it() {
        let name = |text: &str| text.parse::<NodeName>().unwrap();
        let here = Troubles::default();
        let there = Troubles::default();
        here.set(TroubleKind::TcpBlocked, [(name("n3"), "seen here".into())]);
        there.set(TroubleKind::TcpBlocked, [(name("n3"), "seen there".into())]);
        there.set(TroubleKind::SlowDisk, [(name("n2"), "slow".into())]);
        here.take_report(name("n2"), there.own());
        let messages = || {
            here.all()
                .into_iter()
                .map(|trouble| trouble.message)
                .collect::<Vec<_>>()
        };
        assert_eq!(messages(), ["slow", "seen here"]);
        here.set(TroubleKind::TcpBlocked, []);
        assert_eq!(messages(), ["slow", "seen there"]);
        tokio::time::sleep(REPORT_LIFETIME).await;
        assert!(messages().is_empty());
    }
}
