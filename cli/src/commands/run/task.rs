//! One attempt at a task: starts it, watches it, keeps it alive and deletes it.
//!
//! Every step is a short request that may be repeated, so a new leader needs no special handling.

use std::pin::pin;
use std::time::Duration;

use pando_protocol::cause::{CauseChain, CauseClass};
use pando_protocol::ids::{Path, TreeName};
use pando_protocol::message::{Change, Freshness};
use pando_protocol::on_demand::OnDemandChange;
use pando_protocol::rejection::Rejection;
use pando_protocol::spec::TreeSpec;
use pando_protocol::spec_file::task_path;
use pando_protocol::view::{Explanation, State};
use tokio::time::{Instant, sleep};

use super::ending::TaskEnding;
use super::interrupts::Interrupts;
use super::task_output::TaskOutput;
use crate::commands::delete::says_gone;
use crate::connection::Connection;
use crate::exit::Failure;
use crate::{human, stderr};

/// The pause between two looks grows from the first to the second while the task is quiet.
const PAUSES: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(250)];
/// A task is renewed so often within its time, so that several renewals may fail.
const RENEWALS: u32 = 6;
/// The exit code of a program that SIGPIPE has ended.
const CLOSED_PIPE: u8 = 141;

pub struct Task<'c> {
    connection: &'c Connection,
    tree: TreeName,
    path: Path,
    abandon_after: Duration,
}

impl<'c> Task<'c> {
    pub fn new(connection: &'c Connection, tree: TreeName, abandon_after: Duration) -> Self {
        Self { connection, path: task_path(&tree), tree, abandon_after }
    }

    /// Runs the task to its end. The first signal stops the task, and the second one ends the wait for that.
    pub async fn run(&self, spec: TreeSpec, interrupts: &mut Interrupts) -> Result<TaskEnding, Failure> {
        self.connection.change(Change::Apply(spec)).await?;
        let mut attended = pin!(self.attend());
        let code = tokio::select! {
            ending = &mut attended => return ending,
            code = interrupts.next() => code,
        };
        stderr::say("pando: stopping the task; press Ctrl-C again to leave without waiting");
        // Unlike a deletion, a stop leaves the task in the state until its last lines are printed.
        let stop = async {
            while self.connection.change_silently(Change::Stop(self.path.clone())).await.is_err() {
                sleep(PAUSES[1]).await;
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            _ = attended => {}
            () = stop => {}
            _ = interrupts.next() => {}
        }
        Ok(TaskEnding::Final { code, remark: None })
    }

    async fn attend(&self) -> Result<TaskEnding, Failure> {
        let renewing = async {
            loop {
                sleep(self.abandon_after / RENEWALS).await;
                _ = self.renew().await;
            }
        };
        let ending = tokio::select! {
            ending = self.watch() => ending,
            never = renewing => never,
        };
        // If this fails, the cluster deletes the task later.
        _ = self.connection.change_silently(Change::Delete(self.tree.clone())).await;
        match ending {
            Err(Failure { code: None, .. }) => Ok(TaskEnding::Final { code: CLOSED_PIPE, remark: None }),
            other => other,
        }
    }

    async fn renew(&self) -> Result<(), Failure> {
        self.connection.change_silently(Change::OnDemand(OnDemandChange::RenewTask(self.tree.clone()))).await.map(drop)
    }

    /// Prints the output until the task is over. A node reports an exit after it has stored the output, and each round
    /// reads the state before the output. So the last round finds all lines.
    async fn watch(&self) -> Result<TaskEnding, Failure> {
        let mut output = TaskOutput::new(self.connection, self.path.clone());
        let (mut pause, mut has_waited) = (PAUSES[0], false);
        loop {
            let Explanation { row, last, .. } = match self.look().await {
                Ok(explanation) => explanation,
                Err(why) => return Ok(TaskEnding::cut_short(why)),
            };
            let last = last.as_ref().and_then(CauseChain::innermost);
            if let Some(ending) = TaskEnding::of(row.state, last) {
                if let Some(node) =
                    last.filter(|last| last.class != CauseClass::NodeLost).and_then(|last| last.node.as_ref())
                {
                    output.print_rest(node).await?;
                }
                if output.has_gap && matches!(ending, TaskEnding::Final { code: 0, .. }) {
                    return Ok(TaskEnding::cut_short("the task succeeded, but its output is incomplete".into()));
                }
                return Ok(ending);
            }
            if let (State::Waiting, Some(why), false) = (row.state, &row.waiting, has_waited) {
                stderr::say(format_args!("pando: the task waits: {why}"));
                has_waited = true;
            }
            pause = match &row.node {
                Some(node) if output.print_new(node).await? => PAUSES[0],
                _ => PAUSES[1].min(pause * 2),
            };
            sleep(pause).await;
        }
    }

    /// The state of the task as a leader confirms it. The error says why there will be none.
    async fn look(&self) -> Result<Explanation, String> {
        let (begun, path, time) = (Instant::now(), &self.path, human::duration(self.abandon_after));
        let is_deleted = |failure: Failure| {
            matches!(failure.rejection(), Some(Rejection::NoSuchTree(_) | Rejection::BeingDeleted(_)))
        };
        let mut has_warned = false;
        loop {
            match self.connection.explain(path.clone(), Freshness::Linearizable).await {
                Ok(read) if read.view.confirmed => return Ok(read.value),
                // A node without a leader may not know the task yet, whereas only a leader answers a change.
                Err(failure) if says_gone(&failure) && self.renew().await.is_err_and(is_deleted) => {
                    return Err(format!(
                        "the task was deleted, by an operator or after {time} without contact: see `pando events` and `pando logs {path}`"
                    ));
                }
                _ if has_warned && begun.elapsed() > self.abandon_after => {
                    return Err(format!("no leader was reached for {time}, so the outcome of {path} is unknown"));
                }
                _ if !std::mem::replace(&mut has_warned, true) => {
                    stderr::say(format_args!("pando: no leader answers; trying again for {time}"));
                }
                _ => sleep(PAUSES[1]).await,
            }
        }
    }
}
