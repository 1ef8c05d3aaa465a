//! Makes the tree of a task from the keys of one process.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::{Format, Mistake, SpecBundle, parse_bundle};
use crate::ids::{Path, TreeName};
use crate::on_demand::OnDemand;
use crate::spec::Work;

const CHILD: &str = "task";
/// With these keys, a task would not be a single run of a single process.
pub(super) const REFUSED: [&str; 14] = [
    "id",
    "restart",
    "on_exit",
    "count",
    "max_children",
    "children",
    "mailbox",
    "job",
    "cron",
    "zone",
    "missed",
    "missed_after",
    "timeout",
    "retries",
];

/// The process in the tree of a task.
pub fn task_path(tree: &TreeName) -> Path {
    Path::root(tree).child(&CHILD.parse().unwrap_or_else(|_| unreachable!("a legal name")))
}

/// The tree that runs a process once. With a `folder`, the key `files` may name local files.
///
/// # Errors
/// The mistakes in the keys.
pub fn read_task(
    tree: &TreeName,
    mut keys: Map<String, Value>,
    abandon_after: Duration,
    folder: Option<&std::path::Path>,
) -> Result<SpecBundle, String> {
    if let Some(key) = REFUSED.iter().find(|key| keys.contains_key(**key)) {
        return Err(format!("a task cannot have the key {key}: remove it, or apply a tree instead"));
    }
    keys.extend([("id".into(), CHILD.into()), ("restart".into(), "temporary".into())]);
    let text = json!({ "name": tree, "children": [keys] }).to_string();
    let mut bundle = parse_bundle("the task", Format::Json, &text, folder).map_err(|error| match error.mistakes() {
        [] => error.to_string(),
        // Nobody has seen the text, so its lines and columns would not help.
        mistakes => mistakes.iter().map(sentence).collect::<Vec<_>>().join("; "),
    })?;
    for child in &mut bundle.spec.root.children {
        if let Work::Process(process) = &mut child.work {
            Arc::make_mut(process).on_demand = Some(Box::new(OnDemand::Task { abandon_after }));
        }
    }
    Ok(bundle)
}

fn sentence(Mistake { what, expected, .. }: &Mistake) -> String {
    expected.as_ref().map_or_else(|| what.clone(), |expected| format!("{what}: expected {expected}"))
}
