//! Implements the child's side of a connection to its node.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::{
    Accepted, AskOptions, ErrorKind, MAX_LINE, MAX_STATUS_LINE, Request, Response, SECRET_VARIABLE, SOCKET_VARIABLE,
    SendError, hello_line,
};
use crate::types::human;
use crate::types::ids::Path;
use crate::types::mail::{CancelReport, NewMessage, Payload, ReportedState, StatusReport};
use crate::types::problem::Problem;
use crate::types::schedule::{MAX_DELAY, SendTime};
use crate::worker::log::log;
use crate::worker::own_key::refuse_own_key;
use crate::worker::polling::poll_status;

/// Each read of a wait has at least this long, however short the timeout is.
const SHORTEST_READ: Duration = Duration::from_secs(1);

/// A client with which a child sends messages and waits for replies, through the node on which it runs.
///
/// Clones share the connection. Any number of requests may overlap, and they are sent in the order in which they begin.
/// The node batches overlapping sends into few Raft log entries. If the leader changes, the node retries them, and each
/// message is still accepted only once.
///
/// ```no_run
/// # async fn example() -> Result<(), pando_protocol::child::SendError> {
/// use std::time::Duration;
///
/// use pando_protocol::child::{NodeClient, json};
///
/// let node = NodeClient::connect().await?;
/// node.send("/bank/accounts", json(&5)?.with_key("alice")).await?;
/// let balance: i64 = node.ask_json("/bank/accounts", json(&0)?.with_key("alice"), Duration::from_secs(5)).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct NodeClient {
    /// The queue of requests to write to the socket. It is unbounded, because a bound would save no memory: a blocked
    /// caller would hold its request instead. A bound could also change the order of the requests.
    lines: mpsc::UnboundedSender<WaitingLine>,
    shared: Arc<ConnectionState>,
}

#[derive(Debug)]
struct WaitingLine {
    reference: u64,
    bytes: Vec<u8>,
    response: oneshot::Sender<Response>,
}

#[derive(Debug, Default)]
struct ConnectionState {
    next_reference: AtomicU64,
    open: Mutex<BTreeMap<u64, oneshot::Sender<Response>>>,
    /// Why the connection has ended.
    end: OnceLock<SendError>,
}

/// A message whose payload is this value in JSON.
pub fn json(value: &(impl Serialize + ?Sized)) -> Result<NewMessage, SendError> {
    let bytes = serde_json::to_vec(value);
    bytes
        .map(NewMessage::of)
        .map_err(|error| ErrorKind::Refused.because(format!("the value is not JSON: {error}")))
}

impl NodeClient {
    /// Connects to the node that has started this process. Fails if this process is not the child of a node.
    pub async fn connect() -> Result<Self, SendError> {
        let read = |name: &str| {
            std::env::var(name)
                .ok()
                .filter(|value| !value.is_empty())
                .ok_or_else(|| {
                    ErrorKind::Unavailable.because(format!(
                        "{name} is not set: run this program as a child of a Pando node"
                    ))
                })
        };
        let socket = read(SOCKET_VARIABLE)?;
        let secret = read(SECRET_VARIABLE)?;
        Self::connect_to(&socket, &secret).await
    }

    /// Connects with the values of [`SOCKET_VARIABLE`] and [`SECRET_VARIABLE`]. A wrong secret makes the later requests
    /// fail.
    pub async fn connect_to(socket: &str, secret: &str) -> Result<Self, SendError> {
        let address = socket
            .strip_prefix('@')
            .map_or_else(|| socket.to_owned(), |name| format!("\0{name}"));
        let unreachable = |error: std::io::Error| {
            ErrorKind::Unavailable.because(format!(
                "cannot reach the node at {socket:?} from {SOCKET_VARIABLE}: {error}"
            ))
        };
        let mut stream = UnixStream::connect(address).await.map_err(unreachable)?;
        stream.write_all(&hello_line(secret)).await.map_err(unreachable)?;
        let (lines, waiting) = mpsc::unbounded_channel();
        let shared = Arc::<ConnectionState>::default();
        // The task ends with the last clone.
        tokio::spawn(shared.clone().run(stream, waiting));
        Ok(Self { lines, shared })
    }

