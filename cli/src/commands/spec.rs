//! `pando spec`: prints the spec of a tree.

use clap::{Args, ValueEnum};
use pando_protocol::ids::TreeName;
use pando_protocol::message::Freshness;
use pando_spec_file::{to_json, to_toml};

use crate::connection::{Reading, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::{output, values};

/// Prints the spec that a tree runs, or an earlier one, in a form that `pando apply` takes
///
/// Variables and the defaults of supervisors are filled in, and files are named by their checksums. Only an admin sees the
/// values of env, of headers and of URLs.
#[derive(Debug, Args)]
pub struct SpecCommand {
    /// The tree
    #[arg(value_parser = values::tree_name)]
    tree: TreeName,
    /// Print the spec with this number; `pando revert TREE --list` shows the numbers
    #[arg(long, alias = "to", value_name = "NUMBER")]
    #[arg(value_parser = |text: &str| values::number::<u64>(text, "the number of a spec"))]
    number: Option<u64>,
    /// How the spec is written
    #[arg(long, value_enum, default_value = "toml", ignore_case = true)]
    output: SpecFormat,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum SpecFormat {
    Toml,
    Json,
}

impl SpecCommand {
    /// Prints the spec.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let read = with(target, async |connection| {
            connection
                .spec(self.tree, self.number, true, Freshness::Linearizable)
                .await
        })
        .await?;
        match self.output {
            SpecFormat::Toml => output::emit(&to_toml(&read.value))?,
            SpecFormat::Json => output::emit_json(&to_json(&read.value))?,
        }
        Reading::default().judge(&read.view)
    }
}
