//! `pando mailbox pause`: stops the delivery of messages.

use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::message::{Change, Freshness};

use crate::connection::{Connection, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::waiting::{self, WaitFlags, WaitProgress, described};
use crate::{output, values};

/// Stops handing out messages until the mailbox is resumed; workers may finish the messages they hold
#[derive(Debug, Args)]
#[command(mut_arg("wait", described("Wait until no worker holds a message")))]
#[command(mut_arg("timeout", described("How long --wait waits [default: 60s]")))]
pub struct Pause {
    /// The worker or pool
    #[arg(value_parser = values::path)]
    path: Path,
    #[command(flatten)]
    waiting: WaitFlags,
}

impl Pause {
    /// Pauses the mailbox.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let path = &self.path;
        with(target, async |connection| {
            let wait = self.waiting.begin(connection);
            let changed = wait.change(Change::Pause(path.clone())).await?;
            let already = if changed.differences.is_empty() { " already" } else { "" };
            output::emit(&format!("{path} is paused{already}\n"))?;
            if !wait.is_wanted {
                return Ok(());
            }
            let goal = format!("the workers of {path} to finish");
            let waited = waiting::until(&goal, wait.begun, wait.limit.time(), async || {
                poll(connection, path).await
            })
            .await;
            wait.failed(path, &changed).explain(waited).await?;
            output::emit(&format!("no worker of {path} holds a message\n"))
        })
        .await
    }
}

async fn poll(connection: &Connection, path: &Path) -> Result<WaitProgress<()>, Failure> {
    let rows = connection
        .mailboxes(Some(path.clone()), Freshness::Linearizable)
        .await?
        .confirmed()?;
    Ok(match rows.iter().map(|row| row.in_flight).sum::<u64>() {
        0 => WaitProgress::There(()),
        held => WaitProgress::NotYet(format!("{held} in flight")),
    })
}
