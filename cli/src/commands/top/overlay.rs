//! Defines the overlay that covers the panes. It is a scrollable text or a question.

use std::collections::VecDeque;

use pando_protocol::ids::{NodeName, Path};
use pando_protocol::view::Explanation;

use super::operation::KeyOperation;
use super::updates::{Update, Watched};

/// This many of the last lines of a log are kept.
const LINES_KEPT: usize = 1_000;

/// What is open.
#[derive(Debug)]
pub enum Overlay {
    /// The keys.
    Help,
    /// All problems, with what to do about them.
    Problems,
    /// Why a member is as it is.
    Explain(Path, Option<Result<Box<Explanation>, String>>),
    /// What a member writes.
    Logs {
        /// The member.
        path: Path,
        /// The last lines.
        lines: VecDeque<String>,
        /// The last remark about the log itself.
        remark: Option<String>,
    },
    /// A mailbox with its ledger and workers.
    Mailbox(Path),
    /// What runs on a node.
    Node(NodeName),
    /// Something to be read whole.
    Message {
        /// What it is about.
        title: String,
        /// It.
        text: String,
    },
    /// Whether something is to be done.
    Question(KeyOperation),
}

/// An overlay, and how far down it is scrolled.
#[derive(Debug)]
pub struct Sheet {
    /// What it shows.
    pub overlay: Overlay,
    /// The first line that is drawn; `None`: the last lines are, and go on with new ones.
    pub top: Option<usize>,
    /// What lay there before, and lies there again when this is closed.
    pub below: Option<Box<Sheet>>,
}

impl Sheet {
    /// An overlay, at its beginning; a log at its end.
    pub fn new(overlay: Overlay) -> Self {
        let top = if matches!(overlay, Overlay::Logs { .. }) {
            None
        } else {
            Some(0)
        };
        Self {
            overlay,
            top,
            below: None,
        }
    }

    /// An overlay over what is open already.
    pub fn over(below: Option<Self>, overlay: Overlay) -> Self {
        Self {
            below: below.map(Box::new),
            ..Self::new(overlay)
        }
    }

    /// What is to be asked for it.
    pub fn watched(&self) -> Watched {
        match &self.overlay {
            Overlay::Explain(path, _) => Watched::Explain(path.clone()),
            Overlay::Logs { path, .. } => Watched::Logs(path.clone()),
            Overlay::Help
            | Overlay::Problems
            | Overlay::Mailbox(_)
            | Overlay::Node(_)
            | Overlay::Message { .. }
            | Overlay::Question(_) => self.below.as_ref().map_or(Watched::Nothing, |below| below.watched()),
        }
    }

    /// Takes in an update. Updates for an overlay that has been closed are ignored.
    pub fn handle_update(&mut self, update: Update) {
        match (&mut self.overlay, update) {
            (Overlay::Explain(shown, result), Update::Explained(path, new)) if *shown == path => *result = Some(new),
            (Overlay::Logs { path: shown, lines, .. }, Update::Log(path, line)) if *shown == path => {
                if lines.len() == LINES_KEPT {
                    lines.pop_front();
                    self.top = self.top.map(|top| top.saturating_sub(1));
                }
                lines.push_back(line);
            }
            (
                Overlay::Logs {
                    path: shown, remark, ..
                },
                Update::LogRemark(path, new),
            ) if *shown == path => {
                *remark = Some(new);
            }
            (_, update) => {
                if let Some(below) = &mut self.below {
                    below.handle_update(update);
                }
            }
        }
    }
}
