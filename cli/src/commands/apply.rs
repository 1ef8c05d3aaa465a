//! `pando apply`: creates or updates a tree from its spec file.

use std::time::Duration;

use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::message::{Change, DifferenceKind, Freshness};
use pando_spec_file::SpecSources;

use crate::commands::diff::show_differences;
use crate::commands::job::NextTimes;
use crate::connection::{Connection, Reading, no_leader, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::spec_input::{PullFlag, SpecInput, keep_sizes, warn_about_labels};
use crate::values::LeftoverFlags;
use crate::waiting::{WaitFlags, WaitProgress, described};
use crate::{advice, confinement, differences, left_data, waiting};

/// Creates or updates a tree from a spec file: starts, stops, adds and removes children to match it
#[derive(Debug, Args)]
#[command(mut_arg(
    "wait",
    described(
        "Wait until this spec runs and its jobs have succeeded; fail if the tree, a child or an update fails, or if the \
     spec is replaced"
    )
))]
#[command(mut_arg(
    "timeout",
    described(
        "How long --wait waits, not counting the transfer of files [default: 60s beyond the times in the spec, and \
     longer during a rolling update]"
    )
))]
pub struct ApplyCommand {
    #[command(flatten)]
    input: SpecInput,
    /// Print what would change, and change nothing
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// With --dry-run, also print the values of env, of headers and of URLs, which may be secrets
    #[arg(long, requires = "dry_run")]
    show_values: bool,
    #[command(flatten)]
    pull: PullFlag,
    /// Leave each pool that exists at its present size, whatever its count says
    #[arg(long)]
    keep_size: bool,
    #[command(flatten)]
    leaving: LeftoverFlags,
    #[command(flatten)]
    waiting: WaitFlags,
}

impl ApplyCommand {
    /// Applies the file.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let mut sources = self.input.read()?;
        advice::hint_at_unsent_files(&sources, self.input.folder());
        with(target, async |connection| {
            self.pull
                .complete(connection, &mut sources, Freshness::Linearizable)
                .await?;
            advice::hint_at_staying(&sources);
            if self.dry_run {
                show_differences(
                    connection,
                    &sources,
                    self.keep_size,
                    self.show_values,
                    Reading::default(),
                )
                .await
                .map(drop)
            } else {
                self.apply(connection, sources).await
            }
        })
        .await
    }

    async fn apply(&self, connection: &Connection, sources: SpecSources) -> Result<(), Failure> {
        connection.send_files(&sources).await?;
        let mut spec = sources.spec.clone();
        let wait = self.waiting.begin(connection);
        let mut read_sizes = async || match keep_sizes(connection, &mut spec, Freshness::Linearizable).await? {
            Some(view) => Err(no_leader(&view)),
            None => Ok(WaitProgress::There(())),
        };
        if self.keep_size && wait.is_wanted {
            waiting::until("the sizes of the pools", wait.begun, wait.limit.time(), read_sizes).await?;
        } else if self.keep_size {
            connection.let_reads_wait_for_leader();
            read_sizes()
                .await
                .map_err(|why| why.context("the spec was not applied"))?;
        }
        let root = Path::root(&spec.name);
        let next_times = NextTimes::of(&spec);
        let change = Change::apply(spec.clone(), self.leaving.leftover());
        let mut changed = wait.change(change).await?;
        left_data::look_at_volumes(connection, &sources, &mut changed.differences).await;
        let same = format!("{root} already matches the spec: nothing was changed");
        differences::show(&changed.differences, &same)?;
        next_times.show(connection).await?;
        warn_about_labels(connection, &spec).await;
        confinement::warn(connection, &spec, &changed.differences).await;
        let mut differences = changed.differences.iter();
        let is_new = differences.any(|one| one.path == root && one.what == DifferenceKind::Added);
        // A new tree has no update that would watch its processes.
        let healthy_for = if is_new {
            spec.longest_healthy_for()
        } else {
            Duration::ZERO
        };
        wait.until_applied(&spec, healthy_for, &changed).await
    }
}
