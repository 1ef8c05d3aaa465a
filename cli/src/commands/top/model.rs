//! Holds the state of `pando top`: the data from the cluster, the selection and the open overlay.
//! This file applies updates to it, and [`super::keys`] applies key presses.

use std::collections::BTreeSet;
use std::time::Duration;

use pando_protocol::health::HealthReport;
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::mail::MailboxRow;
use pando_protocol::message::ViewAge;
use pando_protocol::problem::Problem;
use pando_protocol::view::{EventRow, NodeRow, TreeRow};
use tokio::time::Instant;

use super::list::{List, ListRow};
use super::operation::KeyOperation;
use super::overlay::{Overlay, Sheet};
use super::updates::{Polled, Update, Watched};
use crate::commands::tree::stems;
use crate::connection::{Read, unconfirmed};
use crate::human;

/// This many of the last events are kept.
pub const EVENTS_KEPT: usize = 1_000;
/// The header warns after this time without any answer. On a good link, answers come every second.
const QUIET: Duration = Duration::from_secs(3);

/// A part of the screen, in the order in which Tab goes through them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pane {
    /// Trees with the health of each member.
    Tree,
    /// Mailboxes.
    Mailboxes,
    /// Nodes.
    Nodes,
    /// Events running by.
    Events,
}

impl Pane {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Tree, Self::Mailboxes, Self::Nodes, Self::Events];

    /// The next one, or the one before; the first follows the last.
    pub fn neighbor(self, forward: bool) -> Self {
        let by = if forward { 1 } else { Self::ALL.len() - 1 };
        Self::ALL[(self as usize + by) % Self::ALL.len()]
    }
}

/// What the screen shows.
#[derive(Debug)]
pub struct Model {
    /// Only what lies at and below it is shown of trees and mailboxes.
    pub root: Option<Path>,
    /// Names the cluster, if the user has several.
    pub context: Option<String>,
    /// Columns and rows of the terminal.
    pub size: (u16, u16),
    /// The pane that keys are for.
    pub pane: Pane,
    /// Members.
    pub tree: List<TreeRow>,
    /// The health of the members.
    pub health: HealthReport,
    /// The problems, the worst first. It is `None` until a node has listed them.
    pub problems: Option<Vec<Problem>>,
    /// What is drawn before the name of each member that is shown.
    pub stems: Vec<String>,
    /// Supervisors of which only the line of their own is shown.
    pub folded: BTreeSet<Path>,
    /// Mailboxes.
    pub mailboxes: List<MailboxRow>,
    /// Nodes.
    pub nodes: List<NodeRow>,
    /// Events, the oldest first.
    pub events: List<EventRow>,
    /// Whether the newest event is always the chosen one.
    pub follows_events: bool,
    /// Only what mentions it is shown.
    pub filter: String,
    /// Whether keys go into the filter.
    pub is_typing: bool,
    /// What lies over the panes.
    pub sheet: Option<Sheet>,
    /// What the cluster has been asked to do and has not answered yet.
    pub doing: Option<KeyOperation>,
    /// What is to be known once: gone with the next key.
    pub notice: Option<String>,
    /// The endpoint that is asked now.
    pub trying: String,
    /// The age of the newest picture of the trees: when it was asked for, and which node answered.
    seen: Option<(Instant, ViewAge)>,
    /// Whether it is fine that no leader confirmed it.
    is_stale_fine: bool,
    /// When the last answer of any kind came, and from where.
    last_answer: (Instant, Option<String>),
    /// Why the last question had no answer.
    trouble: Option<String>,
    /// Whether anything changed since it was drawn.
    is_changed: bool,
}

impl Model {
    /// Nothing is known yet.
    pub fn new(root: Option<Path>, is_stale_fine: bool, now: Instant) -> Self {
        Self {
            root,
            context: None,
            size: (80, 24),
            pane: Pane::Tree,
            tree: List::default(),
            health: HealthReport::default(),
            problems: None,
            stems: Vec::new(),
            folded: BTreeSet::new(),
            mailboxes: List::default(),
            nodes: List::default(),
            events: List::default(),
            follows_events: true,
            filter: String::new(),
            is_typing: false,
            sheet: None,
            doing: None,
            notice: None,
            trying: String::new(),
            seen: None,
            is_stale_fine,
            last_answer: (now, None),
            trouble: None,
            is_changed: true,
        }
    }

    /// Takes in an update.
    pub fn handle_update(&mut self, update: Update, now: Instant) {
        self.is_changed = true;
        match update {
            Update::Tree(answer) => {
                let asked = answer.asked;
                let Some(read) = self.accept_answer(answer, now) else {
                    self.health = HealthReport::default();
                    return;
                };
                self.seen = Some((asked, read.view));
                let shown = self.members_shown(&read.value);
                self.tree.arrange(read.value, shown);
                self.draw_stems();
            }
            Update::Health(health) => self.health = health,
            Update::Problems(answer) => {
                let Ok(Read { value, .. }) = answer.result else {
                    return;
                };
                self.problems = Some(value);
            }
            Update::Mailboxes(answer) => {
                let Some(read) = self.accept_answer(answer, now) else {
                    return;
                };
                self.mailboxes.replace(read.value, &self.filter);
            }
            Update::Nodes(answer) => {
                let Some(read) = self.accept_answer(answer, now) else {
                    return;
                };
                self.nodes.replace(read.value, &self.filter);
            }
            Update::Event(event) => {
                self.events.push(event, &self.filter, EVENTS_KEPT);
                if self.follows_events {
                    self.events.last();
                }
            }
            Update::Done(operation, result) => {
                self.doing = None;
                match result {
                    Ok(differences) => self.notice = Some(operation.done(differences)),
                    Err(why) => {
                        let title = format!("{} was not done", operation.command());
                        self.sheet = Some(Sheet::over(self.sheet.take(), Overlay::Message { title, text: why }));
                    }
                }
            }
            Update::Explained(..) | Update::Log(..) | Update::LogRemark(..) => {
                if let Some(sheet) = &mut self.sheet {
                    sheet.handle_update(update);
                }
            }
        }
    }

