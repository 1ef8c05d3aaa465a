//! Turns a fatal error of openraft into a message for the operator.

use std::error::Error;

use openraft::AnyError;
use openraft::errors::Fatal;

use super::types::Types;

/// Returns the reason why Raft has stopped, for the operator. For a storage error, this is only Pando's own message,
/// which names the file, the cause and the remedy. The prefix that openraft adds to it is left out.
pub fn reason(fatal: &Fatal<Types>) -> String {
    match fatal.source().and_then(|source| source.downcast_ref::<AnyError>()) {
        Some(cause) => cause
            .clone()
            .with_type(None::<&str>)
            .to_string()
            .replace("; source: ", ": "),
        None => fatal.to_string(),
    }
}
