//! Runs one attempt at a task: starts it, watches it, keeps it alive and deletes it.
//!
//! Every step is a short request that may be repeated, so a new leader needs no special handling.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::cause::{CauseChain, CauseClass};
use pando_protocol::ids::{Path, TreeName};
use pando_protocol::message::{Change, Freshness};
use pando_protocol::on_demand::OnDemandChange;
use pando_protocol::pauses::Pauses;
use pando_protocol::rejection::Rejection;
use pando_protocol::spec::{TreeSpec, Work};
use pando_protocol::view::{Explanation, State, TreeRow};
use pando_spec_file::task_path;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::ending::TaskEnding;
use super::input::TaskInput;
use super::interrupts::Interrupts;
use super::streams::{TaskProgress, TaskStreams};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::{human, stderr};

/// After the task has exited, its last output is asked for again for so long.
const RETRY_LIMIT: Duration = Duration::from_secs(10);
/// The pauses between two reads grow while the task is quiet.
const PAUSES: Pauses = Pauses::doubling(Duration::from_millis(20), LONGEST_PAUSE);
/// This is also the pause before a failed request is repeated.
const LONGEST_PAUSE: Duration = Duration::from_millis(250);
/// A task is renewed so often within its time, so that several renewals may fail.
const RENEWALS: u32 = 6;
/// The exit code of a program that SIGPIPE has ended.
const CLOSED_PIPE: u8 = 141;
const INCOMPLETE: &str = "the task succeeded, but its output is incomplete";

pub struct Task<'c> {
    connection: &'c Connection,
    tree: TreeName,
    path: Path,
    abandon_after: Duration,
}

impl<'c> Task<'c> {
    pub fn new(connection: &'c Connection, tree: TreeName, abandon_after: Duration) -> Self {
        Self {
            connection,
            path: task_path(&tree),
            tree,
            abandon_after,
        }
    }

