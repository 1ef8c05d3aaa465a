//! Waits for the end of a node, and stops its parts in order: first the children, then the network, then Raft.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use pando_node_api::handlers::program_switch::AfterShutdown;
use pando_node_consensus::control::{Control, Urgency, members_of};
use pando_node_consensus::file_watch::Depth;
use pando_node_consensus::freshness::FreshnessTracker;
use pando_node_consensus::troubles::Troubles;
use pando_node_host::handover::KeptDescriptors;
use pando_node_host::threads::Pool;
use pando_node_runner::{Feeds, FrozenRunner};
use pando_protocol::ids::NodeName;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::obituary::report_loss;
use super::stop_requests::StopRequests;
use super::{NodeRunner, RunnerParts, StartedNode, last_votes};
use crate::handover::{Handover, HandoverRecord};
use crate::systemd;
use crate::voter::ControlPlane;

/// Leadership has this long to move away from a node that shuts down. The voters may have to catch up first.
const TRANSFER_LIMIT: Duration = Duration::from_millis(3_500);
/// The guard has this long to end after everything was stopped.
const GUARD_LIMIT: Duration = Duration::from_secs(2);

/// How a node has ended in order.
pub enum NodeEnd {
    /// The node has stopped its children.
    ShutDown(AfterShutdown),
    /// The children run on, and the process must become the installed program.
    HandsOver(Handover),
}

impl StartedNode {
    /// Runs children until the node is asked to shut down or cannot continue, and then ends all its parts.
    pub async fn run(self) -> Result<NodeEnd> {
        let Self {
            resources,
            mut voter,
            freshness,
            runner,
            sockets,
            requests,
            mut tasks,
            _folder,
        } = self;
        let mut requests = match requests {
            Some(requests) => requests,
            None => StopRequests::of(&resources)?,
        };
        let super::Resources {
            config,
            host,
            directory,
            peers,
            traces,
            upgrade,
            stop,
            troubles,
            confining,
            ..
        } = resources;
        let RunnerParts {
            runner,
            feeds,
            children,
            links,
            mark,
            ..
        } = runner;
        // The first node of a new cluster has no majority, and systemd must not give up on it.
        systemd::ready();
        let mut outcome = Ok(());
        let mut record = None;
        let mut kept = KeptDescriptors::default();
        match until_the_end(&mut requests, runner, feeds, voter.as_mut(), &mut tasks).await {
            Ok((Some(FrozenRunner { session, children }), requested_at)) => {
                host.hold_stop_signals();
                if let Some(control) = voter.as_ref().map(|voter| voter.control.clone()) {
                    move_leadership(&control).await;
                }
                let sockets = sockets.save(&mut kept).await;
                let children = children.save(&mut kept).await;
                let routes = directory.routes().borrow().clone();
                record = Some(HandoverRecord {
                    mark,
                    guard_build: upgrade.guard_build().into(),
                    must_stop: requested_at.is_some(),
                    session,
                    children,
                    routes,
                    sockets,
                    guard_confines: true,
                    guard_limits_folders: !confining.has_old_guard,
                });
            }
            Ok((None, requested_at)) => {
                let since = requested_at.unwrap_or_else(Instant::now);
                outcome = children.shutdown(GUARD_LIMIT).await.map_err(anyhow::Error::from);
                // Only a vote is needed by others.
                if let Some((voter, freshness)) = voter.as_mut().filter(|voter| voter.control.votes()).zip(freshness) {
                    outcome = outcome.and(stay(&mut requests, voter, &freshness, since, config.times.lease).await);
                }
            }
            // While its own voter still runs: it may be the leader.
            Err(error) => {
                report_loss(&*host, &config, &directory, peers.cluster_id_check().id(), &error).await;
                // Without this handle, the guard kills the children before the last check of the files, which may be long.
                drop(children);
                outcome = Err(error);
            }
        }
        stop.cancel();
        drop(links);
        peers.close();
        if let Some(voter) = voter
            && let Err(error) = end_voter(voter, record.is_some(), &mut requests, &troubles).await
        {
            // A handover or an earlier error hides this outcome.
            tracing::error!("{error}");
            outcome = outcome.and(Err(error));
        }
        _ = tokio::time::timeout(GUARD_LIMIT, async { while tasks.join_next().await.is_some() {} }).await;
        Pool::Work.blocking(move || traces.close()).await;
        systemd::pause_watchdog();
        let Some(mut record) = record else {
            return outcome.map(|()| NodeEnd::ShutDown(upgrade.after_shutdown()));
        };
        // A request to restart with the installed program is no reason to exit.
        record.must_stop =
            (record.must_stop || requests.is_pending()) && upgrade.after_shutdown() == AfterShutdown::Exit;
        Handover::new(&record, kept).map(NodeEnd::HandsOver)
    }
}

