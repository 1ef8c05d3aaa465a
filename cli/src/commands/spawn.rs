//! `pando spawn`: starts a child of a template.

use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use pando_protocol::fixed_texts::is_normal_end;
use pando_protocol::ids::{ChildId, Path};
use pando_protocol::message::Change;
use pando_protocol::on_demand::{OnDemandChange, assignments};
use pando_protocol::safe_text::one_line;
use tokio::time::{Instant, sleep};

use crate::connection::{Connection, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::waiting::{WaitFlags, WaitLimit, described};
use crate::{differences, output, values};

/// The node that answers may be so far behind the leader with its events.
const EVENTS_LAG: Duration = Duration::from_secs(2);

/// Starts a named child from a template
#[derive(Debug, Args)]
#[command(mut_arg("wait", described("Wait until the child is ready, or has ended normally")))]
#[command(mut_arg("timeout", described("How long --wait waits [default: 60s]")))]
pub struct SpawnCommand {
    /// The template: a child whose spec has the key `max_children`
    #[arg(value_parser = values::path)]
    template: Path,
    /// Name of the new child
    name: ChildId,
    /// Value of a parameter, which the child finds in `$PANDO_PARAM_NAME`; may be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<String>,
    #[command(flatten)]
    waiting: WaitFlags,
}

impl SpawnCommand {
    /// Spawns the child.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let child = self.template.child(&self.name);
        let values = assignments(&self.set).map_err(|why| Failure::usage(anyhow!("--set: {why}")))?;
        let change = Change::OnDemand(OnDemandChange::Spawn(child.clone(), values));
        let same = format!("{child} exists already: nothing was changed");
        with(target, async |connection| {
            let mut wait = self.waiting.begin(connection);
            wait.limit = WaitLimit(Some(wait.limit.time()));
            let changed = wait.change(change).await?;
            differences::show(&changed.differences, &same)?;
            match wait.until_whole(&child, &changed).await {
                Err(failure) if failure.is_gone() => {
                    let ended = report_end(connection, &child, changed.event).await;
                    wait.failed(&child, &changed).explain(ended).await
                }
                waited => waited,
            }
        })
        .await
    }
}

/// A child that has ended is gone with its history, so only the events after `before` tell whether it succeeded.
async fn report_end(connection: &Connection, child: &Path, mut before: u64) -> Result<(), Failure> {
    let begun = Instant::now();
    let mut last = None;
    while begun.elapsed() < EVENTS_LAG {
        for event in connection.events(before).await? {
            before = event.number;
            if event.kind == "child_exited" && event.path.as_ref() == Some(child) {
                last = Some(event.text);
            }
        }
        if let Some(text) = last.as_ref().filter(|text| is_normal_end(text)) {
            return output::emit(&format!("{}\n", one_line(text)));
        }
        sleep(EVENTS_LAG / 20).await;
    }
    Err(Failure::failed(match last {
        Some(text) => anyhow!("{text}; it is gone, and `pando logs {child}` shows its output"),
        None => anyhow!("{child} has ended and is gone: `pando events` shows how it ended"),
    }))
}