    /// A client for tests, which needs no cluster. `answer` plays the node. Call this inside a Tokio runtime.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use pando_protocol::child::{ErrorKind, NodeClient, Request, Response, json};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() {
    /// let node = NodeClient::answered_by(|request| match request {
    ///     Request::Ask { message, .. } => Response::Reply { id: "#1".into(), reply: Some(message.payload) },
    ///     _ => Response::Error(ErrorKind::Full.because("no room")),
    /// });
    /// let five = json(&5).unwrap();
    /// assert_eq!(node.ask_json("/t/echo", five.clone(), Duration::from_secs(1)).await, Ok(5));
    /// assert_eq!(node.send("/t/echo", five).await.unwrap_err().kind, ErrorKind::Full);
    /// # }
    /// ```
    pub fn answered_by(mut answer: impl FnMut(Request) -> Response + Send + 'static) -> Self {
        let (lines, mut waiting) = mpsc::unbounded_channel::<WaitingLine>();
        // The task ends with the last clone.
        tokio::spawn(async move {
            while let Some(line) = waiting.recv().await {
                let response = match Request::parse(&line.bytes) {
                    Ok((_, request)) => answer(request),
                    Err((_, error)) => Response::Error(error),
                };
                // The sender may have given up.
                _ = line.response.send(response);
            }
        });
        Self {
            lines,
            shared: Arc::default(),
        }
    }

    /// Sends a message to the mailbox at a path such as `/bank/accounts`. Returns its id once it is durable.
    ///
    /// If the mailbox knows the id already, nothing is sent. [`Self::send_all`] shows that in its result. This method
    /// writes a warning to the standard error if the id belongs to a dead letter, or to a flow that has ended with one.
    ///
    /// If a [unique](NewMessage::unique) message is dropped, this returns the id of the earlier one. [`Self::send_all`]
    /// also reports the drop.
    pub async fn send(&self, to: &str, message: NewMessage) -> Result<String, SendError> {
        let begins_flow = message.belonging().is_ok_and(|belonging| belonging.begins_flow);
        let mut accepted = self.send_all(to, vec![message], None).await?;
        let id = accepted.ids.pop().ok_or_else(mismatch)?;
        if accepted.known_as.dead > 0 {
            let why = if begins_flow {
                "its flow has ended with dead letters: redrive them, or use another id"
            } else {
                "a dead letter has its id: redrive that letter, or purge it and send again"
            };
            log(&format!("message {id} was not sent to {to}, because {why}"));
        }
        Ok(id)
    }

    /// Sends messages now or later. All of them are accepted, or none. The result counts the ids that the mailbox knew
    /// already, and says whether they belong to dead letters.
    pub async fn send_all(
        &self,
        to: &str,
        messages: Vec<NewMessage>,
        when: Option<SendTime>,
    ) -> Result<Accepted, SendError> {
        let to = path(to)?;
        self.submit(Request::Send { to, messages, when }).await
    }

    /// Like [`Self::send_all`], but the messages join the flow of the message with the id `joins`, and inherit its
    /// tenant. Call this in the handler of that message, as often as its fan-out needs.
    ///
    /// The messages stay sent if the handler fails. So each needs an id, with which a retry sends none twice. The
    /// request is refused once this worker no longer holds the message, as after a cancel.
    pub async fn send_joining(
        &self,
        to: &str,
        messages: Vec<NewMessage>,
        when: Option<SendTime>,
        joins: &str,
    ) -> Result<Accepted, SendError> {
        let (to, joins) = (path(to)?, joins.into());
        self.submit(Request::SendJoining {
            to,
            messages,
            when,
            joins,
        })
        .await
    }

    async fn submit(&self, send: Request) -> Result<Accepted, SendError> {
        match self.call(send).await? {
            Response::Sent(accepted) => Ok(accepted),
            _ => Err(mismatch()),
        }
    }

