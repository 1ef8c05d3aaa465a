//! `pando reload`: asks children to read their configuration again, without a restart.

use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use pando_protocol::ids::{Incarnation, Path};
use pando_protocol::message::Freshness;
use pando_protocol::rejection::Rejection;
use pando_protocol::view::{Kind, TreeRow};
use tokio::time::{Instant, sleep};

use crate::connection::{Connection, Read, Reading, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::waiting::{Suspect, describe_run, unless_gone};
use crate::{human, output, values};

/// A child has this long to send `RELOADING=1`, or to die of its new configuration, before the next one is asked.
pub const REACTION: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(50);

/// Asks a child, or each child of a pool or template in turn, to reload its configuration
///
/// The child gets its reload_signal, which is SIGHUP by default. If it then sends RELOADING=1, the command waits for
/// its READY=1. The command stops at the first child that exits after its signal, or does not finish.
#[derive(Debug, Args)]
pub struct ReloadCommand {
    /// The child, pool or template
    #[arg(value_parser = values::path)]
    path: Path,
    /// How long to wait for each child that reports its reload
    #[arg(long, default_value = "90s", value_parser = human::parse_duration)]
    timeout: Duration,
}

impl ReloadCommand {
    /// Reloads them.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        with(target, async |connection| {
            let Read { value: rows, view } = connection
                .tree(Some(self.path.clone()), Freshness::Linearizable)
                .await?;
            let judge_view = || Reading::default().judge(&view);
            let running = self
                .running(&rows)
                .map_err(|refusal| judge_view().err().unwrap_or(refusal))?;
            let has_named_children = rows.iter().skip(1).any(|row| row.path.index().is_none());
            let is_nested = rows.iter().skip(1).any(|row| row.kind == Kind::Supervisor);
            if is_nested || (has_named_children && !connection.settled(self.path.clone()).await?.value.can_spawn) {
                judge_view()?;
                return Err(Failure::refused(anyhow!(
                    "{0} is a supervisor: name a child, a pool or a template; `pando tree {0}` shows them",
                    self.path
                )));
            }
            connection.let_reads_wait_for_leader();
            for row in running {
                match self.reload(connection, row).await {
                    // The children of a template come and go all the time, and a pool can shrink.
                    Err(failure) if row.path != self.path && failure.is_gone() => {
                        output::emit(&format!("{} is gone and needs no reload\n", row.path))?;
                    }
                    Err(failure) if row.path != self.path && has_ended_before(connection, row, &failure).await? => {
                        output::emit(&format!(
                            "{} is skipped, because its process has ended or the cluster has given it up\n",
                            row.path
                        ))?;
                    }
                    reloaded => reloaded?,
                }
            }
            // Signals need no leader, but without one the list may lack a child.
            if rows.len() > 1 { judge_view() } else { Ok(()) }
        })
        .await
    }

    fn running<'r>(&self, rows: &'r [TreeRow]) -> Result<Vec<&'r TreeRow>, Failure> {
        let path = &self.path;
        let running: Vec<_> = rows.iter().filter(|row| row.pid.is_some()).collect();
        if rows.first().is_some_and(TreeRow::is_asleep) && running.is_empty() {
            return Err(Failure::refused(anyhow!(
                "{path} has no process, because it is asleep: it needs no reload, and starts afresh when it wakes"
            )));
        }
        if running.is_empty() {
            return Err(Failure::refused(anyhow!(
                "{path} has no process that runs now: `pando explain {path}` says why"
            )));
        }
        Ok(running)
    }

    async fn reload(&self, connection: &Connection, before: &TreeRow) -> Result<(), Failure> {
        let path = &before.path;
        let sent = connection.reload(path.clone()).await?;
        let began = Instant::now();
        let mut live = before.live.clone().unwrap_or_default();
        let earlier = live.reloads;
        let run = Suspect::new(
            path,
            Some(&sent.node),
            Some(Incarnation(sent.incarnation)),
            "was asked to reload",
        );
        loop {
            sleep(POLL).await;
            let read = connection.tree(Some(path.clone()), Freshness::Linearizable).await;
            let row = unless_gone(read.and_then(Read::confirmed))
                .map_err(|why| why.context(format!("{path} has got its signal, but the outcome is unknown")))?
                .and_then(|mut rows| rows.pop());
            let Some(row) = row.filter(|row| row.incarnation.is_some_and(|run| run.0 == sent.incarnation)) else {
                return Err(Failure::failed(anyhow!(
                    "{path} ended after its reload signal: `pando history {path}` or `pando events` says how"
                ))
                .with_notes(describe_run(connection, &run).await));
            };
            live = row.live.unwrap_or(live);
            if live.reloading && began.elapsed() >= self.timeout {
                let limit = human::duration(self.timeout);
                return Err(Failure::failed(anyhow!(
                    "{path} is still reloading after {limit}: see `pando logs {path}`"
                ))
                .with_notes(describe_run(connection, &run).await));
            } else if !live.reloading && earlier.is_some() && live.reloads > earlier {
                return output::emit(&format!("{path} has reloaded on {}\n", sent.node));
            } else if !live.reloading && began.elapsed() >= REACTION {
                return output::emit(&format!("asked {path} on {} to reload\n", sent.node));
            }
        }
    }
}

/// Whether the signal was refused, and the listed run is over. A later run reads its configuration when it starts.
async fn has_ended_before(connection: &Connection, listed: &TreeRow, failure: &Failure) -> Result<bool, Failure> {
    if !matches!(failure.rejection(), Some(Rejection::WrongState { .. })) {
        return Ok(false);
    }
    // The node of the child knows of its end a moment before the leader.
    let began = Instant::now();
    loop {
        let is_last = began.elapsed() >= REACTION;
        let read = unless_gone(
            connection
                .tree(Some(listed.path.clone()), Freshness::Linearizable)
                .await,
        )?;
        let is_over = read.is_none_or(|read| {
            read.view.confirmed && read.value.iter().all(|row| row.incarnation != listed.incarnation)
        });
        if is_over || is_last {
            return Ok(is_over);
        }
        sleep(POLL).await;
    }
}
