//! `pando job`: shows and controls the children that run to their end, once or on a schedule.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use clap::{Args, Subcommand};
use pando_protocol::ids::Path;
use pando_protocol::job::{JobAction, JobRow};
use pando_protocol::message::{Change, Difference, Freshness};
use pando_protocol::safe_text::one_line;
use pando_protocol::schedule::describe_due;
use pando_protocol::spec::{MAX_TIME, Pool, ProcessSpec, TreeSpec, Work};
use pando_protocol::view::{NodeRow, NodeState};
use pando_spec_file::cron::CronTimes;
use tokio::time::Instant;

use crate::connection::{Connection, Reading, SHORTEST_CALL, unconfirmed, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::output::{self, Cell, OutputFormat, Style, Table};
use crate::waiting::{FailedWait, WaitFlags, WaitProgress, described};
use crate::{human, stderr, values, waiting};

/// Lists, runs, pauses and resumes jobs
///
/// A job is a child with the key `cron`, or with `job = true`. `pando history` shows its runs, and `pando logs` its output.
#[derive(Debug, Args)]
pub struct JobCommand {
    #[command(subcommand)]
    subcommand: JobSubcommand,
}

#[derive(Debug, Subcommand)]
enum JobSubcommand {
    /// Lists jobs with their next times and last results
    Ls {
        /// Only the jobs at and below this path
        #[arg(value_parser = values::path)]
        path: Option<Path>,
        #[command(flatten)]
        reading: Reading,
    },
    /// Starts a run now, also if the schedule is paused; refused while the last run has not ended
    #[command(mut_arg("wait", described("Wait for the result, and fail unless the run succeeds")))]
    #[command(mut_arg(
        "timeout",
        described("How long --wait waits; the run goes on after that [default: until the run has ended]")
    ))]
    Run {
        /// The job
        #[arg(value_parser = values::path)]
        path: Path,
        /// Make up for this past time of a cron job, which the run gets in PANDO_SCHEDULED_FOR; it is in UTC unless it has an
        /// offset, as in 2026-12-24T03:00+01:00
        #[arg(long = "for", value_name = "TIME", value_parser = pando_protocol::timestamp::of_run)]
        time: Option<u64>,
        #[command(flatten)]
        waiting: WaitFlags,
    },
    /// Lets the times of a cron job pass; a run that has begun goes on, and one that waits to start is dropped
    Pause {
        /// The job
        #[arg(value_parser = values::path)]
        path: Path,
    },
    /// Ends a pause; the times that have passed are not made up
    Resume {
        /// The job
        #[arg(value_parser = values::path)]
        path: Path,
    },
}

impl JobCommand {
    /// Does what was asked.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        with(target, async |connection| match self.subcommand {
            JobSubcommand::Ls { path, reading } => list(connection, path, reading).await,
            JobSubcommand::Run { path, time, waiting } => {
                let change = Change::Job(path.clone(), time.map_or(JobAction::Run, JobAction::RunFor));
                if waiting.wait {
                    return run_and_wait(connection, &path, change, waiting.timeout).await;
                }
                connection.change(change).await?;
                output::emit(&format!(
                    "{path} starts a run: `pando logs {path} --follow` shows its output\n"
                ))
            }
            JobSubcommand::Pause { path } => {
                let changed = connection.change(Change::Job(path.clone(), JobAction::Pause)).await?;
                let auxiliary = if changed.differences.is_empty() {
                    "was already"
                } else {
                    "is"
                };
                output::emit(&format!("{path} {auxiliary} paused until `pando job resume {path}`\n"))
            }
            JobSubcommand::Resume { path } => {
                let changed = connection.change(Change::Job(path.clone(), JobAction::Resume)).await?;
                let what = if changed.differences.is_empty() {
                    "is not paused: nothing was changed"
                } else {
                    "is resumed"
                };
                output::emit(&format!("{path} {what}\n"))
            }
        })
        .await
    }
}

