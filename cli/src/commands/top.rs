//! `pando top`: a live view of the cluster in a terminal, with keys for the most common operations.
//!
//! ```text
//!   terminal ── keys ──► model ◄── updates ── polling ──QUIC──► cluster
//!            ◄── view ────┘ └── operations ─────►┘
//! ```
//!
//! The model holds the state and the view draws it. Neither uses a clock or I/O, and `screen` feeds both. The view uses
//! the same terms as the other subcommands.

mod keys;
mod layout;
mod list;
mod model;
mod operation;
mod overlay;
mod overlay_text;
mod polling;
mod screen;
#[cfg(test)]
mod tests;
mod text;
mod updates;
mod view;

use anyhow::anyhow;
use clap::Args;
use pando_protocol::ids::Path;
use pando_protocol::message::Freshness;

use crate::connection::with;
use crate::context::{self, Target};
use crate::exit::Failure;
use crate::{terminal, values};

/// Shows problems, trees, mailboxes, nodes and events live on one screen, with keys to inspect and control them
///
/// `?` shows the keys. `q` quits and leaves the trees running. This command needs a terminal; without one, use `pando
/// tree --watch`.
#[derive(Debug, Args)]
pub struct TopCommand {
    /// Only the problems, trees and mailboxes at and below this path
    #[arg(value_parser = values::path)]
    path: Option<Path>,
    /// Show what the contacted node knows without asking the leader; the data may be out of date
    #[arg(long)]
    stale: bool,
}

impl TopCommand {
    /// Runs the live view until the user quits.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let Self { path, stale } = self;
        if !terminal::can_be_drawn_on() {
            return Err(Failure::usage(anyhow!(
                "pando top needs a terminal, but standard output is not one (or TERM is dumb): use `pando tree \
                 --watch`, `pando events --follow` or another command with `--output json` instead"
            )));
        }
        let freshness = if stale {
            Freshness::Stale
        } else {
            Freshness::Linearizable
        };
        with(target, async |connection| {
            screen::run(connection, path, context::label(target), freshness).await
        })
        .await
    }
}
