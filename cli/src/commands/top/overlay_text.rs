//! Builds the title and text of each overlay.

use pando_protocol::ids::NodeName;
use pando_protocol::safe_text::one_line;
use pando_protocol::view::TreeRow;

use super::model::Model;
use super::overlay::{Overlay, Sheet};
use crate::commands::{explain, mailbox, tree};

impl Sheet {
    /// What it is, in a line.
    pub fn title(&self) -> String {
        match &self.overlay {
            Overlay::Help => "Keys".into(),
            Overlay::Problems => "Problems".into(),
            Overlay::Explain(path, _) => format!("Explain {path}"),
            Overlay::Logs { path, remark, .. } => {
                let remark = remark.as_ref().map(|remark| format!(": {remark}")).unwrap_or_default();
                format!("Logs {path}{remark}")
            }
            Overlay::Mailbox(path) => format!("Mailbox {path}"),
            Overlay::Node(node) => format!("Node {node}"),
            Overlay::Message { title, .. } => title.clone(),
            Overlay::Question(operation) => format!("{}?", operation.command()),
        }
    }

    /// What stands in it.
    pub fn text(&self, model: &Model) -> String {
        match &self.overlay {
            Overlay::Help => HELP.into(),
            Overlay::Problems => problems(model),
            Overlay::Explain(_, None) => "asking …".into(),
            Overlay::Explain(_, Some(Ok(explanation))) => explain::render(explanation, &model.health, false),
            Overlay::Explain(_, Some(Err(why))) => why.clone(),
            Overlay::Logs { lines, .. } if lines.is_empty() => "no output was written, or none has arrived yet".into(),
            Overlay::Logs { lines, .. } => {
                let mut text = String::new();
                lines.iter().for_each(|line| text.push_str(line));
                text
            }
            Overlay::Mailbox(path) => match model.mailboxes.rows().iter().find(|row| row.path == *path) {
                Some(row) => mailbox::rows::one(row, false),
                None => format!("{path} has no mailbox any more"),
            },
            Overlay::Node(node) => what_runs_on(node, model),
            Overlay::Message { text, .. } => text.clone(),
            Overlay::Question(operation) => {
                let consequence = operation.consequence(model.tree.rows(), model.nodes.rows());
                let place = model
                    .context
                    .as_ref()
                    .map(|name| format!(" in {name}"))
                    .unwrap_or_default();
                format!("{consequence}\n\nDo it{place}? y: yes, n: no")
            }
        }
    }
}

fn problems(model: &Model) -> String {
    let Some(problems) = &model.problems else {
        return "no node has listed the problems".into();
    };
    if problems.is_empty() {
        return "there is no problem".into();
    }
    let mut text = String::new();
    for problem in problems {
        let severity = problem.severity.as_str();
        text += &format!("{severity}: {}\n  {}\n", problem.summary(), one_line(&problem.action));
    }
    text
}

fn what_runs_on(node: &NodeName, model: &Model) -> String {
    let runs = |row: &&TreeRow| row.node.as_ref() == Some(node);
    let mut text = String::new();
    for row in model.tree.rows().iter().filter(runs) {
        let health = model.health.of(row);
        let state = tree::shown_state(row, health);
        text.push_str(&format!("{}  {state}, {}\n", row.path, health.word()));
    }
    match (text.is_empty(), &model.root) {
        (true, None) => format!("nothing runs on {node}"),
        (true, Some(root)) => format!("nothing of {root} runs on {node}"),
        (false, None) => format!("what runs there:\n\n{text}"),
        (false, Some(root)) => format!("children of {root} on this node:\n\n{text}"),
    }
}

const HELP: &str = "\
Tab, Shift-Tab      another pane
j k, arrows         choose a line; Page Up, Page Down, Home (g), End (G) go further
h, left, right      in the tree: fold and unfold what lies below (also Space)
Enter, e            explain a member, show a mailbox's ledger and workers, or list a node's children
p                   list all problems, and what to do about them
l                   follow the member's output
r                   restart the member (asks first)
d                   drain the node (asks first)
u                   undrain the node
/                   filter by a text; Enter confirms the filter, Esc clears it
?                   show this help
q, Esc              close what is open, or quit; Ctrl-C quits at once

Quitting only closes this view: the trees keep running.";
