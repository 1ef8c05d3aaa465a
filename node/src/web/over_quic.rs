//! Serves the requests that `pando dashboard` passes on. The caller is the holder of the certificate.

use std::time::Duration;

use pando_protocol::client::frames::FrameError;
use pando_protocol::codec::{self, ANSWER_LIMIT};
use pando_protocol::page::{MAX_FORM, PageReceipt, PageRequest};
use pando_protocol::rejection::Rejection;
use tokio::time::timeout;

use super::Dashboard;
use crate::api::Caller;
use crate::memory::Reserved;
use crate::transport::IncomingStream;

/// The time for a request to arrive, and for a response to leave.
const TRANSFER_LIMIT: Duration = Duration::from_secs(10);
/// The memory that a request is taken to need, with its page.
const PAGE_BYTES: usize = 64 << 10;

impl Dashboard {
    /// Serves one stream.
    pub async fn serve_stream(&self, mut stream: IncomingStream) {
        match self.exchange(&mut stream).await {
            Ok(()) => stream.writer.finish(),
            Err(error) => tracing::debug!(peer = %stream.peer, %error, "a page was not delivered"),
        }
    }

    async fn exchange(&self, stream: &mut IncomingStream) -> Result<(), FrameError> {
        let late = |_| FrameError::Lost("the client is too slow".into());
        let length = timeout(TRANSFER_LIMIT, stream.reader.next_length()).await.map_err(late)??;
        let (receipt, _reserved) = match self.admit(length, stream) {
            Ok(admitted) => admitted,
            Err(refusal) => return stream.writer.send(&PageReceipt::Refused(refusal.to_string())).await,
        };
        let request: PageRequest = timeout(TRANSFER_LIMIT, stream.reader.expect()).await.map_err(late)??;
        stream.writer.send(&receipt).await?;
        let response = self.respond(&Caller::from(&stream.peer), &request).await;
        let body = codec::encode::<ANSWER_LIMIT>(&response)?;
        timeout(TRANSFER_LIMIT, stream.writer.send_answer(body.into())).await.map_err(late)?
    }

    fn admit(&self, length: usize, stream: &IncomingStream) -> Result<(PageReceipt, Reserved), Rejection> {
        if length > 3 * MAX_FORM {
            return Err(Rejection::BadRequest(format!("a request for a page has {length} bytes, which is too many")));
        }
        if let Some(node) = stream.peer.node().filter(|node| !self.api.knows(node)) {
            return Err(Rejection::NoSuchNode(node.clone()));
        }
        let reserved = self.api.reserve_answer(PAGE_BYTES)?;
        Ok((if self.api.is_current()? { PageReceipt::Current } else { PageReceipt::Stale }, reserved))
    }
}
