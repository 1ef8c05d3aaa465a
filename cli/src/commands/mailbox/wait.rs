//! `pando mailbox wait`: returns when mailboxes are empty.

use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::mail::MailboxRow;
use pando_protocol::message::Freshness;
use tokio::time::Instant;

use crate::connection::{unconfirmed, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::output::{self, OutputFormat};
use crate::waiting::{self, FailedWait, WaitProgress};
use crate::{human, values};

/// Waits until no message waits or is in flight; dead letters and scheduled messages do not count
///
/// Exits with 0 once the mailbox is empty, and with 1 if the timeout expires.
#[derive(Debug, Args)]
pub struct Wait {
    /// A worker or pool, or a supervisor above several
    #[arg(value_parser = values::path)]
    path: Path,
    /// How long to wait [default: until nothing has been done or set aside for 5m]
    #[arg(long, value_name = "DURATION", value_parser = human::parse_duration)]
    timeout: Option<Duration>,
    /// How the outcome is shown; JSON is a list of the mailboxes
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
}

/// Without `--timeout`, the wait ends after this time without progress.
const STALL_LIMIT: Duration = Duration::from_secs(300);

impl Wait {
    /// Waits.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let Self { path, timeout, output } = self;
        let begun = Instant::now();
        let goal = format!("{path} to be empty");
        let mut finished = 0;
        let rows = with(target, async |connection| {
            let waited = waiting::until(&goal, begun, timeout.unwrap_or(STALL_LIMIT), async || {
                let read = connection
                    .mailboxes(Some(path.clone()), Freshness::Linearizable)
                    .await?;
                if !read.view.confirmed {
                    return Ok(WaitProgress::Unsure(unconfirmed(&read.view)));
                }
                if read.value.is_empty() {
                    return Err(Failure::refused(anyhow!(
                        "there is no mailbox at or below {path}: `pando mailbox` lists all"
                    )));
                }
                let before = std::mem::replace(&mut finished, read.value.iter().map(|row| row.done + row.dead).sum());
                Ok(match backlog(&read.value) {
                    None => WaitProgress::There(read.value),
                    Some(rest) if timeout.is_none() && finished != before => WaitProgress::UnderWay(rest),
                    Some(rest) => WaitProgress::NotYet(rest),
                })
            })
            .await;
            FailedWait::new(connection, &path).explain(waited).await
        })
        .await?;
        match (output, rows.iter().map(|row| row.dead).sum()) {
            (OutputFormat::Json, _) => output::emit_json(&rows),
            (OutputFormat::Table, 0) => output::emit(&format!("{path} is empty\n")),
            (OutputFormat::Table, dead) => output::emit(&format!(
                "{path} is empty, except for {}\n",
                human::count(dead, "dead letter")
            )),
        }
    }
}

/// What is left in the first mailbox that is not empty.
fn backlog(rows: &[MailboxRow]) -> Option<String> {
    let MailboxRow {
        path,
        waiting,
        in_flight,
        blocked,
        ..
    } = rows.iter().find(|row| row.waiting + row.in_flight > 0)?;
    let why = blocked.as_ref().map(|why| format!("; {why}")).unwrap_or_default();
    Some(format!("{path} has {waiting} waiting and {in_flight} in flight{why}"))
}
