//! One client stream, or one stream of another node: who may ask, and who answers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::AsyncRuntime;
use pando_protocol::client::frames::FrameError;
use pando_protocol::client::identity::Role;
use pando_protocol::codec::{self, ANSWER_LIMIT};
use pando_protocol::message::{Answer, Call, Freshness, Item, Query};
use pando_protocol::rejection::Rejection;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use super::long_reads::encoded;
use super::permissions::{may_ask, stranger};
use super::{Api, NodeApi, reports};
use crate::memory::capacity::{Capacity, weight};
use crate::memory::{Reserved, Share};
use crate::peer::{OtherNodes, PeerAnswer, PeerCall};
use crate::read_queue::Busy;
use crate::transport::IncomingStream;

/// A request has this long to arrive.
const REQUEST_LIMIT: Duration = Duration::from_secs(10);
/// A client has this long to take an answer, and one more second for each [`LARGE`] bytes of it.
const DELIVERY_LIMIT: Duration = Duration::from_secs(30);
/// Requests and answers of more bytes count as large.
const LARGE: usize = 64 << 10;
/// A request is held about so many times on its way into the log.
const REQUEST_COPIES: u64 = 3;
/// What a request takes in memory whatever its size.
const REQUEST_OVERHEAD: u64 = 8 << 10;

impl NodeApi {
    /// Serves one client stream.
    pub async fn serve_client(self: Arc<Self>, mut stream: IncomingStream) {
        let (call, reserved) = match self.receive::<Call>(&mut stream).await {
            Ok(received) => received,
            Err(refusal) => return deliver(encoded(&Err(readable(refusal, &stream))), stream).await,
        };
        let Some(_reserved) = reserved else { return refuse(&call, self.overrun(), stream).await };
        if let Err(refused) = may_ask(&stream.peer, &call) {
            tracing::info!(peer = %stream.peer, "refused: the caller's certificate does not allow this");
            return refuse(&call, refused, stream).await;
        }
        if !self.holds_state() {
            // What a node asks it asks for a client, and asks the other voters itself.
            let is_relayed = stream.peer.role == Role::Node;
            return if is_relayed { self.newcomer(call, stream).await } else { self.relay(call, stream).await };
        }
        if let Some(node) = stream.peer.node().filter(|node| !self.knows(node)).cloned() {
            tracing::info!(peer = %stream.peer, "refused: the calling node has no session and is not a member");
            return refuse(&call, stranger(&node), stream).await;
        }
        match call {
            Call::Events { after, last, follow } => self.stream_events(after, last, follow, stream).await,
            Call::Logs { path, tail, follow, options } => self.stream_logs(path, tail, follow, options, stream).await,
            Call::Read { query, freshness } => self.serve_read(query, freshness, stream).await,
            call => {
                let answer = self.answer(call).await.map_err(|refusal| readable(refusal, &stream));
                deliver(encoded(&answer), stream).await;
            }
        }
    }

    async fn serve_read(&self, query: Query, freshness: Freshness, stream: IncomingStream) {
        let asked = Instant::now();
        let prepared = async {
            let body = match self.control.as_ref().filter(|control| reports::is_long(&control.cluster(), &query)) {
                Some(control) => self.read_long(control, query, freshness).await?,
                None => encoded(&Ok(self.read(query, freshness).await?)),
            };
            if body.len() <= LARGE {
                return Ok((body, None));
            }
            let turn = self.reads.turn(asked).await.map_err(|busy| self.busy(busy))?;
            let reserved = self.memory.reserve(Share::Answers, body.len() as u64);
            let reserved = reserved.ok_or_else(|| self.busy(Busy("its memory for answers is used up".into())))?;
            Ok((body, Some((turn, reserved))))
        };
        match prepared.await {
            Ok((body, None)) => deliver(body, stream).await,
            Ok((body, Some((turn, _reserved)))) => turn.during(deliver(body, stream)).await,
            Err(refusal) => deliver(encoded(&Err(readable(refusal, &stream))), stream).await,
        }
    }

    /// Reads a request and reserves memory for it. Without memory a small request is still read, because the form of the refusal depends on it.
    async fn receive<T: DeserializeOwned>(
        &self,
        stream: &mut IncomingStream,
    ) -> Result<(T, Option<Reserved>), Rejection> {
        let bad = |error: FrameError| {
            tracing::debug!(peer = %stream.peer, %error, "no request");
            Rejection::BadRequest(error.to_string())
        };
        let receiving = async {
            let length = stream.reader.next_length().await.map_err(bad)?;
            let share = if length > LARGE { Share::LargeRequests } else { Share::SmallRequests };
            let reserved = self.memory.reserve(share, length as u64 * REQUEST_COPIES + REQUEST_OVERHEAD);
            if reserved.is_none() && length > LARGE {
                // A client reads the answer only after it has sent everything.
                stream.reader.discard().await.map_err(bad)?;
                return Err(self.overrun());
            }
            Ok((stream.reader.expect().await.map_err(bad)?, reserved))
        };
        let late = |_| Err(self.busy(Busy(format!("the request did not arrive within {REQUEST_LIMIT:?}"))));
        timeout(REQUEST_LIMIT, receiving).await.unwrap_or_else(late)
    }

