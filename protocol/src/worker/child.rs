//! Defines the protocol by which a child sends messages and waits for replies through its own node.
//! The child needs no address and no token. See `docs/mailboxes.md#send-from-a-child`.
//!
//! ```text
//!   child ── hello, send, ask, status, cancel ──► node        one JSON object per line,
//!         ◄── sent, reply, status, cancel, error ──           over the socket in $PANDO_NODE_SOCKET
//! ```
//!
//! [`NodeClient`] is the child's side of a connection. [`Request`] and [`Response`] are the JSON lines in each
//! direction.

mod client;
mod error;
mod request;
mod response;

pub use self::client::{NodeClient, json};
pub use self::error::{ErrorKind, SendError};
pub use self::request::{AskOptions, Request, hello_line, parse_hello};
pub use self::response::{Accepted, Response};
use super::wire::write as write_line;

/// The environment variable with the name of the node's Unix socket. A value that begins with `@` names an abstract
/// socket.
pub const SOCKET_VARIABLE: &str = "PANDO_NODE_SOCKET";
/// The variable that `pando dev` sets for its nodes, which pass it on to their children.
pub const DEV_VARIABLE: &str = "PANDO_DEV";
/// The variable with which `pando dev --confine` tells its nodes to confine children as real nodes do.
#[doc(hidden)]
pub const DEV_CONFINES_VARIABLE: &str = "PANDO_DEV_CONFINE";
/// The environment variable with the secret by which a child proves to its node which run it is.
pub const SECRET_VARIABLE: &str = "PANDO_NODE_SECRET";
/// The most bytes in a JSON line, including the newline. The largest payload fits even if JSON escapes every byte of
/// it.
pub const MAX_LINE: usize = 8 << 20;
/// The most bytes in a `status` line from the node, which holds both a payload and a reply.
const MAX_STATUS_LINE: usize = 2 * MAX_LINE;

/// Encodes bytes for JSON, and returns either text or base64 in the pair `(text, base64)`. It chooses base64 for
/// invalid UTF-8, and for text with many control characters, whose escapes are long.
fn encode_bytes(bytes: &crate::types::mail::Payload) -> (Option<String>, Option<String>) {
    let grows = |text: &str| text.bytes().filter(u8::is_ascii_control).count() > 64 + text.len() / 8;
    match std::str::from_utf8(bytes.bytes()) {
        Ok(text) if !grows(text) => (Some(text.to_owned()), None),
        _ => (None, Some(bytes.to_base64())),
    }
}
