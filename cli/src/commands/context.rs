//! `pando context`: lists the known clusters, and selects one.

use anyhow::anyhow;
use clap::Args;
use serde::Serialize;

use crate::context::{Context, Contexts, Environment, Target, warn_if_overridden};
use crate::exit::Failure;
use crate::output::{self, OutputFormat, Table};

/// Lists the clusters that you can reach, or selects the one that commands use
///
/// A context stores the endpoints of a cluster and your identity under a name. `pando dev`, `pando setup` and `pando
/// certs` add contexts. The choice holds for all terminals. PANDO_CONTEXT chooses for one terminal, and --context for
/// one command. If there are several contexts, each change names its own on standard error.
#[derive(Debug, Args)]
pub struct ContextCommand {
    /// Make this context the current one
    name: Option<String>,
    /// How the list is shown
    #[arg(long, value_enum, default_value_t, conflicts_with = "name")]
    output: OutputFormat,
}

#[derive(Serialize)]
struct ListedContext<'c> {
    name: &'c str,
    current: bool,
    #[serde(flatten)]
    context: &'c Context,
}

impl ContextCommand {
    /// Lists or selects.
    pub fn run(self, target: &Target) -> Result<(), Failure> {
        if *target != Target::default() {
            return Err(Failure::usage(anyhow!(
                "this command contacts no cluster, so it takes no --context, --endpoints or --identity: `pando \
                 context NAME` selects a context, and `pando certs --admin --endpoints` adds one"
            )));
        }
        let environment = Environment::of_process();
        let file = environment.context_file()?;
        let mut contexts = Contexts::read(&file)?;
        match (&self.name, self.output) {
            (Some(name), _) => {
                contexts.select(&file, name)?;
                output::emit(&format!("the current context is now {name}, in all terminals\n"))?;
            }
            (None, OutputFormat::Table) => output::emit(&render(&list(&contexts)))?,
            (None, OutputFormat::Json) => output::emit_json(&list(&contexts))?,
        }
        if let Some(current) = &contexts.current {
            warn_if_overridden(current, &environment);
        }
        Ok(())
    }
}

fn list(known: &Contexts) -> Vec<ListedContext<'_>> {
    let rows = known.contexts.iter().map(|(name, context)| ListedContext {
        name,
        current: known.current.as_ref() == Some(name),
        context,
    });
    rows.collect()
}

fn render(rows: &[ListedContext<'_>]) -> String {
    if rows.is_empty() {
        return "no contexts yet: `pando dev` starts a cluster here, and `pando setup` prepares a real one\n".into();
    }
    let mut table = Table::new(["CONTEXT", "CURRENT", "ENDPOINTS", "IDENTITY"]);
    for row in rows {
        let current = if row.current { "yes" } else { "" };
        table.row([
            row.name.into(),
            current.into(),
            row.context.endpoints.join(",").into(),
            row.context.identity.display().to_string().into(),
        ]);
    }
    table.render(output::wants_colour())
}
