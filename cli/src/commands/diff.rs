//! `pando diff`: what applying a spec file would change.

use std::path::PathBuf;

use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::message::Difference;

use crate::commands::apply::read_spec;
use crate::connection::{Reading, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::output::Format;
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
        let spec = read_spec(&self.file)?;
        let same = format!("{} already matches the spec: apply would change nothing", Path::root(&spec.name));
        let read = with(target, async |connection| connection.diff(spec, self.reading.freshness()).await).await?;
        match self.reading.output {
            Format::Table => output::emit(&differences::render(&read.value, &same, output::wants_colour()))?,
            Format::Json => output::emit_json(&read.value.iter().map(as_json).collect::<Vec<_>>())?,
        }
        self.reading.judge(&read.view)
    }
}

/// A difference has the field `waits_for` only if the member waits.
fn as_json(Difference { path, what, keys, waits_for }: &Difference) -> serde_json::Value {
    let mut json = serde_json::json!({ "path": path, "what": what, "keys": keys });
    if let Some(awaited) = waits_for {
        json["waits_for"] = awaited.as_str().into();
    }
    json
}
