//! Follows streams of events and log lines, and continues at another node if their node goes away.

use std::time::Duration;

use anyhow::anyhow;
use futures_util::FutureExt;
use pando_client::ClientError;
use pando_protocol::message::{Call, Freshness, Item};
use pando_protocol::rejection::Rejection;
use tokio::time::{Instant, sleep};

use crate::connection::Connection;
use crate::exit::Failure;
use crate::{human, output, stderr};

/// The command gives up after trying to reopen a broken stream for this long. That allows for several elections.
const RECONNECT_LIMIT: Duration = Duration::from_secs(30);
/// Items that have arrived together are printed together, up to this many bytes.
const PRINTED_AT_ONCE: usize = 64 << 10;
/// A stream that lasts so long was working, even if it had nothing to send.
const WORKING: Duration = Duration::from_secs(10);
/// Pause before a broken stream is begun again.
const PAUSE: Duration = Duration::from_millis(200);

/// How one stream ended.
enum StreamEnd {
    /// All was sent.
    Finished,
    /// It broke; why.
    Broke(ClientError),
}

impl StreamEnd {
    /// Tells the user why the stream is opened again.
    fn warning(&self) -> &'static str {
        match self {
            Self::Broke(ClientError::Refused(Rejection::NoLeader { .. })) => "the node has no leader; trying again",
            _ => "lost the connection to the node; continuing with another node",
        }
    }
}

/// Prints the text that `take` makes of each item. That text must be safe for a terminal. With `follow`, a stream that
/// ends or breaks is opened again. `call` makes each request, and its argument says whether a stream has broken before.
///
/// With `follow`, it gives up if the cluster cannot be reached for 30 s.
pub async fn run(
    connection: &Connection,
    follow: bool,
    mut call: impl FnMut(bool) -> Call,
    mut take: impl FnMut(Item) -> Result<String, Failure>,
) -> Result<(), Failure> {
    let mut last_received = Instant::now();
    let mut again = false;
    let mut has_warned = false;
    let mut has_printed = false;
    let mut has_sought_leader = false;
    loop {
        let end = once(connection, call(again), &mut last_received, &mut |item| {
            has_warned = false;
            has_printed = true;
            take(item)
        })
        .await?;
        // A busy node has sent nothing, so the same question is asked again.
        if follow
            && matches!(end, StreamEnd::Broke(ClientError::Refused(Rejection::Busy { .. })))
            && last_received.elapsed() <= RECONNECT_LIMIT
        {
            sleep(PAUSE).await;
            continue;
        }
        // A read moves the connection to an endpoint that has a leader.
        if matches!(end, StreamEnd::Broke(ClientError::Refused(Rejection::NoLeader { .. })))
            && !has_printed
            && !std::mem::replace(&mut has_sought_leader, true)
            && connection
                .nodes(Freshness::Linearizable)
                .await
                .is_ok_and(|read| read.view.confirmed)
        {
            continue;
        }
        let warning: &str = end.warning();
        let why = match end {
            StreamEnd::Finished if !follow => return Ok(()),
            StreamEnd::Finished => "the node closed the stream".into(),
            StreamEnd::Broke(error)
                if !follow || !is_temporary(&error) || last_received.elapsed() > RECONNECT_LIMIT =>
            {
                return Err(error.into());
            }
            StreamEnd::Broke(error) => format!("{:#}", anyhow!(error)),
        };
        if last_received.elapsed() > RECONNECT_LIMIT {
            return Err(Failure::unreached(anyhow!(
                "no node could be followed for {}: {why}",
                human::duration(RECONNECT_LIMIT)
            )));
        }
        if !std::mem::replace(&mut has_warned, true) {
            stderr::eprint_message(format_args!("pando: {warning}"));
        }
        again = true;
        sleep(PAUSE).await;
    }
}

async fn once(
    connection: &Connection,
    call: Call,
    last_received: &mut Instant,
    take: &mut impl FnMut(Item) -> Result<String, Failure>,
) -> Result<StreamEnd, Failure> {
    let mut items = match connection.stream(call).await {
        Ok(items) => items,
        Err(error) => return Ok(StreamEnd::Broke(error)),
    };
    let mut text = String::new();
    let opened = Instant::now();
    loop {
        let ready = if text.len() < PRINTED_AT_ONCE {
            items.next().now_or_never()
        } else {
            None
        };
        if !text.is_empty() && !matches!(ready, Some(Ok(Some(Item::Log(_) | Item::Event(_))))) {
            // Another thread waits for a slow reader such as a pager, so that this one keeps the connection alive.
            let text = std::mem::take(&mut text);
            tokio::task::spawn_blocking(move || output::emit_unfiltered(text.as_bytes()))
                .await
                .map_err(Failure::failed)??;
        }
        let item = match ready {
            Some(item) => item,
            None => items.next().await,
        };
        // Each failed try can bring notes and a refusal, so these do not show that the stream works.
        let has_content = matches!(&item, Ok(Some(item)) if !matches!(item, Item::Note(_) | Item::Failed(_)));
        if has_content || opened.elapsed() >= WORKING {
            *last_received = Instant::now();
        }
        match item {
            Ok(Some(Item::Failed(rejection))) => return Ok(StreamEnd::Broke(ClientError::Refused(rejection))),
            Ok(Some(Item::Note(note))) => {
                tokio::task::spawn_blocking(move || stderr::eprint_message(format_args!("pando: {note}")))
                    .await
                    .map_err(Failure::failed)?;
            }
            Ok(Some(item)) => text += &take(item)?,
            Ok(None) => return Ok(StreamEnd::Finished),
            Err(error) => return Ok(StreamEnd::Broke(error)),
        }
    }
}