async fn list(connection: &Connection, path: Option<Path>, reading: Reading) -> Result<(), Failure> {
    let read = connection.jobs(path, reading.freshness()).await?;
    match reading.output {
        OutputFormat::Table => output::emit(&render(&read.value, human::now(), output::wants_colour()))?,
        OutputFormat::Json => output::emit_json(&read.value)?,
    }
    reading.judge(&read.view)
}

/// The jobs at and below a path, as a leader confirms them within `limit`.
async fn jobs_within(connection: &Connection, path: &Path, limit: Duration) -> Result<Vec<JobRow>, Failure> {
    connection.let_reads_wait_for_leader();
    let read = connection.jobs(Some(path.clone()), Freshness::Linearizable);
    match tokio::time::timeout(limit.max(SHORTEST_CALL), read).await {
        Ok(read) => read?.confirmed(),
        Err(_) => Err(Failure::unreached(anyhow!(
            "no leader has answered within --timeout: see `pando status`"
        ))),
    }
}

/// Starts a job, or that of every node, and waits until all those runs have ended.
async fn run_and_wait(
    connection: &Connection,
    path: &Path,
    change: Change,
    timeout: Option<Duration>,
) -> Result<(), Failure> {
    let started = Instant::now();
    let by_path = |jobs: Vec<JobRow>| BTreeMap::from_iter(jobs.into_iter().map(|job| (job.path.clone(), job)));
    let limit = timeout.unwrap_or(MAX_TIME);
    let before = jobs_within(connection, path, limit).await;
    let before = by_path(before.map_err(|why| why.context("no run was started"))?);
    let counts = |path: &Path| before.get(path).map_or((0, 0), |job| (job.succeeded, job.failed));
    let changed = connection
        .change_within(change, limit.saturating_sub(started.elapsed()))
        .await?;
    let runs = &changed.differences;
    let what = format!("the run of {path}");
    let ended = waiting::until(&what, started, limit, async || {
        let read = connection.jobs(Some(path.clone()), Freshness::Linearizable).await?;
        let jobs = by_path(read.value);
        let goes_on = |job: &JobRow| job.active && (job.succeeded, job.failed) == counts(&job.path);
        Ok(if !read.view.confirmed {
            WaitProgress::Unsure(unconfirmed(&read.view))
        } else if runs.iter().any(|run| jobs.get(&run.path).is_some_and(goes_on)) {
            WaitProgress::NotYet("it has not ended yet".into())
        } else {
            WaitProgress::There(jobs)
        })
    });
    let jobs = FailedWait::new(connection, path)
        .after(&changed)
        .explain(ended.await)
        .await?;
    let mut failures = Vec::new();
    for Difference { path, .. } in runs {
        let (succeeded, failed) = counts(path);
        match jobs.get(path) {
            Some(job) if job.failed > failed => {
                let why = job.problem.as_deref().unwrap_or("the run has failed");
                failures.push(format!("{path}: {why}"));
            }
            Some(job) if job.succeeded > succeeded => {
                output::emit(&format!(
                    "{path} has succeeded after {}\n",
                    human::millis(job.last_duration_ms.unwrap_or(0))
                ))?;
            }
            Some(_) => failures.push(format!(
                "the run of {path} was stopped: `pando history {path}` says why"
            )),
            None => failures.push(format!("{path} is gone: `pando events` says how its run ended")),
        }
    }
    let outcome = match failures.as_slice() {
        [] => Ok(()),
        [only] => Err(Failure::failed(anyhow!("{only}"))),
        [first, others @ ..] => Err(Failure::failed(anyhow!(
            "{first}; {} more did not succeed: see `pando job ls {path}`",
            others.len()
        ))),
    };
    FailedWait::new(connection, path).after(&changed).explain(outcome).await
}

