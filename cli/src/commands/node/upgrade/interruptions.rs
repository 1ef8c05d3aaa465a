//! Finds the jobs, tasks and connections that the upgrade of a node would break.
//!
//! A node does not know which process is behind a connection. So if it carries any, each job and task may be using one.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::time::Duration;

use pando_protocol::handover::HandoverStep;
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::message::Freshness::Linearizable;
use pando_protocol::spec::Work;
use pando_protocol::view::{State, TreeRow};
use pando_spec_file::task_path;
use tokio::time::Instant;

use crate::commands::node::staying::names;
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::emit;
use crate::waiting::{self, WaitProgress, unless_gone};
use crate::{human, stderr};

/// A wait ends with the first answer after its limit. If none comes for this long, the command fails.
const LAST_ANSWER_LIMIT: Duration = Duration::from_secs(30);

/// Looks at what one upgrade would break.
pub struct Interruptions<'c> {
    pub connection: &'c Connection,
    pub node: &'c NodeName,
    pub is_in_place: bool,
}

/// A job or a task that is running.
struct RunningWork {
    row: TreeRow,
    /// Whether a `pando run` or `pando exec` reads its output from its node.
    is_attached: bool,
}

impl Interruptions<'_> {
    /// Waits until the node runs no job. This fails after `limit`, because a restart would surely break them.
    pub async fn wait_for_own_jobs(&self, limit: Duration) -> Result<(), Failure> {
        let poll = async || {
            let jobs = self.jobs().await?;
            let mut rows = self.rows().await?;
            rows.retain(|row| {
                self.is_here(row) && jobs.contains(&row.path) && row.state != State::Waiting && !is_caller(row)
            });
            if rows.is_empty() {
                return Ok(WaitProgress::There(()));
            }
            let running = names(rows.iter().map(|row| &row.path));
            Ok(WaitProgress::NotYet(format!(
                "the node is not restarted while it runs {running}; --interrupt-jobs does not wait"
            )))
        };
        waiting::until(&format!("the jobs on {}", self.node), Instant::now(), limit, poll).await
    }

    /// Waits for the jobs and tasks that are at risk now, for at most `limit`. Later ones do not count, because a busy
    /// cluster is never without a job.
    pub async fn wait_for_work(&self, limit: Duration) -> Result<(), Failure> {
        let mut awaited = self.at_risk(self.connections().await?.as_ref()).await?;
        awaited.retain(|work| !is_caller(&work.row));
        if awaited.is_empty() || limit.is_zero() {
            return Ok(());
        }
        emit(&format!(
            "the upgrade of {} waits for the jobs and tasks that it could break: {}\n",
            self.node,
            names_of(&awaited)
        ))?;
        let started = Instant::now();
        let poll = async || {
            let rows = self.rows().await?;
            let runs = BTreeMap::from_iter(rows.iter().map(|row| (&row.path, row.incarnation)));
            // The client of an attached task deletes it once it has read the last output.
            awaited.retain(|work| {
                runs.get(&work.row.path)
                    .is_some_and(|run| work.is_attached || *run == work.row.incarnation)
            });
            if awaited.is_empty() || started.elapsed() >= limit {
                return Ok(WaitProgress::There(()));
            }
            Ok(WaitProgress::NotYet(format!(
                "{}; --interrupt-jobs does not wait",
                names_of(&awaited)
            )))
        };
        waiting::until("jobs and tasks", started, limit + LAST_ANSWER_LIMIT, poll).await
    }

    /// Says what the upgrade will break if it begins now.
    pub async fn name(&self) -> Result<(), Failure> {
        let node = self.node;
        let connections = self.connections().await?;
        let (stopped, others): (Vec<_>, Vec<_>) = self
            .at_risk(connections.as_ref())
            .await?
            .into_iter()
            .partition(|work| self.stops(work));
        for (work, effect) in [(stopped, "stops"), (others, "may reset connections of")] {
            if !work.is_empty() {
                stderr::eprint_message(format_args!(
                    "pando: warning: the upgrade of {node} goes on, and {effect} these running jobs and tasks: {}",
                    names_of(&work)
                ));
            }
        }
        if self.is_in_place {
            emit(&format!("{node} will stop any mailbox workers that cannot move\n"))?;
        }
        let Some(connections) = connections else {
            return emit(&format!(
                "{node} will reset the connections to services that stay open through it; their number is unknown\n"
            ));
        };
        for (service, count) in connections {
            emit(&format!(
                "{node} will reset {} to {service}\n",
                human::count(count, "open connection")
            ))?;
        }
        Ok(())
    }

    /// The connections through the node, by service. It is `None` if there may be some, but the node does not tell.
    async fn connections(&self) -> Result<Option<BTreeMap<Path, u64>>, Failure> {
        if let Ok(status) = self.connection.handover(self.node, HandoverStep::Watch).await
            && status.connections.is_some()
        {
            return Ok(status.connections);
        }
        let instances = self.connection.instances(None, Linearizable).await?.confirmed()?;
        if instances.iter().any(|instance| instance.service.is_some()) {
            return Ok(None);
        }
        Ok(Some(BTreeMap::new()))
    }

    async fn at_risk(&self, connections: Option<&BTreeMap<Path, u64>>) -> Result<Vec<RunningWork>, Failure> {
        let may_carry = connections.is_none_or(|connections| !connections.is_empty());
        let jobs = self.jobs().await?;
        let mut found = Vec::new();
        for row in self.rows().await? {
            let is_running = matches!(
                row.state,
                State::Starting | State::Started | State::Running | State::Stopping
            );
            if !is_running || row.incarnation.is_none() || !(may_carry || self.is_here(&row)) {
                continue;
            }
            if jobs.contains(&row.path) {
                found.push(RunningWork {
                    row,
                    is_attached: false,
                });
            } else {
                found.extend(self.as_task(row).await?);
            }
        }
        found.retain(|work| may_carry || self.stops(work));
        Ok(found)
    }

    async fn as_task(&self, row: TreeRow) -> Result<Option<RunningWork>, Failure> {
        let tree = row.path.tree();
        if row.path != task_path(&tree) {
            return Ok(None);
        }
        let Some(read) = unless_gone(self.connection.spec(tree, None, false, Linearizable).await)? else {
            return Ok(None);
        };
        Ok(match read.value.root.children.first().map(|child| &child.work) {
            Some(Work::Process(task)) if task.abandon_after().is_some() => Some(RunningWork {
                row,
                is_attached: task.is_attached,
            }),
            _ => None,
        })
    }

    fn stops(&self, work: &RunningWork) -> bool {
        self.is_here(&work.row) && (work.is_attached || !self.is_in_place)
    }

    fn is_here(&self, row: &TreeRow) -> bool {
        row.node.as_ref() == Some(self.node)
    }

    async fn jobs(&self) -> Result<BTreeSet<Path>, Failure> {
        let jobs = self.connection.jobs(None, Linearizable).await?.confirmed()?;
        Ok(jobs.into_iter().map(|job| job.path).collect())
    }

    async fn rows(&self) -> Result<Vec<TreeRow>, Failure> {
        self.connection.tree(None, Linearizable).await?.confirmed()
    }
}

/// Whether this command is a part of that run. `PANDO_PATH` cannot tell, because `pando exec` sets it to that of the child.
fn is_caller(row: &TreeRow) -> bool {
    let (Some(node), Some(run)) = (&row.node, row.incarnation) else {
        return false;
    };
    env::var("PANDO_NODE") == Ok(node.to_string()) && env::var("PANDO_INCARNATION") == Ok(run.0.to_string())
}

fn names_of(work: &[RunningWork]) -> String {
    names(work.iter().map(|work| &work.row.path))
}
