//! Checks the workers of the tasks that sleep, the rate of their mailbox, and a sleeping pool whose program is broken.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_protocol::ids::{Path, SessionId};
use pando_protocol::mail::NewMessage;
use pando_protocol::message::Change;
use pando_supervision::cluster::Member;
use pando_supervision::{Cluster, report};

use super::policies::MailPolicy;
use super::task_worker::TaskEvent;
use crate::chances;
use crate::clients::{CALL_LIMIT, Clients};
use crate::parts::{BROKEN_WORKER, TASKS};
use crate::surroundings::violate;

pub const HARMLESS: &str = "a sleep interrupts and charges nothing";
pub const SHRINKS: &str = "an idle pool shrinks";
pub const BROKEN_STAYS_SMALL: &str = "a broken pool stays small and bad";
pub const RATE_HOLDS: &str = "a rate holds";
/// The manual lets a late timer catch up this much.
const CATCH_UP: Duration = Duration::from_millis(20);
const BROKEN_POOL: &str = "/sleeping/pool";

/// Whether this worker is being stopped, because it goes to sleep.
pub fn goes_to_sleep(cluster: &Cluster, worker: &Path) -> bool {
    cluster.member(worker).is_some_and(Member::is_asleep)
}

#[derive(Default)]
pub struct SleepWatch {
    /// The restarts of each worker whose run is stopping for a sleep.
    restarts: BTreeMap<Path, u64>,
    /// The cluster time of each delivery.
    deliveries: BTreeMap<(SessionId, u64), Duration>,
}

impl SleepWatch {
    pub fn check_state(&mut self, policy: &MailPolicy, cluster: &Cluster) {
        if policy.sleep.is_some() {
            self.check_sleeps(cluster);
        }
        if let Some(interval) = policy.interval {
            self.check_rate(interval, cluster);
        }
    }

    fn check_sleeps(&mut self, cluster: &Cluster) {
        for path in cluster.walk(&TASKS.parse().expect("a path")) {
            let member = &cluster.members[&path];
            if !member.is_asleep() {
                self.restarts.remove(&path);
            } else if member.run().is_some() {
                self.restarts.insert(path, member.own_restarts());
            } else if let Some(before) = self.restarts.remove(&path) {
                chances::note(HARMLESS);
                if before != member.own_restarts() {
                    violate(HARMLESS, format!("the sleep of {path} counts as a restart"));
                }
            }
        }
    }

    /// A worker must have no running handler when it reads the line `stop` of a sleep.
    pub fn check_event(id: &str, event: TaskEvent, worker: &Path, cluster: &Cluster) {
        if event == TaskEvent::Interrupted && goes_to_sleep(cluster, worker) {
            violate(HARMLESS, format!("{worker} goes to sleep while it handles {id}"));
        }
    }

    /// Checks each window of cluster time that ends with a new delivery.
    fn check_rate(&mut self, interval: Duration, cluster: &Cluster) {
        for (id, session) in cluster.nodes.values().flat_map(|node| &node.sessions) {
            for (number, delivery) in &session.deliveries {
                let counts = delivery.mailbox.as_str() == TASKS && !delivery.is_node_check;
                if counts && self.deliveries.insert((*id, *number), delivery.at).is_none() {
                    self.check_windows(delivery.at, interval);
                }
            }
        }
    }

    fn check_windows(&self, end: Duration, interval: Duration) {
        let mut times = Vec::from_iter(self.deliveries.values().copied().filter(|time| *time <= end));
        times.sort_by(|a, b| b.cmp(a));
        for (further, begin) in (0..).zip(times).skip(1) {
            if interval * further > end - begin + CATCH_UP {
                let count = further + 1;
                violate(
                    RATE_HOLDS,
                    format!("{count} tasks were delivered from {begin:?} to {end:?}"),
                );
            }
            if end - begin < interval * further + CATCH_UP {
                chances::note(RATE_HOLDS);
            }
        }
    }
}

/// A pool whose program crashes before it gets ready.
pub fn broken_spec() -> String {
    format!(
        "edition = 4\nname = 'sleeping'\n[[children]]\nid = 'pool'\ncommand = ['{BROKEN_WORKER}', '50']\ncount = 5\n\
         max_node_losses = 'unlimited'\nmailbox.prefetch = 1\nsleep = {{}}"
    )
}

/// Gives that pool more messages than all its workers could take.
pub fn fill_broken_pool(clients: &mut Clients) {
    clients.watch(async move |client| {
        let send = Change::Send {
            to: BROKEN_POOL.parse().expect("a path"),
            messages: vec![NewMessage::of("work"); 10],
            asks: None,
        };
        _ = client.change(send, CALL_LIMIT).await;
    });
}

pub fn check_broken_pool(cluster: &Cluster) {
    let pool: Path = BROKEN_POOL.parse().expect("a path");
    let Some(awake) = cluster.awake_workers(&pool) else {
        return;
    };
    if awake == 2 {
        chances::note(BROKEN_STAYS_SMALL);
    } else if awake > 2 {
        violate(BROKEN_STAYS_SMALL, format!("{awake} workers of {pool} are awake"));
    }
    if report::kept_specs(cluster, &pool.tree()).is_ok_and(|specs| specs.iter().any(|spec| spec.complete)) {
        violate(BROKEN_STAYS_SMALL, format!("the spec of {pool} is good"));
    }
}