    /// Runs the task to its end. The first signal stops the task, and the second one ends the wait for that.
    pub async fn run(
        &self,
        spec: TreeSpec,
        input: &mut TaskInput,
        interrupts: &mut Interrupts,
    ) -> Result<TaskEnding, Failure> {
        let has_terminal = spec.exec_target().is_some_and(|exec| exec.terminal.is_some());
        self.connection.change(Change::Apply(attached(spec))).await?;
        let mut attended = pin!(self.supervise(input, has_terminal));
        let code = tokio::select! {
            ending = &mut attended => return ending,
            code = interrupts.next() => code,
        };
        stderr::eprint_message("pando: stopping the task; press Ctrl-C again to leave without waiting");
        // Unlike a deletion, a stop leaves the task in the state until its last lines are printed.
        let stop = async {
            while self
                .connection
                .change_silently(Change::Stop(self.path.clone()))
                .await
                .is_err()
            {
                sleep(LONGEST_PAUSE).await;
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

    async fn supervise(&self, input: &mut TaskInput, has_terminal: bool) -> Result<TaskEnding, Failure> {
        let renewing = async {
            loop {
                sleep(self.abandon_after / RENEWALS).await;
                _ = self.renew().await;
            }
        };
        let ending = tokio::select! {
            ending = self.watch_streams(input, has_terminal) => ending,
            never = renewing => never,
        };
        // If this fails, the cluster deletes the task later.
        _ = self.connection.change_silently(Change::Delete(self.tree.clone())).await;
        match ending {
            Err(Failure { code: None, .. }) => Ok(TaskEnding::Final {
                code: CLOSED_PIPE,
                remark: None,
            }),
            other => other,
        }
    }

    async fn renew(&self) -> Result<(), Failure> {
        self.connection
            .change_silently(Change::OnDemand(OnDemandChange::RenewTask(self.tree.clone())))
            .await
            .map(drop)
    }

    /// Passes the input and the output on until the task is over.
    async fn watch_streams(&self, input: &mut TaskInput, has_terminal: bool) -> Result<TaskEnding, Failure> {
        let progress = watch::Sender::new(TaskProgress::default());
        let output_ended = Notify::new();
        let on_end = || output_ended.notify_one();
        let mut streams = pin!(TaskStreams::serve(
            self.connection,
            &self.path,
            progress.subscribe(),
            input,
            has_terminal,
            on_end
        ));
        let following = async {
            let mut pauses = PAUSES;
            let mut has_waited = false;
            loop {
                let Explanation { row, last, .. } = self.poll_state().await?;
                let last = last.as_ref().and_then(CauseChain::innermost);
                if let Some(ending) = TaskEnding::of(row.state, last) {
                    return Ok((ending, last.cloned()));
                }
                report_if_waiting(&row, &mut has_waited);
                if let Some(run) = row.node.zip(row.incarnation) {
                    progress.send_modify(|progress| progress.run = Some(run));
                }
                tokio::select! {
                    () = output_ended.notified() => pauses.reset(),
                    () = sleep(pauses.current()) => pauses.grow(),
                }
            }
        };
        let (ending, last) = tokio::select! {
            followed = following => match followed {
                Ok(followed) => followed,
                Err(why) => return Ok(TaskEnding::cut_short(why)),
            },
            Err(failure) = &mut streams => return Err(failure),
        };
        progress.send_modify(|progress| {
            let run = last.as_ref().and_then(|last| last.node.clone().zip(last.incarnation));
            let is_lost = last.as_ref().is_some_and(|last| last.class == CauseClass::NodeLost);
            // A run that never started may have no streams at all.
            let has_exited = last
                .as_ref()
                .is_some_and(|last| last.code.is_some() || last.signal.is_some());
            let run = run.or(progress.run.take());
            progress.run = if is_lost { None } else { run };
            progress.over = Some(if has_exited { RETRY_LIMIT } else { Duration::ZERO });
        });
        match (streams.await?, ending) {
            (false, TaskEnding::Final { code: 0, .. }) => Ok(TaskEnding::cut_short(INCOMPLETE.into())),
            (false, ending @ TaskEnding::Final { remark: None, .. }) => {
                stderr::eprint_message("pando: the output of the task is incomplete");
                Ok(ending)
            }
            (_, ending) => Ok(ending),
        }
    }

    /// The state of the task as a leader confirms it. The error says why there will be none.
    async fn poll_state(&self) -> Result<Explanation, String> {
        let begun = Instant::now();
        let path = &self.path;
        let time = human::duration(self.abandon_after);
        let is_deleted = |failure: Failure| {
            matches!(
                failure.rejection(),
                Some(Rejection::NoSuchTree(_) | Rejection::BeingDeleted(_))
            )
        };
        let mut has_warned = false;
        loop {
            match self.connection.explain(path.clone(), Freshness::Linearizable).await {
                Ok(read) if read.view.confirmed => return Ok(read.value),
                // A node without a leader may not know the task yet, whereas only a leader answers a change.
                Err(failure) if failure.is_gone() && self.renew().await.is_err_and(is_deleted) => {
                    return Err(format!(
                        "the task was deleted, by an operator or after {time} without contact: see `pando events` and `pando logs {path}`"
                    ));
                }
                _ if has_warned && begun.elapsed() > self.abandon_after => {
                    return Err(format!(
                        "no leader was reached for {time}, so the outcome of {path} is unknown"
                    ));
                }
                _ if !std::mem::replace(&mut has_warned, true) => {
                    stderr::eprint_message(format_args!("pando: no leader answers; trying again for {time}"));
                }
                _ => sleep(LONGEST_PAUSE).await,
            }
        }
    }
}

fn report_if_waiting(row: &TreeRow, has_reported: &mut bool) {
    if let (State::Waiting, Some(why), false) = (row.state, &row.waiting, *has_reported) {
        stderr::eprint_message(format_args!("pando: the task waits: {why}"));
        *has_reported = true;
    }
}

fn attached(mut spec: TreeSpec) -> TreeSpec {
    for child in &mut spec.root.children {
        if let Work::Process(process) = &mut child.work {
            Arc::make_mut(process).is_attached = true;
        }
    }
    spec
}