    /// Sends a message and waits for its reply. `wait` is a `Duration`, or [`AskOptions`]. The result is `None` if the
    /// worker handled the message without giving a reply.
    ///
    /// In a handler, an ask of its own key is refused. Let `wait` end before the `handling_timeout`.
    pub async fn ask(
        &self,
        to: &str,
        message: NewMessage,
        wait: impl Into<AskOptions>,
    ) -> Result<Option<Payload>, SendError> {
        let to = path(to)?;
        refuse_own_key(&to, &message)?;
        match self
            .call(Request::Ask {
                to,
                message,
                options: wait.into(),
            })
            .await?
        {
            Response::Reply { reply, .. } => Ok(reply),
            _ => Err(mismatch()),
        }
    }

    /// Sends a message, waits for its reply, and parses the reply as JSON. A missing or empty reply counts as `null`.
    /// If the reply is not a valid `R`, the error has the kind [`ErrorKind::Dead`].
    pub async fn ask_json<R: DeserializeOwned>(
        &self,
        to: &str,
        message: NewMessage,
        wait: impl Into<AskOptions>,
    ) -> Result<R, SendError> {
        let reply = self.ask(to, message, wait).await?.filter(|reply| !reply.is_empty());
        serde_json::from_slice(reply.unwrap_or_else(|| "null".into()).bytes()).map_err(|error| {
            ErrorKind::Dead.because(format!(
                "the message to {to} is done, but its reply has another form: {error}"
            ))
        })
    }

    /// What has become of a message that this child's tree has sent. The state of any other message is `Unknown`. The
    /// reply of a finished message is there only if the mailbox has `keep_results`.
    pub async fn status(&self, to: &str, id: &str) -> Result<StatusReport, SendError> {
        let request = Request::Status {
            to: path(to)?,
            id: id.into(),
        };
        match self.call(request).await? {
            Response::Status(status) => Ok(*status),
            _ => Err(mismatch()),
        }
    }

    /// Waits until a message of this child's tree is done, and returns its status. If the message has begun a flow,
    /// this waits for the whole flow. Only a mailbox with `keep_results` has the reply.
    ///
    /// Fails with [`ErrorKind::Dead`] if the message is unknown, or if it or a message of its flow is dead or removed.
    /// After [`ErrorKind::Timeout`], the work goes on.
    pub async fn wait_until_done(&self, to: &str, id: &str, timeout: Duration) -> Result<StatusReport, SendError> {
        let deadline = Instant::now() + timeout.min(MAX_DELAY);
        let not_done = |kind: ErrorKind, why: &str| kind.because(format!("message {id} of {to} is not done: {why}"));
        let read = || async {
            let read = timeout_at(deadline.max(Instant::now() + SHORTEST_READ), self.status(to, id)).await;
            read.map_err(|_| {
                ErrorKind::Timeout.because(format!("the status of message {id} of {to} did not arrive in time"))
            })?
        };
        let is_open = |read: &Result<StatusReport, SendError>| read.as_ref().is_ok_and(|status| status.state.is_open());
        let status = poll_status(deadline, read, is_open).await?;
        match status.state {
            ReportedState::Done => Ok(status),
            ReportedState::Dead | ReportedState::Cancelled => {
                let why = status.why.as_deref().unwrap_or("it was cancelled");
                Err(not_done(ErrorKind::Dead, why))
            }
            ReportedState::Unknown => {
                let why = "it was never sent, is forgotten, or belongs to another sender";
                Err(ErrorKind::Dead.because(format!("{to} knows no message {id}: {why}")))
            }
            ReportedState::Scheduled | ReportedState::Waiting | ReportedState::Running => {
                let why = format!(
                    "it is still {} after {}",
                    status.state.as_str(),
                    human::duration(timeout)
                );
                Err(not_done(ErrorKind::Timeout, &why))
            }
        }
    }

    /// Cancels a message that this child's tree has sent, and the flow that it has begun. It is no error if the message
    /// has ended or is unknown, so check [`CancelReport::cancelled`].
    pub async fn cancel(&self, to: &str, id: &str) -> Result<CancelReport, SendError> {
        let request = Request::Cancel {
            to: path(to)?,
            id: id.into(),
        };
        match self.call(request).await? {
            Response::Cancel(outcome) => Ok(outcome),
            _ => Err(mismatch()),
        }
    }

