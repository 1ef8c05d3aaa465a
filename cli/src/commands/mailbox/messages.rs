//! `pando mailbox ls --messages` and `show-message`: the messages that wait or are in flight.

use pando_protocol::ids::Path;
use pando_protocol::json::MessageJson;
use pando_protocol::mail::{MessageFilter, MessageRow, MessageState};
use pando_protocol::safe_text::one_line;
use pando_protocol::wording::reword;

use crate::commands::message;
use crate::connection::{Connection, Reading};
use crate::exit::Failure;
use crate::output::{self, OutputFormat, Table};
use crate::sender::Sender;
use crate::{human, message_ids, message_text};

/// Lists the messages of the mailboxes at and below a path, the oldest of each first.
pub async fn list(
    connection: &Connection,
    path: &Path,
    filter: &MessageFilter,
    limit: Option<u32>,
    reading: Reading,
) -> Result<(), Failure> {
    let whole = reading.output == OutputFormat::Json;
    let mut left = limit.unwrap_or(u32::MAX);
    let mailboxes = connection.mailboxes(Some(path.clone()), reading.freshness()).await?;
    let mut rows = Vec::<MessageRow>::new();
    let mut view = mailboxes.view;
    for mailbox in &mailboxes.value {
        // Senders may be faster than this command, so it lists no more messages than the mailbox has now.
        let mut unread = u32::try_from(mailbox.waiting + mailbox.in_flight).unwrap_or(u32::MAX);
        let mut after = 0;
        while let most @ 1.. = left.min(unread) {
            let page = connection
                .messages(mailbox.path.clone(), filter, after, most, whole, reading.freshness())
                .await?;
            if !page.view.confirmed {
                view = page.view;
            }
            let Some(last) = page.value.last() else { break };
            after = last.number;
            left = left.saturating_sub(page.value.len() as u32);
            unread = unread.saturating_sub(page.value.len() as u32);
            rows.extend(page.value);
        }
    }
    match reading.output {
        OutputFormat::Table if rows.is_empty() && *filter != MessageFilter::default() => {
            output::emit(&format!("no message of {path} matches\n"))?;
        }
        OutputFormat::Table if rows.is_empty() => output::emit(&format!("no messages in {path}\n"))?,
        OutputFormat::Table => output::emit(&table(&rows, path, human::now()).render(output::wants_colour()))?,
        OutputFormat::Json => output::emit_json(&MessageJson::list(rows))?,
    }
    reading.judge(&view)
}

/// Shows one message that has not ended. The text is that of `pando message status`, and the JSON is the row of the list.
pub async fn show(connection: &Connection, path: Path, id: String, reading: Reading) -> Result<(), Failure> {
    let id = message_ids::for_read(connection, &path, id, reading.freshness()).await?;
    let read = connection.message(path.clone(), id, reading.freshness()).await?;
    match reading.output {
        OutputFormat::Json => {
            output::emit_json(&MessageJson::from(read.value))?;
            reading.judge(&read.view)
        }
        OutputFormat::Table => {
            let number = format!("#{}", read.value.number);
            message::show(Sender::Cluster(connection), &path, &number, reading).await
        }
    }
}

fn table(rows: &[MessageRow], path: &Path, now: u64) -> Table {
    let mut table = Table::new([
        "MAILBOX",
        "ID",
        "KEY",
        "TENANT",
        "STATE",
        "SENT",
        "CHARGED",
        "BYTES",
        "PAYLOAD",
        "LAST ERROR",
    ]);
    for row in rows {
        let [key, tenant] = message_text::key_and_tenant(&row.headers);
        table.row([
            if row.mailbox == *path { "" } else { row.mailbox.as_str() }.into(),
            one_line(&row.id).into(),
            key,
            tenant,
            state(row).into(),
            human::ago(row.enqueued, now).into(),
            row.charged.to_string().into(),
            row.bytes.to_string().into(),
            message_text::preview(&row.payload).into(),
            one_line(&reword(row.attempts.last().map_or("", |last| &last.why))).into(),
        ]);
    }
    table
}

fn state(row: &MessageRow) -> &'static str {
    match row.state {
        MessageState::Waiting => "waiting",
        MessageState::Delayed => "delayed",
        MessageState::InFlight => "in flight",
    }
}
