//! Defines flags and value parsers that several commands share.

use std::path::PathBuf;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use pando_protocol::ids::TreeName;
pub use pando_protocol::input::path;
use pando_protocol::mail::Leftover;

/// What happens to the messages of a mailbox that a change removes. Without a flag, the change is refused if there are
/// any.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Args)]
pub struct LeftoverFlags {
    /// If this removes a mailbox, keep its messages as dead letters
    #[arg(long, conflicts_with = "purge")]
    dead_letter: bool,
    /// If this removes a mailbox, delete its messages, dead letters and state
    #[arg(long)]
    purge: bool,
}

impl LeftoverFlags {
    /// What becomes of them.
    pub fn leftover(self) -> Leftover {
        match self {
            Self { dead_letter: true, .. } => Leftover::DeadLetter,
            Self { purge: true, .. } => Leftover::Purge,
            Self {
                dead_letter: false,
                purge: false,
            } => Leftover::Refuse,
        }
    }
}

/// Reads the name of a tree; the path of its root is one too.
pub fn tree_name(text: &str) -> Result<TreeName, String> {
    let root = path(text)?;
    if root.depth() == 1 {
        return Ok(root.tree());
    }
    Err(format!(
        "{text:?} lies inside a tree: expected the name of a whole tree, like {}",
        root.tree()
    ))
}

/// Reads the path of a folder that a command creates.
pub fn folder() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().try_map(pando_protocol::input::folder)
}

/// Reads a number from 0 on; `what` is what is counted.
pub fn number<T: std::str::FromStr>(text: &str, what: &str) -> Result<T, String> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let expected = || format!("expected {what}, a whole number such as 20");
    if is_number {
        text.parse().map_err(|_| format!("too large: {}", expected()))
    } else {
        Err(expected())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_need_no_leading_slash() {
        assert_eq!(path("shop/web").unwrap().as_str(), "/shop/web");
        assert_eq!(path("/shop/").unwrap().as_str(), "/shop");
        assert!(path("").is_err() && path("/").is_err());
        assert_eq!(tree_name("/shop").unwrap().as_str(), "shop");
    }
}
