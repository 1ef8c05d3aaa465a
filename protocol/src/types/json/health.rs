//! Adds the field `health` to each row of a tree in JSON. The released structs have no room for it.

use serde::Serialize;

use super::{ClusterJson, StatusJson};
use crate::types::cause::{Cause, CauseChain};
use crate::types::health::HealthReport;
use crate::types::ids::NodeName;
use crate::types::message::ViewAge;
use crate::types::view::{Explanation, NodeRow, StartFailure, TreeRow};

/// A member with its health.
#[derive(Debug, Serialize)]
pub struct TreeRowJson<'a> {
    /// The member.
    #[serde(flatten)]
    pub row: &'a TreeRow,
    health: &'a str,
}

#[derive(Serialize)]
struct StatusWithHealth<'a> {
    #[serde(flatten)]
    cluster: &'a ClusterJson,
    nodes: &'a [NodeRow],
    trees: Vec<TreeRowJson<'a>>,
    view: &'a ViewAge,
}

#[derive(Serialize)]
struct ExplanationWithHealth<'a> {
    row: TreeRowJson<'a>,
    now: &'a str,
    next: &'a str,
    gives_up: &'a str,
    update: Option<&'a str>,
    last: Option<&'a CauseChain>,
    window: &'a [Cause],
    node_losses: &'a [(NodeName, u64)],
    start_failures: &'a [(NodeName, String)],
    avoided_nodes: &'a [StartFailure],
}

impl HealthReport {
    /// The JSON of these rows.
    pub fn rows_json<'a>(&'a self, rows: &'a [TreeRow]) -> Vec<TreeRowJson<'a>> {
        rows.iter().map(|row| self.row_json(row)).collect()
    }

    /// The JSON of a status.
    pub fn status_json<'a>(&'a self, status: &'a StatusJson) -> impl Serialize + 'a {
        StatusWithHealth {
            cluster: &status.cluster,
            nodes: &status.nodes,
            trees: self.rows_json(&status.trees),
            view: &status.view,
        }
    }

    /// The JSON of an explanation.
    pub fn explanation_json<'a>(&'a self, explanation: &'a Explanation) -> impl Serialize + 'a {
        ExplanationWithHealth {
            row: self.row_json(&explanation.row),
            now: &explanation.now,
            next: &explanation.next,
            gives_up: &explanation.gives_up,
            update: explanation.update.as_deref(),
            last: explanation.last.as_ref(),
            window: &explanation.window,
            node_losses: &explanation.node_losses,
            start_failures: &explanation.start_failures,
            avoided_nodes: &explanation.avoided_nodes,
        }
    }

    fn row_json<'a>(&'a self, row: &'a TreeRow) -> TreeRowJson<'a> {
        TreeRowJson {
            row,
            health: self.of(row).name,
        }
    }
}