fn render(jobs: &[JobRow], now: u64, colour: bool) -> String {
    if jobs.is_empty() {
        return "no jobs: a child with the key cron or with job = true is one\n".into();
    }
    let mut table = Table::new([
        "JOB",
        "STATE",
        "CRON",
        "ZONE",
        "NEXT",
        "LAST SUCCESS",
        "LAST RUN TOOK",
        "SKIPPED",
        "PROBLEM",
    ]);
    for job in jobs {
        let state = match job {
            JobRow { stopped: true, .. } => "stopped",
            JobRow {
                active: true,
                paused: true,
                ..
            } => "active, paused",
            JobRow { active: true, .. } => "active",
            JobRow { paused: true, .. } => "paused",
            JobRow { cron: Some(_), .. } => "waiting",
            JobRow { problem: Some(_), .. } => "failed",
            _ => "finished",
        };
        let text = |text: &Option<String>| one_line(text.as_deref().unwrap_or_default()).into_owned();
        let next = if !job.paused && !job.stopped { job.next } else { None };
        table.row([
            job.path.as_str().into(),
            state.into(),
            text(&job.cron).into(),
            text(&job.zone).into(),
            next.map(|next| describe_due(next, now)).unwrap_or_default().into(),
            job.last_success
                .map_or_else(|| "never".into(), |at| human::ago(at, now))
                .into(),
            job.last_duration_ms.map(human::millis).unwrap_or_default().into(),
            job.cron
                .as_ref()
                .map(|_| job.skipped.to_string())
                .unwrap_or_default()
                .into(),
            Cell::styled(text(&job.problem), Style::Red),
        ]);
    }
    table.render(colour)
}

/// The cron jobs of a spec, about which `apply` says when and whether they will run.
pub struct NextTimes(Vec<(Path, Arc<ProcessSpec>)>);

impl NextTimes {
    /// Finds the cron jobs of `spec`.
    pub fn of(spec: &TreeSpec) -> Self {
        let jobs = spec
            .children()
            .into_iter()
            .filter_map(|(path, child)| match &child.work {
                Work::Process(process) | Work::Pool(Pool { process, .. }) if process.cron().is_some() => {
                    Some((path, process.clone()))
                }
                _ => None,
            });
        Self(jobs.collect())
    }

    /// Prints the next time of each job by this machine's clock, unless an operator has paused or stopped the job. Warns
    /// about a job that no node can take, because nothing else shows that before its first time.
    pub async fn show(self, connection: &Connection) -> Result<(), Failure> {
        let Some((first, _)) = self.0.first() else {
            return Ok(());
        };
        // The tree may not exist yet, and the times are worth showing in any case.
        let known = connection
            .jobs(Some(Path::root(&first.tree())), Freshness::Linearizable)
            .await;
        let known = known.map(|read| read.value).unwrap_or_default();
        if let Ok(nodes) = connection.nodes(Freshness::Linearizable).await {
            for (path, _) in self
                .0
                .iter()
                .filter(|(_, job)| !nodes.value.iter().any(|node| could_take(node, job)))
            {
                stderr::eprint_message(format_args!(
                    "pando: warning: {path} cannot run yet, because no node that is up has the slots and labels \
                     that it needs: compare its spec with `pando node ls`"
                ));
            }
        }
        let now = human::now();
        let line = |(path, spec): &(Path, Arc<ProcessSpec>)| match known
            .iter()
            .filter(|job| job.path.is_within(path))
            .min_by_key(|job| job.stopped)
        {
            Some(job) if job.paused => Some(format!("{path} stays paused until `pando job resume {path}`\n")),
            Some(job) if job.stopped => Some(format!("{path} is stopped, so it does not run at its times\n")),
            _ => {
                let schedule = spec.cron()?;
                let next = CronTimes::new(&schedule.cron, &schedule.zone)
                    .and_then(|times| times.after(now))
                    .ok()?;
                Some(format!("{path} runs next at {}\n", describe_due(next, now)))
            }
        };
        output::emit(&self.0.iter().filter_map(line).collect::<String>())
    }
}

/// Whether a node could run the job if it were empty.
fn could_take(node: &NodeRow, job: &ProcessSpec) -> bool {
    let has_labels = job
        .place
        .require
        .iter()
        .all(|label| node.labels.contains(&label.to_string()));
    node.state == NodeState::Up
        && job.slots <= node.slots
        && has_labels
        && job.place.node.as_ref().is_none_or(|only| *only == node.name)
}
