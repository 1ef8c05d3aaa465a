//! `pando top`: the cluster live on a terminal, and keys for what an operator does most.
//!
//! ```text
//!   terminal ── keys ──► model ◄── news ── asking ──QUIC──► cluster
//!            ◄── view ────┘ └── what is open, what to do ──►┘
//! ```
//!
//! The model decides, the view draws, both without a clock and without IO; `screen` feeds them. It shows what the other verbs show,
//! in their words.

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
use crate::context::Target;
use crate::exit::Failure;
use crate::{terminal, values};

/// Shows trees, mailboxes, nodes and events live on one screen, with keys to inspect and control them
///
/// `?` shows the keys. `q` quits and leaves the trees running. This command needs a terminal; without one, use `pando
/// tree --watch`.
#[derive(Debug, Args)]
pub struct TopCommand {
    /// Only the trees and mailboxes at and below this path
    #[arg(value_parser = values::path)]
    path: Option<Path>,
    /// Show what the contacted node knows without asking the leader; the data may be out of date
    #[arg(long)]
    stale: bool,
}

impl TopCommand {
    /// Shows it until it is told to quit.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let Self { path, stale } = self;
        if !terminal::can_be_drawn_on() {
            return Err(Failure::usage(anyhow!(
                "pando top needs a terminal, but standard output is not one (or TERM is dumb): use `pando tree \
                 --watch`, `pando events --follow` or another command with `--output json` instead"
            )));
        }
        let freshness = if stale { Freshness::Stale } else { Freshness::Linearizable };
        with(target, async |connection| screen::run(connection, path, freshness).await).await
    }
}