/// Whether another try may succeed.
fn is_temporary(error: &ClientError) -> bool {
    match error {
        ClientError::Unreachable { .. } | ClientError::TimedOut { .. } | ClientError::Protocol { .. } => true,
        ClientError::Refused(rejection) => {
            matches!(rejection, Rejection::NoLeader { .. } | Rejection::Unknown)
        }
        ClientError::Identity(_) | ClientError::Unusable(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use pando_protocol::message::{Found, Reply, ViewAge};
    use pando_protocol::view::EventRow;

    use super::*;
    use crate::scripted_node::{ScriptedAnswer, ScriptedCluster};

    /// Sends two events, then goes away; the third time it is asked it refuses.
    fn two_events(call: Call, asked: usize) -> ScriptedAnswer {
        let Call::Events { after, .. } = call else {
            return ScriptedAnswer::GoAway(Vec::new());
        };
        if asked > 2 {
            return ScriptedAnswer::GoAway(vec![Item::Failed(Rejection::BadRequest("enough".into()))]);
        }
        ScriptedAnswer::GoAway((1..=2).map(|offset| Item::Event(event(after + offset))).collect())
    }

    fn event(number: u64) -> EventRow {
        let kind = String::new();
        let text = String::new();
        EventRow {
            number,
            cluster_time_ms: 0,
            at: 0,
            kind,
            path: None,
            node: None,
            text,
            by: None,
        }
    }

    #[tokio::test]
    async fn a_stream_that_breaks_goes_on_elsewhere_without_a_gap_or_a_repetition() {
        let cluster = ScriptedCluster::start(2, two_events);
        let connection = Connection::to(&cluster.context()).unwrap();
        let last = Cell::new(0);
        let mut numbers = Vec::new();
        let call = |_| Call::Events {
            after: last.get(),
            last: None,
            follow: true,
        };
        let followed = run(&connection, true, call, |item| {
            if let Item::Event(row) = item {
                last.set(row.number);
                numbers.push(row.number);
            }
            Ok(String::new())
        });
        let failure = followed.await.unwrap_err();
        assert_eq!(failure.error.unwrap().to_string(), "bad request: enough");
        assert_eq!(numbers, [1, 2, 3, 4]);
    }

    #[test]
    fn a_missing_leader_is_not_reported_as_a_lost_connection() {
        let no_leader = Rejection::NoLeader {
            waited: Duration::ZERO,
            why: String::new(),
        };
        assert!(
            StreamEnd::Broke(ClientError::Refused(no_leader))
                .warning()
                .contains("no leader")
        );
        assert!(StreamEnd::Finished.warning().contains("lost the connection"));
    }

    #[tokio::test]
    async fn notes_and_refusals_do_not_extend_the_time_for_reconnecting() {
        let cluster = ScriptedCluster::start(1, |_, _| {
            ScriptedAnswer::GoAway(vec![
                Item::Note("n2 does not answer".into()),
                Item::Failed(Rejection::Unknown),
            ])
        });
        let connection = Connection::to(&cluster.context()).unwrap();
        let call = Call::Events {
            after: 0,
            last: None,
            follow: true,
        };
        let began = Instant::now();
        let mut last_received = began;
        let end = once(&connection, call, &mut last_received, &mut |_| Ok(String::new()))
            .await
            .unwrap();
        assert!(matches!(
            end,
            StreamEnd::Broke(ClientError::Refused(Rejection::Unknown))
        ));
        assert_eq!(last_received, began);
    }

    #[tokio::test]
    async fn a_stream_refused_for_lack_of_a_leader_is_retried_once_a_leader_is_found() {
        let cluster = ScriptedCluster::start(2, |call, asked| {
            if matches!(call, Call::Read { .. }) {
                let view = ViewAge {
                    answered_by: "n1".parse().unwrap(),
                    leader: None,
                    confirmed: true,
                    age_ms: 0,
                };
                return ScriptedAnswer::Answer(Box::new(Ok(Reply::Found {
                    found: Found::Nodes(Vec::new()),
                    view,
                })));
            }
            let no_leader = Rejection::NoLeader {
                waited: Duration::ZERO,
                why: String::new(),
            };
            let refusal = if asked == 1 {
                no_leader
            } else {
                Rejection::BadRequest("asked again".into())
            };
            ScriptedAnswer::GoAway(vec![Item::Failed(refusal)])
        });
        let connection = Connection::to(&cluster.context()).unwrap();
        let call = |_| Call::Events {
            after: 0,
            last: None,
            follow: false,
        };
        let failure = run(&connection, false, call, |_| Ok(String::new())).await.unwrap_err();
        assert_eq!(failure.error.unwrap().to_string(), "bad request: asked again");
    }
}