    /// The name of the cluster and its problems. The spec of this child needs `reads_problems = true`.
    pub async fn problems(&self) -> Result<(String, Vec<Problem>), SendError> {
        match self.call(Request::Problems).await? {
            Response::Problems { cluster, problems } => Ok((cluster, problems)),
            _ => Err(mismatch()),
        }
    }

    async fn call(&self, request: Request) -> Result<Response, SendError> {
        let reference = self.shared.next_reference.fetch_add(1, Ordering::Relaxed);
        let bytes = request.into_line(reference)?;
        if bytes.len() > MAX_LINE {
            let text = format!(
                "the request has {} bytes, and at most {MAX_LINE} are allowed: split it",
                bytes.len()
            );
            return Err(ErrorKind::Refused.because(text));
        }
        let (response, mut answered) = oneshot::channel();
        // Queue the request for the socket. This fails only if the connection has ended, which the wait below reports.
        _ = self.lines.send(WaitingLine {
            reference,
            bytes,
            response,
        });
        // A request that is queued while the connection ends may stay in the queue, so its channel would never close.
        let response = tokio::select! {
            biased;
            response = &mut answered => response.ok(),
            () = self.lines.closed() => answered.try_recv().ok(),
        };
        match response {
            Some(Response::Error(error)) => Err(error),
            Some(response) => Ok(response),
            None => Err(self
                .shared
                .end
                .get()
                .cloned()
                .unwrap_or_else(|| lost("its runtime has ended"))),
        }
    }
}

impl ConnectionState {
    async fn run(self: Arc<Self>, mut stream: UnixStream, mut waiting: mpsc::UnboundedReceiver<WaitingLine>) {
        let (reader, writer) = stream.split();
        let writing = async {
            // After a write error, waits for the reading side to end. A node that closes the connection sends the
            // reason first, and that is the better error to report.
            if self.write(writer, &mut waiting).await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            error = self.read(reader) => { _ = self.end.set(error); }
            () = writing => {}
        }
        self.open().clear();
    }

    async fn write(
        &self,
        writer: impl AsyncWrite + Unpin,
        waiting: &mut mpsc::UnboundedReceiver<WaitingLine>,
    ) -> std::io::Result<()> {
        let mut writer = BufWriter::with_capacity(64 << 10, writer);
        while let Some(WaitingLine {
            reference,
            bytes,
            response,
        }) = waiting.recv().await
        {
            if !response.is_closed() {
                self.open().insert(reference, response);
                writer.write_all(&bytes).await?;
            }
            if waiting.is_empty() {
                writer.flush().await?;
            }
        }
        Ok(())
    }

    /// Reads responses, and hands each one to the request that waits for it. Returns the reason when the connection
    /// ends.
    async fn read(&self, reader: impl AsyncRead + Unpin) -> SendError {
        let mut reader = BufReader::new(reader);
        loop {
            let mut line = Vec::new();
            match (&mut reader)
                .take(MAX_STATUS_LINE as u64)
                .read_until(b'\n', &mut line)
                .await
            {
                Ok(0) => return lost("the node has closed it"),
                Ok(_) => {}
                Err(error) => return lost(error),
            }
            match Response::parse(&line) {
                Ok((Some(reference), response)) => {
                    let sender = self.open().remove(&reference);
                    // The sender may have given up.
                    _ = sender.map(|sender| sender.send(response));
                }
                Ok((None, Response::Error(error))) => return error,
                Ok((None, _)) => return mismatch(),
                Err(why) => return lost(why),
            }
        }
    }

    fn open(&self) -> MutexGuard<'_, BTreeMap<u64, oneshot::Sender<Response>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn path(text: &str) -> Result<Path, SendError> {
    text.parse::<Path>()
        .map_err(|why| ErrorKind::Refused.because(why.to_string()))
}

fn lost(why: impl Display) -> SendError {
    ErrorKind::Unavailable.because(format!(
        "the connection to the node is lost ({why}): the request may or may not have taken effect"
    ))
}

fn mismatch() -> SendError {
    ErrorKind::Unavailable.because("the node's answer does not match the request")
}
