//! Starts a large cluster of three real voters and many [`Agents`] with twenty children each.
//!
//! At the end, first the agents and then the voters hang for longer than the lease. `fleet-grants` and `fleet-recovery`
//! show the slower recovery.

use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, setpriority_process};
use tokio::time::sleep;

use super::agents::{Agents, PLACE};
use super::commands;
use super::cost::{pss_bytes, scheduled};
use super::load::Load;
use super::measured::{Measured, median};
use super::rows::Row;
use pando_protocol::message::{Call, Found, Freshness, Query, Reply};
use pando_rules_harness::rules::fleet;
use pando_tests::cluster::{Cluster, Options, SOON, free_socket};
use pando_tests::wait::wait_until;

/// Each pool has as many workers as there are agents. The first one is a service, so all nodes need its routes.
const POOLS: u32 = 20;
/// If an event has cost a lease, that shows within the length of the lease and this time.
const AFTERMATH: Duration = Duration::from_secs(4);
/// This is long enough for an election, and too short to end the connections.
const HANG: Duration = Duration::from_millis(1_200);
/// This covers two rounds of samples.
const WATCHED: Duration = Duration::from_secs(30);

/// Starts the children, watches the idle cluster, loses a tenth of the agents, changes the leader in three ways, and
/// ends all leases in two ways.
pub async fn run(agents: u32) -> Measured {
    let options = Options {
        logs: super::SHIPPED_LOGS,
        own_sessions: false,
        ..Options::shipped_timers()
    };
    let mut load = Load::on(Cluster::with(options).await, "", &[]).await;
    put_beats_first(&mut load.cluster);
    load.pause().await;
    let doomed = Agents::start(&mut load.cluster, 0..agents / 10).await;
    // One thread cannot serve all the others.
    let middle = agents * 11 / 20;
    let first = Agents::start(&mut load.cluster, agents / 10..middle).await;
    let second = Agents::start(&mut load.cluster, middle..agents).await;
    let lease = lease_in_use(&load.cluster).await;
    eprintln!("  the lease is {lease:?}");
    let mut fleet = Fleet {
        groups: vec![first, second, doomed],
        agents,
        lease,
        lost_earlier: 0,
        measured: Measured::default(),
    };
    fleet.after("the joins").await;
    fleet.start_children(&load.cluster).await;
    load.leader = load.cluster.leader().await;
    fleet.watch_idle(&mut load).await;
    fleet.measured.put(
        Row::FleetCommand,
        median(&commands::waits(&load, 1, 1).await).unwrap_or_default(),
    );
    fleet.read(&load.cluster).await;
    fleet.replace_agents(&mut load.cluster).await;
    fleet.measured.put(Row::FleetLoad, fleet.lost_leases() as f64);
    let dead = fleet.change_leaders(&mut load.cluster).await;
    fleet.restart(&mut load.cluster, &dead).await;
    fleet.end_all_leases(&mut load.cluster).await;
    fleet.measured
}

/// Applies the end of all leases and the return of all nodes to the rules alone, and counts cluster time.
pub fn count_recovery(nodes: u32) -> Measured {
    let mut load = fleet::running(nodes, POOLS);
    fleet::lose_all(&mut load);
    let mut measured = Measured::default();
    measured.put(Row::Recovery, fleet::return_all(&mut load).as_secs_f64());
    measured
}

async fn lease_in_use(cluster: &Cluster) -> Duration {
    // The leader needs a moment to count the last agents.
    sleep(Duration::from_secs(1)).await;
    match cluster
        .client()
        .call(
            Call::Read {
                query: Query::Lease,
                freshness: Freshness::Stale,
            },
            SOON,
        )
        .await
    {
        Ok(Reply::Found {
            found: Found::Lease(lease),
            ..
        }) => lease,
        other => panic!("the lease is not shown: {other:?}"),
    }
}

/// On real machines, the rules of one voter cannot take the processor from the agents or from another voter. Here all
/// share a few cores, so the voters' background threads get a low priority.
fn put_beats_first(cluster: &mut Cluster) {
    let folders = cluster
        .nodes()
        .filter_map(|node| std::fs::read_dir(format!("/proc/{}/task", node.pid())).ok());
    for thread in folders.flatten().flatten() {
        let name = std::fs::read_to_string(thread.path().join("comm")).unwrap_or_default();
        if ["pando-rules", "pando-work", "pando-read"].contains(&name.trim())
            && let Some(id) = thread
                .file_name()
                .to_string_lossy()
                .parse()
                .ok()
                .and_then(Pid::from_raw)
        {
            _ = setpriority_process(Some(id), 12);
        }
    }
}

struct Fleet {
    /// The last group will be lost.
    groups: Vec<Agents>,
    agents: u32,
    lease: Duration,
    /// The leases that the lost group had lost while it lived.
    lost_earlier: usize,
    measured: Measured,
}

impl Fleet {
    async fn start_children(&mut self, cluster: &Cluster) {
        let began = Instant::now();
        for number in 0..POOLS {
            let service = match number {
                0 => {
                    format!("ports = {{ http = \"auto\" }}\nservice = {}", free_socket().port())
                }
                _ => String::new(),
            };
            let pool = format!("id = \"pool\"\ncommand = [\"/bin/worker\"]\ncount = {}", self.agents);
            cluster
                .apply(&format!(
                    "name = \"t{number}\"\n[[children]]\n{pool}\n{PLACE}\n{service}"
                ))
                .await;
            cluster.whole(&format!("/t{number}")).await;
        }
        self.measured.put(Row::FleetStarts, began.elapsed().as_secs_f64());
        self.after("the starts").await;
    }

