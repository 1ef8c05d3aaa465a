//! `pando diff`: what applying a spec file would change.

use std::path::PathBuf;

use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::json::DifferenceJson;

use crate::commands::apply::read_spec;
use crate::commands::job::NextTimes;
use crate::connection::{Reading, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::output::OutputFormat;
use crate::{differences, output};

/// Shows what applying a spec file would change
#[derive(Debug, Args)]
pub struct DiffCommand {
    /// Spec file, TOML or JSON; `-` reads standard input
    file: PathBuf,
    #[command(flatten)]
    reading: Reading,
}

impl DiffCommand {
    /// Shows the differences; exits with 0 whether or not there are any.
    ///
    /// # Errors
    /// The file is wrong, or the cluster cannot be reached.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let spec = read_spec(&self.file)?.spec;
        let same = format!("{} already matches the spec: apply would change nothing", Path::root(&spec.name));
        let next_times = NextTimes::of(&spec);
        with(target, async |connection| {
            let read = connection.diff(spec, self.reading.freshness()).await?;
            match self.reading.output {
                OutputFormat::Table => {
                    output::emit(&differences::render(&read.value, &same, output::wants_colour()))?;
                    next_times.show(connection).await?;
                }
                OutputFormat::Json => {
                    output::emit_json(&read.value.into_iter().map(DifferenceJson::from).collect::<Vec<_>>())?;
                }
            }
            self.reading.judge(&read.view)
        })
        .await
    }
}
