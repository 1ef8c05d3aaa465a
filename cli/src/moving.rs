//! Carries out moves: one pool or single child after the other, each until it serves again.

use pando_protocol::deploy::{Move, PlannedChange};
use pando_protocol::ids::Path;
use pando_protocol::message::Change;
use tokio::time::Instant;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::waiting::WaitLimit;
use crate::{output, waiting};

/// One line for each move.
pub fn render(moves: &[Move]) -> String {
    let width = moves.iter().map(|one| one.path.as_str().len()).max().unwrap_or_default();
    moves
        .iter()
        .map(|Move { path, from, to }| format!("> {:width$}  moves from {from} to {to}\n", path.as_str()))
        .collect()
}

/// Makes the moves, and returns how many were asked for. The cluster itself lets the workers of a pool take turns.
///
/// # Errors
/// The cluster cannot be reached or refuses, or a child does not get ready within `limit`.
pub async fn make(connection: &Connection, moves: &[Move], limit: WaitLimit) -> Result<usize, Failure> {
    let mut count = 0;
    for together in moves.chunk_by(|one, other| unit(&one.path) == unit(&other.path)) {
        let changed = connection.change(Change::Planned(PlannedChange::Move(together.to_vec()))).await?;
        let is_planned = |one: &&Move| changed.differences.iter().any(|planned| planned.path == one.path);
        let planned: Vec<Move> = together.iter().filter(is_planned).cloned().collect();
        if let Some(first) = planned.first() {
            output::emit(&render(&planned))?;
            waiting::until_whole(connection, &unit(&first.path), Instant::now(), limit).await?;
        }
        count += planned.len();
    }
    Ok(count)
}

/// The pool of a worker, or else the child itself.
fn unit(path: &Path) -> Path {
    path.index().and(path.parent()).unwrap_or_else(|| path.clone())
}
