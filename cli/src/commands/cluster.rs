//! `pando cluster`: shows and changes the voters and their leader.

mod members;
mod snapshot;

use clap::{Args, Subcommand};
use pando_protocol::ids::{ClusterId, NodeName};
use pando_protocol::json::{ClusterJson, ClusterStatusJson};
use pando_protocol::view::{BuildRow, ClusterRow, VoterRow};

use crate::connection::{Read, Reading, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::human;
use crate::output::{self, Cell, OutputFormat, Style, Table};

/// Shows and changes the cluster's voters and its leader, and makes backups
#[derive(Debug, Args)]
pub struct ClusterCommand {
    #[command(subcommand)]
    subcommand: ClusterSubcommand,
}

#[derive(Debug, Subcommand)]
enum ClusterSubcommand {
    /// Shows the leader, the cluster id, the voters with their lag, the build of each node, and the age of this view
    Status {
        #[command(flatten)]
        reading: Reading,
    },
    /// Moves leadership
    Transfer {
        /// The voter that should lead; default: the one with the most recent log
        #[arg(value_name = "NODE")]
        to: Option<NodeName>,
    },
    /// Shows and changes the members of the Raft group
    Members(members::MembersCommand),
    Snapshot(snapshot::SnapshotCommand),
}

impl ClusterCommand {
    /// Does what was asked of the voters.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        match self.subcommand {
            ClusterSubcommand::Status { reading } => status(target, reading).await,
            ClusterSubcommand::Transfer { to } => {
                let leader = with(target, async |connection| connection.transfer(to).await).await?;
                output::emit(&format!("{leader} leads now\n"))
            }
            ClusterSubcommand::Members(subcommand) => subcommand.run(target).await,
            ClusterSubcommand::Snapshot(subcommand) => subcommand.run(target).await,
        }
    }
}

async fn status(target: &Target, reading: Reading) -> Result<(), Failure> {
    let (read, id) = with(target, async |connection| {
        let read = connection.cluster(reading.freshness()).await?;
        Ok((read, connection.cluster_id().await))
    })
    .await?;
    match reading.output {
        OutputFormat::Table => output::emit(&render(&read, id, output::wants_colour()))?,
        OutputFormat::Json => {
            let cluster = ClusterJson::from(read.value).with_id(id);
            output::emit_json(&ClusterStatusJson {
                cluster,
                view: read.view.clone(),
            })?;
        }
    }
    reading.judge(&read.view)
}

fn render(read: &Read<ClusterRow>, id: Option<ClusterId>, colour: bool) -> String {
    let ClusterRow {
        cluster,
        leader,
        term,
        applied,
        cluster_time_ms,
        voters,
        rules,
        builds,
    } = &read.value;
    let leader_name = leader.as_ref().map_or("none", NodeName::as_str);
    let age = if read.view.confirmed {
        "confirmed".into()
    } else {
        format!("{} old", human::millis(read.view.age_ms))
    };
    let mut table = Table::new(["VOTER", "LAG", "ADDRESS", "RAFT ID"]);
    for voter in voters {
        table.row(cells(voter, leader.as_ref()));
    }
    format!(
        "cluster {cluster}: leader {leader_name}, term {term}, entry {applied} applied, cluster time {up}\n\
         {id}view of {by}, {age}\n\n{table}{builds}",
        id = id.map(|id| format!("cluster id {id}\n")).unwrap_or_default(),
        builds = rules
            .map(|rules| render_builds(rules, builds, colour))
            .unwrap_or_default(),
        up = human::millis(*cluster_time_ms),
        by = read.view.answered_by,
        table = table.render(colour)
    )
}

fn render_builds(rules: u32, builds: &[BuildRow], colour: bool) -> String {
    let mut table = Table::new(["NODE", "BUILD", "KNOWS VERSION"]);
    for BuildRow { node, build } in builds {
        let (name, known) = build.as_ref().map_or(("unknown", "unknown".into()), |build| {
            (&build.name, build.rules.to_string())
        });
        table.row([node.as_str().into(), name.into(), known.into()]);
    }
    format!(
        "\nthe cluster uses version {rules} of the rules\n{}",
        table.render(colour)
    )
}

fn cells(voter: &VoterRow, leader: Option<&NodeName>) -> [Cell; 4] {
    let VoterRow {
        name,
        raft_id,
        address,
        lag,
    } = voter;
    let leads = leader == Some(name);
    let lag = match lag {
        _ if leads => Cell::styled("leader", Style::Green),
        None => "unknown".into(),
        Some(lag) => lag.to_string().into(),
    };
    [
        name.as_str().into(),
        lag,
        address.as_str().into(),
        raft_id.to_string().into(),
    ]
}

#[cfg(test)]
mod tests {
    use pando_protocol::message::ViewAge;

    use super::*;

    fn read(confirmed: bool) -> Read<ClusterRow> {
        let voter = |name: &str, lag| VoterRow {
            name: name.parse().unwrap(),
            raft_id: u64::MAX,
            address: "127.0.0.1:7601".into(),
            lag,
        };
        let leader = Some("n1".parse().unwrap());
        let cluster = ClusterRow {
            rules: None,
            builds: vec![],
            cluster: "grove".into(),
            leader: leader.clone(),
            term: 3,
            applied: 120,
            cluster_time_ms: 65_000,
            voters: vec![voter("n1", Some(0)), voter("n2", Some(4)), voter("n3", None)],
        };
        Read {
            value: cluster,
            view: ViewAge {
                answered_by: "n2".parse().unwrap(),
                leader,
                confirmed,
                age_ms: 4_200,
            },
        }
    }

    #[test]
    fn the_leader_and_the_lag_of_the_others_are_shown() {
        let expected = "\
cluster grove: leader n1, term 3, entry 120 applied, cluster time 1 m
cluster id 000000000000012c
view of n2, confirmed

VOTER  LAG      ADDRESS         RAFT ID
n1     leader   127.0.0.1:7601  18446744073709551615
n2     4        127.0.0.1:7601  18446744073709551615
n3     unknown  127.0.0.1:7601  18446744073709551615
";
        assert_eq!(render(&read(true), Some(ClusterId(300)), false), expected);
        assert!(render(&read(false), None, false).contains("view of n2, 4.2 s old"));
    }

    #[test]
    fn the_json_of_the_cluster_status_has_the_leader_the_voters_and_the_age_of_the_data() {
        let read = read(true);
        let json = serde_json::to_value(ClusterStatusJson {
            cluster: read.value.into(),
            view: read.view.clone(),
        })
        .unwrap();
        assert_eq!((&json["leader"], &json["voters"][1]["lag"]), (&"n1".into(), &4.into()));
        assert_eq!(
            json["voters"][0]["raft_id"], "18446744073709551615",
            "exact for every reader"
        );
        assert_eq!(
            (&json["view"]["age_ms"], &json["view"]["answered_by"]),
            (&4_200.into(), &"n2".into())
        );
    }
}
