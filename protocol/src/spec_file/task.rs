//! Builds the spec for a task, which is a process that runs once. The task gets a tree with this one child.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::{Format, Mistake, ReadOptions, SpecBundle, SpecSources, Surroundings, parse_sources};
use crate::types::ids::{Path, TreeName};
use crate::types::spec::Work;
use crate::types::spec::on_demand::OnDemand;

const CHILD: &str = "task";
/// The spec keys that a task must not have. With them, it would not be a single run of a single process.
pub(super) const REFUSED: [&str; 15] = [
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
    "recover",
];

/// The process in the tree of a task.
pub fn task_path(tree: &TreeName) -> Path {
    Path::root(tree).child(&CHILD.parse().unwrap_or_else(|_| unreachable!("a legal name")))
}

/// Builds the spec of a tree that runs one process once. `keys` are the spec keys of that process. If `folder` is
/// given, the key `files` may name local files relative to it.
pub fn read_task(
    tree: &TreeName,
    keys: Map<String, Value>,
    abandon_after: Duration,
    folder: Option<&std::path::Path>,
) -> Result<SpecBundle, String> {
    read(tree, keys, abandon_after, Surroundings { folder, options: None }).map(|sources| sources.bundle)
}

/// Builds the spec of a tree that runs one process once. `keys` are the spec keys of that process. Unlike in
/// [`read_task`], the key `files` may also name large local files and folders, relative to `folder`.
pub fn read_task_sources(
    tree: &TreeName,
    keys: Map<String, Value>,
    abandon_after: Duration,
    folder: &std::path::Path,
) -> Result<SpecSources, String> {
    read(
        tree,
        keys,
        abandon_after,
        Surroundings {
            folder: Some(folder),
            options: Some(&ReadOptions::default()),
        },
    )
}

fn read(
    tree: &TreeName,
    mut keys: Map<String, Value>,
    abandon_after: Duration,
    around: Surroundings<'_>,
) -> Result<SpecSources, String> {
    if let Some(key) = REFUSED.iter().find(|key| keys.contains_key(**key)) {
        return Err(format!(
            "a task cannot have the key {key}: remove it, or apply a tree instead"
        ));
    }
    keys.extend([("id".into(), CHILD.into()), ("restart".into(), "temporary".into())]);
    let text = json!({ "name": tree, "children": [keys] }).to_string();
    let mut sources =
        parse_sources("the task", Format::Json, &text, around).map_err(|error| match error.mistakes() {
            [] => error.to_string(),
            // Report the mistakes without lines and columns, which refer to generated JSON that the user never saw.
            mistakes => mistakes.iter().map(sentence).collect::<Vec<_>>().join("; "),
        })?;
    for child in &mut sources.bundle.spec.root.children {
        if let Work::Process(process) = &mut child.work {
            Arc::make_mut(process).on_demand = Some(Box::new(OnDemand::Task { abandon_after }));
        }
    }
    Ok(sources)
}

fn sentence(Mistake { what, expected, .. }: &Mistake) -> String {
    expected
        .as_ref()
        .map_or_else(|| what.clone(), |expected| format!("{what}: expected {expected}"))
}
