//! Provides the services that a node needs from the operating system, apart from threads and sockets.
//! The simulator has its own implementation.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use pando_client::identity::Identity;
use pando_node_guard::cgroups::Cgroups;
use pando_node_guard::messages::Configuration;
use pando_node_guard::{GuardLock, ObituaryContext, deliver, keep_copy_of_mark, mark, sweep, sys};
use pando_node_host::disk::remedy;
use pando_node_host::threads::Pool;
use pando_node_host::transport;
use pando_node_runner::children::{Confining, Machine, ThisMachine};
use pando_node_runner::record::scope::ProcessScope;
use pando_protocol::ids::SessionId;
use pando_protocol::session::ObituaryReply;
use tokio::signal::unix::{SignalKind, signal};

use crate::config::Config;

/// The guard and the reapers of an earlier node process have this long to release the data folder.
const LOCK_LIMIT: Duration = Duration::from_secs(10);

const STOP_SIGNALS: [i32; 2] = [
    SignalKind::terminate().as_raw_value(),
    SignalKind::interrupt().as_raw_value(),
];

/// The operating system of a node.
pub trait Host: Send + Sync {
    /// Locks the data folder, and kills what an earlier node process has left. Both together prove that nothing runs
    /// under its sessions. Returns the lock, the mark for the processes of children, and the scope of that proof.
    /// This blocks the calling thread.
    ///
    /// Fails if another process has the folder, or if a process of an earlier run does not die.
    fn take_folder(&self, data: &Path) -> Result<(GuardLock, String, ProcessScope)>;

    /// Prepares the cgroups for children.
    fn cgroups(&self, mark: &str) -> Cgroups;

    /// Finds out how the node can confine its children.
    fn confining(&self, config: &Config) -> Confining;

    /// The id of the node process.
    fn pid(&self) -> u32;

    /// The machine on which children run.
    fn machine(&self) -> Arc<dyn Machine>;

    /// The name of each signal that asks the node to shut down.
    fn stop_signals(&self) -> io::Result<BoxStream<'static, &'static str>>;

    /// Leaves further signals of that kind to the next program of this process.
    fn hold_stop_signals(&self) {}

    /// Tells a voter that nothing is left of these sessions, in place of a guard that was lost.
    fn report_loss(&self, configuration: Configuration, sessions: Vec<SessionId>) -> BoxFuture<'static, ()>;
}

/// The real operating system.
#[derive(Debug)]
pub struct Linux;

impl Host for Linux {
    #[expect(clippy::disallowed_methods, reason = "at the start of a node, before any lease")]
    fn take_folder(&self, data: &Path) -> Result<(GuardLock, String, ProcessScope)> {
        let lock = GuardLock::acquire(data, LOCK_LIMIT).context("cannot lock the data folder")?;
        let mark = mark(data).map_err(|error| {
            let advice = format!(
                "cannot mark {}: {}, then start the node again",
                data.display(),
                remedy(&error)
            );
            anyhow::Error::new(error).context(advice)
        })?;
        // A full disk must not keep the node from starting.
        _ = keep_copy_of_mark(data, &mark);
        let killed = sweep(&mark).context("processes of a former run of this node do not die")?;
        if killed > 0 {
            tracing::warn!(killed, "killed processes that a former run of this node had left");
        }
        let scope = ProcessScope::here(&lock).context("cannot tell where this node runs")?;
        Ok((lock, mark, scope))
    }

    fn cgroups(&self, mark: &str) -> Cgroups {
        Cgroups::prepare(mark)
    }

    fn confining(&self, config: &Config) -> Confining {
        crate::confinement::prepare(config)
    }

    fn pid(&self) -> u32 {
        std::process::id()
    }

    fn machine(&self) -> Arc<dyn Machine> {
        Arc::new(ThisMachine)
    }

    fn stop_signals(&self) -> io::Result<BoxStream<'static, &'static str>> {
        let listen = |kind, name| {
            let mut signals = signal(kind)?;
            io::Result::Ok(stream::poll_fn(move |context| signals.poll_recv(context)).map(move |()| name))
        };
        let both = stream::select(
            listen(SignalKind::terminate(), "SIGTERM")?,
            listen(SignalKind::interrupt(), "SIGINT")?,
        );
        sys::release_signals(&STOP_SIGNALS);
        Ok(both.boxed())
    }

    fn hold_stop_signals(&self) {
        sys::hold_signals(&STOP_SIGNALS);
    }

    fn report_loss(&self, configuration: Configuration, sessions: Vec<SessionId>) -> BoxFuture<'static, ()> {
        Box::pin(Pool::Work.blocking(move || {
            for session in sessions {
                match deliver(&configuration, session, "its guard was lost", &mut report_death) {
                    Ok(reply) => {
                        tracing::info!(%session, ?reply, "told the cluster that no process of this session is left");
                    }
                    Err(why) => {
                        tracing::warn!(%session, why, "could not tell the cluster that no process of this session is left");
                    }
                }
            }
        }))
    }
}

/// Tells a voter that everything which ran under a session is gone. Blocking, without a runtime: the guard calls it too.
#[expect(clippy::disallowed_methods, reason = "after all children are gone")]
pub fn report_death(context: &ObituaryContext<'_>) -> io::Result<ObituaryReply> {
    let identity = Identity::load(context.identity).map_err(io::Error::other)?;
    let voter = context.voter;
    transport::obituary::send(
        &identity,
        voter.cluster,
        &voter.address,
        &voter.name,
        context.obituary,
        context.limit,
    )
}
