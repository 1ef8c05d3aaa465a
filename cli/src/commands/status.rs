//! `pando status`: shows a summary of the cluster.

use clap::Args;
use pando_protocol::json::{ClusterJson, StatusJson, weakest};
use pando_protocol::safe_text::one_line;
use pando_protocol::trouble::Trouble;
use pando_protocol::view::{NodeState, TreeRow};

use crate::commands::tree::{state_name, verdict_name};
use crate::connection::{Reading, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::output::{self, Cell, OutputFormat, Style, Table};
use crate::{commands, human};

/// Shows the cluster at a glance: the leader, the nodes, the trees with their verdicts
#[derive(Debug, Args)]
pub struct StatusCommand {
    #[command(flatten)]
    reading: Reading,
}

impl StatusCommand {
    /// Shows it.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let freshness = self.reading.freshness();
        let glance = with(target, async |connection| {
            connection.connect().await?;
            let (cluster, nodes, trees) = tokio::try_join!(biased; connection.cluster(freshness), connection.nodes(freshness), connection.roots(freshness))?;
            // The node may notice only during these reads that it has no leader, so the troubles come last.
            let troubles = connection.troubles().await?;
            let view = weakest([cluster.view, nodes.view, trees.view]);
            let troubles = troubles.into_iter().chain(connection.own_trouble(&view.answered_by)).collect();
            let cluster = ClusterJson::from(cluster.value).with_troubles(troubles);
            Ok(StatusJson { cluster, nodes: nodes.value, trees: trees.value, view })
        })
        .await?;
        match self.reading.output {
            OutputFormat::Table => output::emit(&render(&glance, output::wants_colour()))?,
            OutputFormat::Json => output::emit_json(&glance)?,
        }
        self.reading.judge(&glance.view)
    }
}

fn render(glance: &StatusJson, colour: bool) -> String {
    let StatusJson { cluster, nodes, trees, view } = glance;
    let up = nodes
        .iter()
        .filter(|node| !matches!(node.state, NodeState::Down | NodeState::Leaving | NodeState::Unreachable))
        .count();
    let leader = match &cluster.leader {
        Some(leader) => format!("leader {leader}"),
        None => Style::Red.paint("no leader", colour),
    };
    // Who is up may be long past then.
    let age = match view.confirmed {
        true => String::new(),
        false => format!("; view of {}, {} old", view.answered_by, human::millis(view.age_ms)),
    };
    // Without a leader, nobody records that a node or a child has died.
    let is_known = view.confirmed || view.leader.is_some();
    let all_nodes = human::count(nodes.len() as u64, "node");
    let nodes_up = if is_known { format!("{up} of {all_nodes} up") } else { all_nodes };
    let all_trees = human::count(trees.len() as u64, "tree");
    let head = format!("cluster {}: {leader}, {nodes_up}, {all_trees}{age}\n", cluster.cluster);
    let warning = |Trouble { message, advice, .. }: &Trouble| {
        format!("{} {}\n  {}\n", Style::Red.paint("warning:", colour), one_line(message), one_line(advice))
    };
    let warnings: String = cluster.troubles.iter().map(warning).collect();
    let render_nodes = if is_known { commands::node::render } else { commands::node::render_without_states };
    format!("{head}{warnings}\n{}\n{}", trees_table(trees, is_known, colour), render_nodes(nodes, colour))
}

fn trees_table(trees: &[TreeRow], is_known: bool, colour: bool) -> String {
    if trees.is_empty() {
        return "no trees yet: `pando apply FILE` starts one\n".into();
    }
    let mut table = Table::new(["TREE", "VERDICT", "STATE", "READY", "RESTARTS", "WAITING"]);
    for row in trees {
        let verdict = match is_known {
            true => Cell::styled(verdict_name(row.verdict), Style::of(row.verdict)),
            false => Cell::styled("unknown", Style::Yellow),
        };
        table.row([
            row.path.as_str().into(),
            verdict,
            state_name(row.state).into(),
            format!("{} of {}", row.alive, row.configured).into(),
            if row.restart_rate == 0 { "".into() } else { format!("{} in the last minute", row.restart_rate).into() },
            row.waiting.clone().unwrap_or_default().into(),
        ]);
    }
    table.render(colour)
}

#[cfg(test)]
mod tests {
    use pando_protocol::message::ViewAge;
    use pando_protocol::view::{ClusterRow, Kind, State, Verdict};

    use super::*;
    use crate::commands::tree::tests::row;

    fn view(confirmed: bool, age_ms: u64) -> ViewAge {
        ViewAge { answered_by: "n1".parse().unwrap(), leader: None, confirmed, age_ms }
    }

    #[test]
    fn a_glance_begins_with_the_leader_and_the_trees() {
        let mut failed = TreeRow { state: State::Failed, verdict: Verdict::Failed, ..row("/ladder", Kind::Supervisor) };
        (failed.alive, failed.restart_rate) = (0, 12);
        let cluster = ClusterRow {
            rules: None,
            builds: vec![],
            cluster: "grove".into(),
            leader: Some("n2".parse().unwrap()),
            term: 2,
            applied: 9,
            cluster_time_ms: 0,
            voters: Vec::new(),
        };
        let trees = vec![failed, row("/shop", Kind::Supervisor)];
        let glance = StatusJson { cluster: cluster.into(), nodes: Vec::new(), trees, view: view(true, 0) };
        let expected = "\
cluster grove: leader n2, 0 of 0 nodes up, 2 trees

TREE     VERDICT  STATE    READY   RESTARTS
/ladder  failed   failed   0 of 1  12 in the last minute
/shop    healthy  running  1 of 1

no node has joined yet
";
        assert_eq!(render(&glance, false), expected);
        let mut stale = StatusJson { view: view(false, 12_000), ..glance };
        assert!(render(&stale, false).contains("/shop    unknown  running"));
        stale.view.leader = stale.cluster.leader.clone();
        let text = render(&stale, false);
        assert!(
            text.starts_with("cluster grove: leader n2, 0 of 0 nodes up, 2 trees; view of n1, 12 s old\n"),
            "{text}"
        );
    }

    #[test]
    fn one_unconfirmed_answer_makes_the_whole_glance_unconfirmed() {
        assert_eq!(weakest([view(true, 9), view(false, 3), view(false, 5)]), view(false, 5));
        assert_eq!(weakest([view(true, 1), view(true, 7), view(true, 3)]), view(true, 7));
    }
}
