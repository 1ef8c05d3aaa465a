//! Names the path that the user has probably meant, after the cluster has refused another.

use pando_protocol::ids::Path;
use pando_protocol::message::Freshness;
use pando_protocol::rejection::Rejection;

use crate::connection::with;
use crate::context::Target;
use crate::exit::Failure;
use crate::waiting::look_briefly;
use crate::{output, spec_input};

/// These commands take a child, and never a whole tree.
const OF_ONE_CHILD: [&str; 4] = ["job", "ask", "scale", "exec"];

/// Adds a hint to the failure of the command with this name, if its path is wrong.
pub async fn add_hint(failure: Failure, command: &str, target: &Target) -> Failure {
    let hint = match failure.rejection() {
        Some(Rejection::NoSuchPath { path, .. }) => spec_input::tree_of_this_folder()
            .filter(|tree| *tree != path.tree())
            .map(|tree| format!("a path begins with its tree, so for this folder try /{tree}{path}")),
        Some(Rejection::WrongState { path, .. } | Rejection::NoMailbox { path, .. })
            if path.depth() == 1 && OF_ONE_CHILD.contains(&command) =>
        {
            name_children(path, target).await
        }
        _ => None,
    };
    match hint {
        Some(hint) => failure.with_notes(vec![format!("hint: {hint}")]),
        None => failure,
    }
}

async fn name_children(root: &Path, target: &Target) -> Option<String> {
    let read = with(target, async |connection| {
        connection.tree(Some(root.clone()), Freshness::Stale).await
    });
    let rows = look_briefly(read).await?.value;
    let children: Vec<Path> = rows
        .into_iter()
        .map(|row| row.path)
        .filter(|path| path.depth() == 2)
        .collect();
    Some(format!(
        "{root} is a whole tree, so name a child: {}",
        output::first_paths(&children)
    ))
}
