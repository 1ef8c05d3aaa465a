//! `pando status`: shows a summary of the cluster.

use clap::Args;
use pando_protocol::health::{HealthReport, HealthScope};
use pando_protocol::ids::Path;
use pando_protocol::json::{ClusterJson, StatusJson, weakest};
use pando_protocol::message::{Freshness, ViewAge};
use pando_protocol::problem::{Problem, Severity};
use pando_protocol::safe_text::one_line;
use pando_protocol::view::{NodeState, State, TreeRow, Verdict};

use crate::commands::tree::{and_asleep, shown_state, style_of};
use crate::connection::{Connection, Read, Reading, with};
use crate::context::Target;
use crate::exit::{Code, Failure};
use crate::output::{self, Cell, OutputFormat, Style, Table};
use crate::{commands, human, values};

/// Further problems are only counted, so that the status stays short.
const PROBLEMS_SHOWN: usize = 20;

/// Shows the cluster at a glance: the leader, the problems, the trees and the nodes
#[derive(Debug, Args)]
pub struct StatusCommand {
    /// Only this tree, supervisor or child, and the problems at and below it
    #[arg(value_parser = values::path)]
    path: Option<Path>,
    #[command(flatten)]
    reading: Reading,
    /// Exit with 1 if there is a problem, and with 3 if the cluster does not answer
    #[arg(long, conflicts_with = "stale")]
    check: bool,
}

impl StatusCommand {
    /// Shows it.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let read = with(target, async |connection| {
            let (glance, listed) = read(connection, self.path.as_ref(), self.reading.freshness()).await?;
            let scope = self.path.clone().map_or(HealthScope::Roots, HealthScope::Member);
            let health = connection.health(scope, &glance.view).await;
            Ok((glance, listed, health))
        })
        .await;
        let (glance, listed, health) =
            read.map_err(|failure| if self.check { without_answer(failure) } else { failure })?;
        let printed = match self.reading.output {
            OutputFormat::Table => output::emit(&render(&glance, self.path.as_ref(), &health, output::wants_colour())),
            OutputFormat::Json => output::emit_json(&health.status_json(&glance)),
        };
        if !self.check {
            printed?;
            _ = listed.err().map(Failure::report);
            return self.reading.judge(&glance.view);
        }
        // A closed pipe counts as success, so the verdict comes first.
        self.reading.judge(&glance.view)?;
        self.reading.judge(&listed.map_err(without_answer)?)?;
        if glance.cluster.problems.is_some_and(|problems| problems.is_empty()) {
            printed
        } else {
            Err(Failure::already_reported(Code::Failed))
        }
    }
}

/// Reads the status, and says how fresh its problems are or why they are missing.
async fn read(
    connection: &Connection,
    path: Option<&Path>,
    freshness: Freshness,
) -> Result<(StatusJson, Result<ViewAge, Failure>), Failure> {
    connection.connect().await?;
    let (cluster, nodes, trees) = tokio::try_join!(biased; connection.cluster(freshness), connection.nodes(freshness), top_rows(connection, path, freshness))?;
    let view = weakest([cluster.view, nodes.view, trees.view]);
    // The node may notice only during those reads that it has no leader, so the problems come last.
    let freshness = if view.confirmed { freshness } else { Freshness::Stale };
    let (troubles, lease, problems) = tokio::join!(
        connection.troubles(),
        connection.lease(),
        connection.problems_at(path.and(trees.value.first()).map(source_of_problems), freshness)
    );
    let own = connection.own_trouble(&view.answered_by);
    let mut cluster =
        ClusterJson::from(cluster.value).with_troubles(troubles?.into_iter().chain(own.clone()).collect());
    cluster.lease_ms = Some(lease?.as_millis() as u64);
    let mut status = StatusJson {
        cluster,
        nodes: nodes.value,
        trees: trees.value,
        view,
    };
    let mut problems = match problems {
        Ok(read) => read,
        Err(failure) => return Ok((status, Err(failure.context("the problems cannot be listed")))),
    };
    if let Some(path) = path {
        let is_related = |subject: Path| subject.is_within(path) || path.is_within(&subject);
        problems.value.retain(|problem| problem.path().is_none_or(is_related));
    } else if let Some(own) = own {
        let problem = Problem::new(&own.kind, "client", Severity::Warning, own.message);
        problems
            .value
            .push(problem.advising(own.advice).began(Some(human::now())));
    }
    status.add_problems(problems.value, &problems.view);
    Ok((status, Ok(problems.view)))
}

/// The row of the member at `path`, or those of all roots.
async fn top_rows(
    connection: &Connection,
    path: Option<&Path>,
    freshness: Freshness,
) -> Result<Read<Vec<TreeRow>>, Failure> {
    let Some(path) = path else {
        return connection.roots(freshness).await;
    };
    let Read { value, view } = connection.explain(path.clone(), freshness).await?;
    Ok(Read {
        value: vec![value.row],
        view,
    })
}

/// If a member should run but is down, or is a sick worker, its problem may be listed at a supervisor above it.
fn source_of_problems(row: &TreeRow) -> Path {
    let is_down = matches!(row.state, State::Stopped | State::Failed) && row.configured > 0;
    if is_down || row.verdict == Verdict::Looping {
        return Path::root(&row.path.tree());
    }
    row.path.clone()
}

/// With `--check`, the exit code 1 means only that the cluster has named a problem.
fn without_answer(failure: Failure) -> Failure {
    if failure.code == Some(Code::Failed) {
        Failure {
            code: Some(Code::Unreached),
            ..failure
        }
    } else {
        failure
    }
}