    async fn watch_idle(&mut self, load: &mut Load) {
        let follower = load.cluster.others(&load.leader).remove(0);
        let pids = [
            load.cluster.node(&load.leader).pid(),
            load.cluster.node(&follower).pid(),
            std::process::id(),
        ];
        let before = pids.map(|pid| (pid, scheduled(pid)));
        sleep(WATCHED).await;
        let [leader, follower, agents] =
            before.map(|(pid, then)| (scheduled(pid) - then).div_duration_f64(WATCHED) * 100.0);
        self.measured.put(Row::FleetCpu, leader);
        self.measured.put(Row::FleetMemory, pss_bytes(pids[0]) as f64 / 1e6);
        eprintln!(
            "  idle: the leader takes {leader:.0} % of a core, a follower {follower:.0} %, the agents {agents:.0} %"
        );
        self.report("idling");
    }

    async fn read(&mut self, cluster: &Cluster) {
        let mut slowest = Duration::ZERO;
        for command in [&["status"][..], &["node", "ls"], &["tree"], &["where"]] {
            let began = Instant::now();
            cluster.done(command);
            slowest = slowest.max(began.elapsed());
            eprintln!("  `pando {}` takes {:.2?}", command.join(" "), began.elapsed());
        }
        self.measured.put(Row::FleetRead, slowest.as_secs_f64());
        self.after("commands and reads").await;
    }

    /// Returns the voter that is dead afterwards.
    async fn change_leaders(&mut self, cluster: &mut Cluster) -> String {
        let before = self.lost_leases();
        cluster.make_leader(&cluster.others(&cluster.leader().await)[0]).await;
        self.after("a transfer of leadership").await;

        let (leader, term) = (cluster.leader().await, cluster.status().await.term);
        cluster.node(&leader).signal(Signal::STOP);
        sleep(HANG).await;
        cluster.node(&leader).signal(Signal::CONT);
        self.after("a hang of the leader").await;

        let leader = cluster.leader().await;
        if cluster.status().await.term == term {
            self.measured
                .faults
                .push("the hang of the leader caused no election".into());
        }
        cluster.node(&leader).kill();
        self.after("the death of the leader").await;
        self.measured
            .put(Row::FleetLeases, (self.lost_leases() - before) as f64);
        leader
    }

    async fn restart(&mut self, cluster: &mut Cluster, voter: &str) {
        let before = self.lost_leases();
        cluster.node(voter).start();
        // The node starts its threads first.
        sleep(Duration::from_millis(100)).await;
        put_beats_first(cluster);
        sleep(self.lease + AFTERMATH).await;
        self.after("its restart").await;
        self.measured
            .put(Row::FleetReturn, (self.lost_leases() - before) as f64);
    }

    /// Loses a tenth of the agents at once. New ones join after the failover.
    async fn replace_agents(&mut self, cluster: &mut Cluster) {
        let began = Instant::now();
        self.lost_earlier = self.groups.pop().map_or(0, |doomed| doomed.lost_leases());
        let running = async || self.groups.iter().map(Agents::children).sum::<usize>();
        wait_until("all children to run again", SOON, running, |now| {
            *now >= (self.agents * POOLS) as usize
        })
        .await;
        self.measured.put(Row::FleetLoss, began.elapsed().as_secs_f64());
        self.after("the loss of agents").await;
        self.groups
            .push(Agents::start(cluster, self.agents..self.agents + self.agents / 10).await);
        self.after("their replacement").await;
    }

    /// First the agents hang, so that the leader ends their sessions. Then the voters hang, so that the agents do.
    async fn end_all_leases(&mut self, cluster: &mut Cluster) {
        let outage = self.lease + AFTERMATH;
        let began = Instant::now();
        self.groups.iter().for_each(|agents| agents.freeze(outage));
        sleep(outage).await;
        let first = self.recover(began, "an outage of the agents").await;
        let began = Instant::now();
        cluster.nodes().for_each(|voter| voter.signal(Signal::STOP));
        sleep(outage).await;
        cluster.nodes().for_each(|voter| voter.signal(Signal::CONT));
        let second = self.recover(began, "an outage of the voters").await;
        self.measured.put(Row::FleetGrants, first.0.max(second.0).as_secs_f64());
        self.measured
            .put(Row::FleetRecovery, first.1.max(second.1).as_secs_f64());
    }

    /// Returns the time until the last agent has a session from after `began`, and from then until all children run.
    async fn recover(&self, began: Instant, event: &str) -> (Duration, Duration) {
        let returned = Instant::now();
        let grants = || self.groups.iter().flat_map(Agents::grants);
        let missing = async || {
            let sessions = grants().filter(|at| *at < Some(began)).count();
            let running = self.groups.iter().map(Agents::children).sum();
            (sessions, ((self.agents * POOLS) as usize).saturating_sub(running))
        };
        wait_until("no session and no child to be missing", SOON * 3, missing, |missing| {
            *missing == (0, 0)
        })
        .await;
        let last = grants().flatten().max().unwrap_or(returned);
        let times = (last.saturating_duration_since(returned), last.elapsed());
        eprintln!(
            "  after {event}: the grants take {:.2?}, and the children another {:.2?}",
            times.0, times.1
        );
        self.after(event).await;
        times
    }

    async fn after(&self, event: &str) {
        sleep(self.lease + AFTERMATH).await;
        self.report(event);
    }

    fn lost_leases(&self) -> usize {
        self.lost_earlier + self.groups.iter().map(Agents::lost_leases).sum::<usize>()
    }

    fn report(&self, event: &str) {
        let lost = self.lost_leases();
        let reserve = self
            .groups
            .iter()
            .map(Agents::take_least_reserve)
            .min()
            .unwrap_or_default();
        eprintln!("  after {event}: {lost} leases are lost so far, and the latest renewal had {reserve:.2?} to spare");
    }
}