    /// Records the size of the terminal.
    pub fn resize(&mut self, columns: u16, rows: u16) {
        self.is_changed |= self.size != (columns, rows);
        self.size = (columns, rows);
    }

    /// Records that time has passed, and which endpoint is being asked.
    pub fn pass(&mut self, trying: &str) {
        if self.trying != trying {
            trying.clone_into(&mut self.trying);
        }
        self.is_changed = true;
    }

    /// Marks the model as changed by a key press.
    pub fn touch(&mut self) {
        self.is_changed = true;
    }

    /// Whether anything changed since it was asked this last.
    pub fn is_to_be_drawn(&mut self) -> bool {
        std::mem::take(&mut self.is_changed)
    }

    /// What is to be asked for what is open.
    pub fn watched(&self) -> Watched {
        self.sheet.as_ref().map_or(Watched::Nothing, Sheet::watched)
    }

    /// The leader, as far as it is known.
    pub fn leader(&self) -> Option<&NodeName> {
        self.seen.as_ref().and_then(|(_, view)| view.leader.as_ref())
    }

    /// Whether the last answer came from a node without a leader, which does not know who is up.
    pub fn lacks_leader(&self) -> bool {
        self.seen.as_ref().is_some_and(|(_, view)| !view.has_leader())
    }

    /// How old the picture of the trees is; `None` before there is one.
    pub fn age(&self, now: Instant) -> Option<Duration> {
        self.seen.as_ref().map(|(asked, view)| {
            let before = if view.confirmed { 0 } else { view.age_ms };
            now.saturating_duration_since(*asked) + Duration::from_millis(before)
        })
    }

    /// What is wrong with what is shown, in a sentence; `None` where it is fresh, or as fresh as was asked for.
    pub fn warning(&self, now: Instant) -> Option<String> {
        let (last_answer, from) = &self.last_answer;
        let quiet = now.saturating_duration_since(*last_answer);
        if quiet >= QUIET || (self.trouble.is_some() && from.is_none()) {
            let from = from.as_ref().filter(|from| **from != self.trying);
            let mut text = format!("no answer for {}", human::duration(quiet));
            match from {
                Some(from) => text.push_str(&format!(" from {from}, trying {}", self.trying)),
                None => text.push_str(&format!(" from {}, still trying", self.trying)),
            }
            if let Some(why) = &self.trouble {
                text.push_str(&format!(": {why}"));
            }
            return Some(text);
        }
        let (_, view) = self.seen.as_ref()?;
        if let Some(why) = &self.trouble {
            return Some(why.clone());
        }
        (!view.confirmed && !self.is_stale_fine).then(|| unconfirmed(view))
    }

    /// Shows only what mentions the filter, and of folded supervisors only themselves.
    pub fn filter_all(&mut self) {
        let shown = self.members_shown(self.tree.rows());
        self.tree.show(shown);
        self.draw_stems();
        self.mailboxes.filter(&self.filter);
        self.nodes.filter(&self.filter);
        self.events.filter(&self.filter);
        if self.follows_events {
            self.events.last();
        }
    }

    /// Whether the member at this path has members below it.
    pub fn has_members(&self, path: &Path) -> bool {
        let rows = self.tree.rows();
        let at = rows.iter().position(|row| row.path == *path);
        at.and_then(|at| rows.get(at + 1))
            .is_some_and(|next| next.path.is_within(path))
    }

    /// The places of the members to be shown. With a filter: those that mention it, with all above them, folded or not.
    fn members_shown(&self, rows: &[TreeRow]) -> Vec<usize> {
        let mut shown = Vec::new();
        if self.filter.is_empty() {
            let mut hidden_below: Option<&Path> = None;
            for (index, row) in rows.iter().enumerate() {
                if hidden_below.is_some_and(|above| row.path.is_within(above)) {
                    continue;
                }
                hidden_below = self.folded.contains(&row.path).then_some(&row.path);
                shown.push(index);
            }
            return shown;
        }
        // From the last row up: those above a member come before it.
        let mut needed: Option<Path> = None;
        for (index, row) in rows.iter().enumerate().rev() {
            let is_above = needed.as_ref().is_some_and(|below| below.is_within(&row.path));
            if is_above || row.mentions(&self.filter) {
                needed = Some(row.path.clone());
                shown.push(index);
            }
        }
        shown.reverse();
        shown
    }

    fn draw_stems(&mut self) {
        let shown: Vec<&Path> = (0..self.tree.len())
            .filter_map(|at| self.tree.shown(at))
            .map(|row| &row.path)
            .collect();
        self.stems = stems(shown.into_iter());
    }

    /// Returns the rows of an answer, and records whether the query succeeded.
    fn accept_answer<T>(&mut self, answer: Polled<T>, now: Instant) -> Option<Read<Vec<T>>> {
        match answer.result {
            Ok(read) => {
                self.last_answer = (now, Some(answer.endpoint));
                self.trouble = None;
                Some(read)
            }
            Err(why) => {
                self.trouble = Some(why);
                None
            }
        }
    }
}