/// The problems, or the troubles if that list could not be read.
fn warnings(cluster: &ClusterJson, colour: bool) -> String {
    let warning = |severity: Severity, what: &str, advice: &str| {
        format!(
            "{} {}\n  {}\n",
            style_of_severity(severity).paint(&format!("{}:", severity.as_str()), colour),
            one_line(what),
            one_line(advice)
        )
    };
    let Some(problems) = &cluster.problems else {
        return cluster
            .troubles
            .iter()
            .map(|trouble| warning(Severity::Warning, &trouble.message, &trouble.advice))
            .collect();
    };
    let mut text = String::new();
    for problem in problems.iter().take(PROBLEMS_SHOWN) {
        let age = human::millis(human::now().saturating_sub(problem.since));
        text += &warning(
            problem.severity,
            &format!("{} (for {age})", problem.summary()),
            &problem.action,
        );
    }
    if problems.len() > PROBLEMS_SHOWN {
        text += &format!(
            "and {} more, which `--output json` lists\n",
            problems.len() - PROBLEMS_SHOWN
        );
    }
    text
}

/// The style of the word before a problem.
pub fn style_of_severity(severity: Severity) -> Style {
    match severity {
        Severity::Critical => Style::Red,
        Severity::Warning => Style::Yellow,
    }
}

fn render(glance: &StatusJson, path: Option<&Path>, health: &HealthReport, colour: bool) -> String {
    let StatusJson {
        cluster,
        nodes,
        trees,
        view,
    } = glance;
    let up = nodes
        .iter()
        .filter(|node| {
            !matches!(
                node.state,
                NodeState::Down | NodeState::Leaving | NodeState::Unreachable
            )
        })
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
    let is_known = view.has_leader();
    let all_nodes = human::count(nodes.len() as u64, "node");
    let nodes_up = if is_known {
        format!("{up} of {all_nodes} up")
    } else {
        all_nodes
    };
    let all_trees = match path {
        Some(path) => format!("showing only {path}"),
        None => human::count(trees.len() as u64, "tree"),
    };
    let lease = cluster
        .lease_ms
        .map(|ms| format!(", lease {}", human::millis(ms)))
        .unwrap_or_default();
    let head = format!(
        "cluster {}: {leader}, {nodes_up}, {all_trees}{lease}{age}\n",
        cluster.cluster
    );
    let warnings = warnings(cluster, colour);
    let render_nodes = if is_known {
        commands::node::render
    } else {
        commands::node::render_without_states
    };
    format!(
        "{head}{warnings}\n{}\n{}",
        trees_table(trees, health, colour),
        render_nodes(nodes, colour)
    )
}

fn trees_table(trees: &[TreeRow], report: &HealthReport, colour: bool) -> String {
    if trees.is_empty() {
        return "no trees yet: `pando apply FILE` starts one\n".into();
    }
    let mut table = Table::new(["TREE", "HEALTH", "STATE", "READY", "RESTARTS", "WAITING"]);
    for row in trees {
        let health = report.of(row);
        table.row([
            row.path.as_str().into(),
            Cell::styled(health.word(), style_of(health)),
            shown_state(row, health).into(),
            format!("{} of {}{}", row.alive, row.configured, and_asleep(row)).into(),
            if row.restart_rate == 0 {
                "".into()
            } else {
                format!("{} in the last minute", row.restart_rate).into()
            },
            row.waiting.clone().unwrap_or_default().into(),
        ]);
    }
    table.render(colour)
}

#[cfg(test)]
mod tests {
    use pando_protocol::view::{ClusterRow, Kind};

    use super::*;
    use crate::commands::tree::tests::{calm, row};

    fn view(confirmed: bool, age_ms: u64) -> ViewAge {
        ViewAge {
            answered_by: "n1".parse().unwrap(),
            leader: None,
            confirmed,
            age_ms,
        }
    }

    #[test]
    fn the_status_begins_with_the_leader_and_the_trees() {
        let mut failed = TreeRow {
            state: State::Failed,
            verdict: Verdict::Failed,
            ..row("/ladder", Kind::Supervisor)
        };
        failed.alive = 0;
        failed.restart_rate = 12;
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
        let glance = StatusJson {
            cluster: cluster.into(),
            nodes: Vec::new(),
            trees,
            view: view(true, 0),
        };
        let expected = "\
cluster grove: leader n2, 0 of 0 nodes up, 2 trees

TREE     HEALTH   STATE    READY   RESTARTS
/ladder  failed   failed   0 of 1  12 in the last minute
/shop    healthy  running  1 of 1

no node has joined yet
";
        assert_eq!(render(&glance, None, &calm(), false), expected);
        let mut stale = StatusJson {
            view: view(false, 12_000),
            ..glance
        };
        assert!(render(&stale, None, &HealthReport::default(), false).contains("/shop    unknown  running"));
        stale.view.leader = stale.cluster.leader.clone();
        let text = render(&stale, None, &calm(), false);
        assert!(
            text.starts_with("cluster grove: leader n2, 0 of 0 nodes up, 2 trees; view of n1, 12 s old\n"),
            "{text}"
        );
        let no_leader = vec![Problem::no_leader("an election is under way")];
        stale.add_problems(no_leader, &view(false, 0));
        let text = render(&stale, None, &calm(), false);
        assert!(
            text.starts_with("cluster grove: no leader") && text.contains("\ncritical: No leader"),
            "{text}"
        );
    }

    #[test]
    fn one_unconfirmed_answer_makes_the_whole_status_unconfirmed() {
        assert_eq!(weakest([view(true, 9), view(false, 3), view(false, 5)]), view(false, 5));
        assert_eq!(weakest([view(true, 1), view(true, 7), view(true, 3)]), view(true, 7));
    }
}
