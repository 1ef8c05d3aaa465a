//! `pando spawn`: starts a child of a template.

use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use pando_protocol::fixed_texts::is_normal_end;
use pando_protocol::ids::{ChildId, Path};
use pando_protocol::message::{Call, Change, Item};
use pando_protocol::on_demand::{OnDemandChange, assignments};
use pando_protocol::safe_text::one_line;
use pando_protocol::view::EventRow;
use tokio::time::{Instant, sleep};

use crate::connection::{Connection, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::waiting::{self, WaitLimit};
use crate::{differences, human, output, values};

/// The node that answers may be so far behind the leader with its events.
const EVENTS_LAG: Duration = Duration::from_secs(2);

/// Starts a named child from a template
#[derive(Debug, Args)]
pub struct SpawnCommand {
    /// The template: a child whose spec has the key `max_children`
    #[arg(value_parser = values::path)]
    template: Path,
    /// Name of the new child
    name: ChildId,
    /// Value of a parameter, which the child finds in `$PANDO_PARAM_NAME`; may be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<String>,
    /// Wait until the child is ready, or has ended normally
    #[arg(long)]
    wait: bool,
    /// How long --wait waits
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = human::parse_duration)]
    timeout: Duration,
}

impl SpawnCommand {
    /// Spawns the child.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let child = self.template.child(&self.name);
        let begun = Instant::now();
        let values = assignments(&self.set).map_err(|why| Failure::usage(anyhow!("--set: {why}")))?;
        let change = Change::OnDemand(OnDemandChange::Spawn(child.clone(), values));
        let same = format!("{child} exists already: nothing was changed");
        if !self.wait {
            return differences::make(target, change, &same).await;
        }
        with(target, async |connection| {
            let before = events(connection, 0, Some(1))
                .await?
                .last()
                .map_or(0, |event| event.number);
            let changed = connection.change_within(change, self.timeout).await?;
            output::emit(&differences::render(
                &changed.differences,
                &same,
                output::wants_colour(),
            ))?;
            match waiting::until_whole(connection, &child, begun, WaitLimit(Some(self.timeout))).await {
                Err(failure) if failure.is_gone() => report_end(connection, &child, before).await,
                settled => output::emit(&waiting::whole(&child, &settled?)),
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
        for event in events(connection, before, None).await? {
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

async fn events(connection: &Connection, after: u64, last: Option<u32>) -> Result<Vec<EventRow>, Failure> {
    let mut items = connection
        .stream(Call::Events {
            after,
            last,
            follow: false,
        })
        .await?;
    let mut events = Vec::new();
    while let Some(item) = items.next().await? {
        if let Item::Event(event) = item {
            events.push(event);
        }
    }
    Ok(events)
}