    fn overrun(&self) -> Rejection {
        self.busy(Busy("its memory for requests is used up".into()))
    }

    /// Serves one stream of another node.
    pub async fn serve_peer(self: Arc<Self>, mut stream: IncomingStream) {
        let (call, _reserved) = match self.receive::<PeerCall>(&mut stream).await {
            Ok(received) => received,
            Err(busy @ Rejection::Busy { .. }) => return answer_peer(PeerAnswer::Led(Err(busy)), stream).await,
            Err(_) => return,
        };
        let answer = match call {
            PeerCall::Lead(call) => self.lead_for_another(call).await,
            PeerCall::Capacity => {
                let weight = self.control.as_ref().map_or(0, |control| weight(&control.published.borrow().cluster));
                PeerAnswer::Capacity(Capacity::of(self.memory.reading(), weight))
            }
            PeerCall::Signal { path, signal } => match self.children.signal(path, signal).await {
                Ok(sent) => PeerAnswer::Signalled { incarnation: sent.incarnation, pid: sent.pid },
                Err(error) => PeerAnswer::NotSignalled(error.to_string()),
            },
            PeerCall::Logs { path, tail, follow, options } => {
                return self.own_logs(path, tail, follow, options, stream).await;
            }
        };
        answer_peer(answer, stream).await;
    }
}

impl<R: AsyncRuntime, N: OtherNodes> Api<R, N> {
    /// Answers a call that has one answer.
    pub(super) async fn answer(&self, call: Call) -> Answer {
        match call {
            Call::Write(write) => self.write(write).await,
            Call::Writes(writes) => self.write_each(writes).await,
            Call::Read { query, freshness } => self.read(query, freshness).await,
            Call::Kill { path, signal } => self.kill(path, signal).await,
            Call::Transfer { to } => self.transfer(to).await,
            Call::Members(change) => self.change_members(change).await,
            Call::Events { .. } | Call::Logs { .. } => {
                Err(Rejection::BadRequest("this request returns a stream, but a single answer was expected".into()))
            }
        }
    }
}

async fn answer_peer(answer: PeerAnswer, stream: IncomingStream) {
    let answer = match answer {
        PeerAnswer::Led(Err(refusal)) => PeerAnswer::Led(Err(readable(refusal, &stream))),
        other => other,
    };
    if let Ok(body) = codec::encode::<ANSWER_LIMIT>(&answer) {
        deliver(body.into(), stream).await;
    }
}

/// Sends an encoded answer. A large one is waited for until the client has it, because it takes memory until then.
async fn deliver(body: Bytes, mut stream: IncomingStream) {
    let length = body.len();
    let sending = async {
        stream.writer.send_answer(body).await?;
        stream.writer.finish();
        if length > LARGE {
            stream.writer.stopped().await;
        }
        Ok::<(), FrameError>(())
    };
    match timeout(DELIVERY_LIMIT + Duration::from_secs((length / LARGE) as u64), sending).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(peer = %stream.peer, %error, "the answer was not delivered"),
        Err(_) => stream.writer.abandon(),
    }
}

/// The first release cannot read *busy*. It gets the refusal after which it tries again, with the true reason in it.
pub(super) fn readable(refusal: Rejection, stream: &IncomingStream) -> Rejection {
    match refusal {
        Rejection::Busy { .. } if stream.purpose.is_none() => {
            Rejection::NoLeader { waited: Duration::ZERO, why: refusal.to_string() }
        }
        other => other,
    }
}

/// Ends a stream of items with a refusal.
pub(super) async fn fail(why: Rejection, mut stream: IncomingStream) {
    _ = stream.writer.send(&Item::Failed(readable(why, &stream))).await;
    stream.writer.finish();
}

/// Tells a client why it gets nothing, in the shape in which it waits for an answer.
pub(super) async fn refuse(call: &Call, why: Rejection, stream: IncomingStream) {
    match call {
        Call::Events { .. } | Call::Logs { .. } => fail(why, stream).await,
        Call::Write(_)
        | Call::Writes(_)
        | Call::Read { .. }
        | Call::Kill { .. }
        | Call::Transfer { .. }
        | Call::Members(_) => deliver(encoded(&Err(readable(why, &stream))), stream).await,
    }
}
