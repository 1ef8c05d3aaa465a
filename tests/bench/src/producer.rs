//! Sends many messages to one mailbox, in order.
//! Messages that are submitted while a request is in flight are sent together in the next request.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use pando_client::{Client, ClientError};
use pando_protocol::ids::Path;
use pando_protocol::mail::{Known, MAX_BATCH, MAX_BATCH_BYTES, NewMessage, SendOutcome};
use pando_protocol::message::{Change, Changed, Reply};

/// The most messages that may be queued for the next request. If the queue is full, `submit` waits.
const WAITING: usize = MAX_BATCH;

/// Feeds one mailbox. Cheap to clone; messages of all clones keep the order in which they were submitted.
#[derive(Debug, Clone)]
pub struct Producer {
    queue: mpsc::Sender<Waiting>,
}

/// Confirms that a message is on the disks of a majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    /// The number of the message in the mailbox. If the message was dropped, this is the number of the earlier one.
    pub number: u64,
    /// Whether the mailbox has dropped this message. Either it already had a message with this id, or this one is
    /// [unique](NewMessage::unique) and an earlier one of its key still waits.
    pub known: bool,
}

/// The future outcome of a submitted message.
#[derive(Debug)]
pub struct Pending(oneshot::Receiver<Result<Receipt, Arc<ClientError>>>);

#[derive(Debug)]
struct Waiting {
    message: NewMessage,
    reply: oneshot::Sender<Result<Receipt, Arc<ClientError>>>,
}

impl Producer {
    /// Creates a producer for the mailbox at `to`. Like [`Client::change`], it retries each request for up to `limit`,
    /// and a retry never duplicates a message. Its background task ends after the last clone of the producer is dropped
    /// and all submitted messages are answered.
    ///
    /// Panics outside a tokio runtime.
    pub fn new(client: Arc<Client>, to: Path, limit: Duration) -> Self {
        let (queue, waiting) = mpsc::channel(WAITING);
        tokio::spawn(run(client, to, limit, waiting));
        Self { queue }
    }

    /// Queues a message, and returns a handle for its outcome. This waits while [`MAX_BATCH`] other messages are
    /// queued.
    pub async fn submit(&self, message: NewMessage) -> Pending {
        let (reply, pending) = oneshot::channel();
        // This send cannot fail while the runtime lives, because the receiving task runs until all producers are gone.
        _ = self.queue.send(Waiting { message, reply }).await;
        Pending(pending)
    }
}

impl Pending {
    /// Waits until the message is durable.
    pub async fn outcome(self) -> Result<Receipt, Arc<ClientError>> {
        self.0.await.unwrap_or_else(|_| {
            Err(Arc::new(ClientError::Unusable(
                "the runtime of this producer has ended: it is not known whether the message was sent".into(),
            )))
        })
    }
}

async fn run(client: Arc<Client>, to: Path, limit: Duration, mut queue: mpsc::Receiver<Waiting>) {
    let mut waiting = Vec::new();
    let mut is_open = true;
    while is_open || !waiting.is_empty() {
        let capacity = MAX_BATCH.saturating_sub(waiting.len());
        if waiting.is_empty() {
            is_open = queue.recv_many(&mut waiting, capacity).await > 0;
        }
        while waiting.len() < MAX_BATCH
            && let Ok(more) = queue.try_recv()
        {
            waiting.push(more);
        }
        let batch: Vec<Waiting> = waiting.drain(..fits(&waiting)).collect();
        if !batch.is_empty() {
            send(&client, &to, limit, batch).await;
        }
    }
}

/// The number of messages from the front of `waiting` that fit into one request of [`MAX_BATCH_BYTES`]. The first
/// message is always included, even if it is larger.
fn fits(waiting: &[Waiting]) -> usize {
    let mut bytes = 0;
    let within = waiting.iter().take_while(|one| {
        bytes += one.message.weight();
        bytes <= MAX_BATCH_BYTES as u64
    });
    within.count().max(1).min(waiting.len())
}

async fn send(client: &Client, to: &Path, limit: Duration, batch: Vec<Waiting>) {
    let (messages, replies): (Vec<_>, Vec<_>) = batch.into_iter().map(|one| (one.message, one.reply)).unzip();
    let change = Change::send(to.clone(), messages, None);
    match client.change(change, limit).await {
        Ok(Reply::Changed(Changed { mail: Some(mail), .. }))
            if let Some(outcome) = mail.clone().into_send_outcome() =>
        {
            for (reply, receipt) in replies.into_iter().zip(receipts(outcome)) {
                // The caller may have dropped its `Pending`.
                _ = reply.send(Ok(receipt));
            }
        }
        Ok(other) => {
            let why = format!("the cluster answered a send with something else: {other:?}");
            fail(replies, ClientError::Unusable(why));
        }
        Err(error) => fail(replies, error),
    }
}

fn fail(replies: Vec<oneshot::Sender<Result<Receipt, Arc<ClientError>>>>, error: ClientError) {
    let error = Arc::new(error);
    for reply in replies {
        _ = reply.send(Err(error.clone()));
    }
}

/// The receipts of a request, in its order.
fn receipts(SendOutcome { sent, dropped }: SendOutcome) -> impl Iterator<Item = Receipt> {
    let mut next = sent.first;
    let mut known = sent.known;
    known.extend(dropped.iter().map(|dropped| Known {
        index: dropped.index as u32,
        number: dropped.earlier_number,
    }));
    known.sort_by_key(|known| known.index);
    let mut known = known.into_iter().peekable();
    (0u32..).map(move |index| match known.next_if(|known| known.index == index) {
        Some(known) => Receipt {
            number: known.number,
            known: true,
        },
        None => {
            next += 1;
            Receipt {
                number: next - 1,
                known: false,
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use pando_protocol::mail::{Dropped, Sent};

    #[test]
    fn receipts_number_new_messages_consecutively_and_give_duplicates_and_drops_their_earlier_numbers() {
        let known = vec![Known { index: 1, number: 3 }, Known { index: 4, number: 11 }];
        let sent = Sent {
            first: 10,
            accepted: 2,
            known,
            duplicates: Default::default(),
            due: None,
        };
        let dropped = vec![Dropped::new(2, "#10".into(), 10)];
        let numbers: Vec<_> = receipts(SendOutcome::new(sent, dropped)).take(5).collect();
        let receipt = |number, known| Receipt { number, known };
        assert_eq!(
            numbers,
            [
                receipt(10, false),
                receipt(3, true),
                receipt(10, true),
                receipt(11, false),
                receipt(11, true)
            ]
        );
    }

    #[test]
    fn a_request_takes_as_many_messages_as_fit_and_always_at_least_one() {
        let waiting = |bytes: &[usize]| -> Vec<Waiting> {
            let one = |bytes: &usize| Waiting {
                message: NewMessage::of(vec![0; *bytes]),
                reply: oneshot::channel().0,
            };
            bytes.iter().map(one).collect()
        };
        assert_eq!(fits(&waiting(&[])), 0);
        assert_eq!(fits(&waiting(&[1, 2, 3])), 3);
        assert_eq!(
            fits(&waiting(&[MAX_BATCH_BYTES + 1, 1])),
            1,
            "the cluster says what is wrong with it"
        );
        assert_eq!(fits(&waiting(&[MAX_BATCH_BYTES - 1_000, 1, 1])), 3);
        assert_eq!(fits(&waiting(&[MAX_BATCH_BYTES - 300, 1, 1])), 2);
    }
}