/// Runs the runner until a requested shutdown has stopped all children, until it freezes for a handover, or until a
/// vital task ends. Also returns the time of the request to shut down.
async fn until_the_end(
    requests: &mut StopRequests,
    runner: NodeRunner,
    feeds: Feeds,
    voter: Option<&mut ControlPlane>,
    tasks: &mut JoinSet<()>,
) -> Result<(Option<FrozenRunner>, Option<Instant>)> {
    let stop_requested = feeds.stop_requested.clone();
    let leave = feeds.stop.clone();
    let mut running = Pool::Lease.handle().spawn(runner.run(feeds));
    let control = voter.as_ref().map(|voter| voter.control.clone());
    let mut fatal = std::pin::pin!(raft_ends(voter));
    let mut extending = std::pin::pin!(systemd::extend_stop());
    let mut requested_at = None;
    loop {
        tokio::select! {
            biased;
            ended = &mut running => {
                return Ok((ended.context("the runner panicked")??, requested_at));
            }
            why = &mut fatal => bail!("the control plane cannot go on: {why}"),
            ended = tasks.join_next(), if !tasks.is_empty() => if let Some(Err(panicked)) = ended {
                bail!("a task of this node panicked, which is a bug: {panicked}");
            },
            () = &mut extending, if requested_at.is_some() => {}
            why = requests.next() => {
                if requested_at.is_some() {
                    bail!("second request to shut down ({why}): killing the remaining children");
                }
                requested_at = Some(Instant::now());
                stop_requested.cancel();
                tracing::info!(why, "shutting down: moving leadership and stopping children");
                if let Some(control) = &control {
                    move_leadership(control).await;
                }
                leave.cancel();
            }
        }
    }
}

/// Ends the voter after the last check of its files, which may take long.
async fn end_voter(
    voter: ControlPlane,
    hands_over: bool,
    requests: &mut StopRequests,
    troubles: &Troubles,
) -> Result<()> {
    // A handover has just read the files. It must be quick, and leaves the requests to stop to the next program.
    let depth = if hands_over { Depth::Presence } else { Depth::Content };
    let interrupt = async {
        tokio::select! {
            biased;
            () = requests.repeated(), if !hands_over => {}
            () = systemd::report_last_check(troubles) => {}
        }
    };
    voter.end(depth, interrupt).await
}

/// Keeps voting while other nodes that shut down need this voter, and leads if no other node can.
async fn stay(
    requests: &mut StopRequests,
    voter: &mut ControlPlane,
    freshness: &FreshnessTracker,
    since: Instant,
    lease: Duration,
) -> Result<()> {
    let control = voter.control.clone();
    tokio::select! {
        biased;
        why = voter.ended() => bail!("the control plane cannot go on: {why}"),
        why = requests.next() => bail!("second request to shut down ({why}): other nodes that stop now may lose their majority"),
        () = last_votes::until_not_needed(&control, freshness, since, lease) => {}
        () = systemd::extend_stop() => {}
    }
    // Leadership may have returned from other nodes that shut down. Hand it over again, unless no node is left to take
    // it.
    let (cluster, stored) = {
        let published = control.published.borrow();
        (published.cluster.clone(), published.membership.clone())
    };
    let is_up = |name: &NodeName| cluster.nodes.get(name).is_some_and(|node| node.current.is_some());
    let is_another_up = members_of(&stored).is_some_and(|members| {
        members
            .members
            .iter()
            .any(|m| m.votes && m.name != control.own && is_up(&m.name))
    });
    if is_another_up {
        move_leadership(&control).await;
    }
    Ok(())
}

async fn move_leadership(control: &Control) {
    if control.leads() {
        _ = tokio::time::timeout(TRANSFER_LIMIT, control.transfer(None, Urgency::Leaving)).await;
    }
}

/// Why the control plane cannot go on, when that happens; never on an agent.
async fn raft_ends(voter: Option<&mut ControlPlane>) -> String {
    match voter {
        Some(voter) => voter.ended().await,
        None => std::future::pending().await,
    }
}
