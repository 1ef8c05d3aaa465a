//! `pando apply`: makes a tree what its spec file says.

use std::path::{Path as FilePath, PathBuf};
use std::time::Duration;

use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::message::{Change, DifferenceKind, Freshness};
use pando_protocol::sentences;
use pando_protocol::spec::TreeSpec;
use pando_protocol::spec_file::{self, SpecBundle, SpecFileError};
use tokio::time::Instant;

use crate::commands::job::NextTimes;
use crate::connection::{Connection, Reading, with};
use crate::context::Target;
use crate::exit::{Code, Failure};
use crate::stderr;
use crate::values::LeftoverFlags;
use crate::waiting::WaitLimit;
use crate::{advice, differences, human, output, waiting};

/// Creates or updates a tree from a spec file: starts, stops, adds and removes children to match it
#[derive(Debug, Args)]
pub struct ApplyCommand {
    /// Spec file, TOML or JSON; `-` reads standard input
    file: PathBuf,
    /// Print what would change, and change nothing
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    #[command(flatten)]
    leaving: LeftoverFlags,
    /// Wait until every child that should run is ready and updated; fail if the tree, a child or an update fails
    #[arg(long)]
    wait: bool,
    /// How long --wait waits, not counting the transfer of files [default: 60s, or longer during a rolling update]
    #[arg(long, value_name = "DURATION", value_parser = human::parse_duration)]
    timeout: Option<Duration>,
}

impl ApplyCommand {
    /// Applies the file.
    ///
    /// # Errors
    /// The file is wrong, or the cluster refuses it, cannot be reached, or does not become whole.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let bundle = read_spec(&self.file)?;
        with(target, async |connection| {
            if self.dry_run {
                show_difference(connection, bundle.spec).await
            } else {
                self.apply(connection, bundle).await
            }
        })
        .await
    }

    async fn apply(&self, connection: &Connection, bundle: SpecBundle) -> Result<(), Failure> {
        connection.send_files(&bundle).await?;
        let spec = bundle.spec;
        let root = Path::root(&spec.name);
        let advice = advice::on_default_budgets(&spec);
        let (begun, next_times) = (Instant::now(), NextTimes::of(&spec));
        let change = Change::apply(spec, self.leaving.leftover());
        let changed = match self.wait {
            true => connection.change_within(change, WaitLimit(self.timeout).time()).await?,
            false => connection.change(change).await?,
        };
        let same = format!("{root} already matches the spec: nothing was changed");
        output::emit(&differences::render(&changed.differences, &same, output::wants_colour()))?;
        next_times.show(connection).await?;
        let is_new =
            |path: &Path| changed.differences.iter().any(|one| one.path == *path && one.what == DifferenceKind::Added);
        for (_, text) in advice.iter().filter(|(path, _)| is_new(path)).take(2) {
            stderr::say(format_args!("pando: warning: {text}"));
        }
        if !self.wait {
            return Ok(());
        }
        let settled = waiting::until_whole(connection, &root, begun, WaitLimit(self.timeout)).await?;
        if let Some(why) = &settled.reverted {
            return Err(Failure::failed(anyhow::anyhow!(
                "the update was reverted, because {why}; {root} runs its previous spec again"
            )));
        }
        output::emit(&waiting::whole(&root, &settled))
    }
}

/// Says what is allowed and may surprise.
fn warn(bundle: &SpecBundle) {
    for warning in bundle.warnings().iter().map(sentences::warning) {
        stderr::say(format_args!("pando: warning: {warning}"));
    }
}

async fn show_difference(connection: &Connection, spec: TreeSpec) -> Result<(), Failure> {
    let same = format!("{} already matches the spec: apply would change nothing", Path::root(&spec.name));
    let next_times = NextTimes::of(&spec);
    let read = connection.diff(spec, Freshness::Linearizable).await?;
    output::emit(&differences::render(&read.value, &same, output::wants_colour()))?;
    next_times.show(connection).await?;
    Reading::default().judge(&read.view)
}

/// Reads a spec file and prints its warnings. `-` is standard input.
///
/// # Errors
/// It cannot be read or has mistakes; the message names the place of each.
pub fn read_spec(file: &FilePath) -> Result<SpecBundle, Failure> {
    let spec = if file == FilePath::new("-") {
        spec_file::read_bundle_from("standard input", None, std::io::stdin(), Some(FilePath::new("")))
    } else {
        spec_file::read_bundle(file)
    };
    spec.inspect(warn).map_err(refuse)
}

/// Says the mistakes as they are: each line begins with its place, which editors understand.
fn refuse(error: SpecFileError) -> Failure {
    stderr::say_lines(&format!("{:#}", anyhow::Error::new(error)));
    Failure::said(Code::Usage)
}
