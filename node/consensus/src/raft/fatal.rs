//! Turns a fatal error of openraft into a message for the operator.

use std::error::Error;

use openraft::AnyError;
use openraft::errors::Fatal;

use super::types::Types;

/// The reason why Raft has stopped. For a storage error it is Pando's own text, which names the file, the cause and the
/// remedy. Openraft's prefix names none of them, and is left out.
pub fn reason(fatal: &Fatal<Types>) -> String {
    match fatal.source().and_then(|source| source.downcast_ref::<AnyError>()) {
        Some(cause) => cause.clone().with_type(None::<&str>).to_string().replace("; source: ", ": "),
        None => fatal.to_string(),
    }
}
