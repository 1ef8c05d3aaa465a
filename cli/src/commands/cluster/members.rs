//! `pando cluster members`: shows the members of the Raft group, and changes them one at a time.

use clap::{Args, Subcommand};
use pando_protocol::ids::NodeName;
use pando_protocol::input;
use pando_protocol::json::MemberJson;
use pando_protocol::message::{Freshness, MemberChange, MembersChanged};
use pando_protocol::view::{MemberRole, MemberRow, NodeState};

use crate::connection::{Connection, Reading, with};
use crate::context::Target;
use crate::exit::Failure;
use crate::output::{self, Cell, OutputFormat, Style, Table};
use crate::waiting::{self, WaitFlags, WaitProgress, described};

/// The leader promotes a learner that is at most this many entries behind. In a busy cluster, the lag is seldom zero.
const CAUGHT_UP: u64 = 1_000;

/// Voters, which hold the log and count for majorities, and learners, which only hold it
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct MembersCommand {
    #[command(subcommand)]
    change: Option<MembersSubcommand>,
    #[command(flatten)]
    reading: Reading,
}

#[derive(Debug, Subcommand)]
enum MembersSubcommand {
    /// Adds a node as a learner; the node must have been started with --join
    #[command(mut_arg("wait", described("Wait until the learner has caught up")))]
    #[command(mut_arg("timeout", described("How long --wait waits [default: 60s]")))]
    Add {
        /// The node, as in its certificate
        name: NodeName,
        /// The address at which other nodes reach it (its --advertise)
        #[arg(value_name = "HOST:PORT", value_parser = input::address)]
        address: String,
        #[command(flatten)]
        waiting: WaitFlags,
    },
    /// Promotes a learner to voter; the learner must have caught up
    Promote {
        /// The learner
        name: NodeName,
    },
    /// Removes a voter or learner; its node keeps running children
    Remove {
        /// The voter or learner
        name: NodeName,
    },
}

impl MembersCommand {
    /// Shows or changes the members.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let Self { change, reading } = self;
        let change = match change {
            None => return show(target, reading).await,
            Some(MembersSubcommand::Add { name, address, waiting }) => {
                return add(target, MemberChange::Add { name, address }, waiting).await;
            }
            Some(MembersSubcommand::Promote { name }) => MemberChange::Promote(name),
            Some(MembersSubcommand::Remove { name }) => MemberChange::Remove(name),
        };
        with(target, async |connection| {
            let changed = connection.change_members(change.clone()).await?;
            let goes_on = matches!(change, MemberChange::Remove(_)) && is_up(connection, change.name()).await;
            output::emit(&outcome(&change, &changed, goes_on))
        })
        .await
    }
}

async fn add(target: &Target, change: MemberChange, flags: WaitFlags) -> Result<(), Failure> {
    let name = change.name();
    with(target, async |connection| {
        let wait = flags.begin(connection);
        let changed = connection.change_members(change.clone()).await?;
        output::emit(&outcome(&change, &changed, false))?;
        if !wait.is_wanted {
            return Ok(());
        }
        let poll = async || {
            let rows = connection.members(Freshness::Linearizable).await?.confirmed()?;
            let has_caught_up =
                |row: &MemberRow| row.lag.is_some_and(|lag| lag <= CAUGHT_UP) && row.answers == Some(true);
            if rows.iter().any(|row| row.name == *name && has_caught_up(row)) {
                return Ok(WaitProgress::There(()));
            }
            Ok(WaitProgress::NotYet(
                "it is behind or silent: see `pando cluster members`".into(),
            ))
        };
        waiting::until(&format!("{name} to catch up"), wait.begun, wait.limit.time(), poll).await?;
        output::emit(&format!("{name} has caught up\n"))
    })
    .await
}

/// Whether a node is known to be up. The change has already been made, so a failed query is not an error.
async fn is_up(connection: &Connection, name: &NodeName) -> bool {
    let Ok(read) = connection.nodes(Freshness::Linearizable).await else {
        return false;
    };
    let state = read
        .value
        .into_iter()
        .find(|row| row.name == *name)
        .map(|row| row.state);
    read.view.confirmed && matches!(state, Some(NodeState::Up | NodeState::Draining | NodeState::Drained))
}

async fn show(target: &Target, reading: Reading) -> Result<(), Failure> {
    let read = with(target, async |connection| connection.members(reading.freshness()).await).await?;
    match reading.output {
        OutputFormat::Table => output::emit(&render(&read.value, output::wants_colour()))?,
        OutputFormat::Json => output::emit_json(&read.value.into_iter().map(MemberJson::from).collect::<Vec<_>>())?,
    }
    reading.judge(&read.view)
}

fn render(rows: &[MemberRow], colour: bool) -> String {
    if rows.is_empty() {
        return "no members are known: the cluster has not been initialised yet\n".into();
    }
    let mut table = Table::new(["MEMBER", "ROLE", "BEHIND", "ANSWERS", "ADDRESS", "RAFT ID"]);
    for row in rows {
        table.row(cells(row));
    }
    table.render(colour)
}

fn cells(row: &MemberRow) -> [Cell; 6] {
    let MemberRow {
        name,
        raft_id,
        role,
        address,
        lag,
        answers,
    } = row;
    [
        name.as_str().into(),
        role_name(*role).into(),
        lag.map_or("unknown".into(), |lag| lag.to_string().into()),
        match answers {
            None => "unknown".into(),
            Some(true) => Cell::styled("yes", Style::Green),
            Some(false) => Cell::styled("no", Style::Red),
        },
        address.as_str().into(),
        raft_id.to_string().into(),
    ]
}

fn role_name(role: MemberRole) -> &'static str {
    match role {
        MemberRole::Voter => "voter",
        MemberRole::Learner => "learner",
    }
}

/// What was done, and what comes next. `goes_on`: the node of who was removed is up.
fn outcome(change: &MemberChange, changed: &MembersChanged, goes_on: bool) -> String {
    let MembersChanged { changed, members } = changed;
    let name = change.name();
    let voters: Vec<_> = members
        .iter()
        .filter(|member| member.role == MemberRole::Voter)
        .collect();
    let already = if *changed { "" } else { " already" };
    let is_voter = voters.iter().any(|voter| voter.name == *name);
    match change {
        MemberChange::Add { .. } if is_voter => format!("{name} is a voter already\n"),
        MemberChange::Add { .. } => format!(
            "{name} is a learner{already}; once it has caught up (`pando cluster members`), `pando cluster members promote \
             {name}` makes it a voter\n"
        ),
        MemberChange::Promote(_) => format!("{name} is a voter{already}; {}\n", fault_tolerance(&voters)),
        MemberChange::Remove(_) if !changed => format!("{name} is not a member, so there was nothing to do\n"),
        MemberChange::Remove(_) => format!(
            "{name} is no longer a member{}; {}\nremove it from --voters and from the endpoints of clients\n",
            if goes_on { " and keeps running as an agent" } else { "" },
            fault_tolerance(&voters)
        ),
    }
}

/// Says how many more voters may be lost. A voter that does not answer counts as lost already.
fn fault_tolerance(voters: &[&MemberRow]) -> String {
    let count = voters.len();
    let silent: Vec<&str> = voters
        .iter()
        .filter(|voter| voter.answers == Some(false))
        .map(|voter| voter.name.as_str())
        .collect();
    let may_die = (count - silent.len()).saturating_sub(count / 2 + 1);
    let survive = if count == 1 {
        "1 voter survives".to_owned()
    } else {
        format!("{count} voters survive")
    };
    if !silent.is_empty() {
        return format!(
            "{survive} the loss of {may_die} more; not answering now: {}",
            silent.join(", ")
        );
    }
    let more = if count.is_multiple_of(2) {
        ", the same as with one voter fewer: an odd number is better"
    } else {
        ""
    };
    format!("{survive} the loss of {may_die}{more}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, role: MemberRole) -> MemberRow {
        let address = format!("{name}:7400");
        MemberRow {
            name: name.parse().unwrap(),
            raft_id: 77,
            role,
            address,
            lag: Some(0),
            answers: Some(true),
        }
    }

    fn members() -> Vec<MemberRow> {
        let silent = MemberRow {
            lag: Some(90),
            answers: Some(false),
            ..member("n2", MemberRole::Voter)
        };
        let unknown = MemberRow {
            lag: None,
            answers: None,
            ..member("n3", MemberRole::Learner)
        };
        vec![member("n1", MemberRole::Voter), silent, unknown]
    }

    #[test]
    fn roles_lags_and_silence_are_shown() {
        let expected = "\
MEMBER  ROLE     BEHIND   ANSWERS  ADDRESS  RAFT ID
n1      voter    0        yes      n1:7400  77
n2      voter    90       no       n2:7400  77
n3      learner  unknown  unknown  n3:7400  77
";
        assert_eq!(render(&members(), false), expected);
        assert!(render(&[], false).contains("not been initialised yet"));
    }

    #[test]
    fn a_membership_change_prints_its_result_and_the_next_step() {
        let name: NodeName = "n2".parse().unwrap();
        let eprint_message = |change, changed| {
            outcome(
                &change,
                &MembersChanged {
                    changed,
                    members: members(),
                },
                true,
            )
        };
        let add = MemberChange::Add {
            name: "n3".parse().unwrap(),
            address: "n3:7400".into(),
        };
        assert!(eprint_message(add.clone(), true).contains("n3 is a learner; once it has caught up"));
        assert!(eprint_message(add, false).contains("is a learner already"));
        let promoted = eprint_message(MemberChange::Promote(name.clone()), true);
        assert_eq!(
            promoted,
            "n2 is a voter; 2 voters survive the loss of 0 more; not answering now: n2\n"
        );
        assert!(eprint_message(MemberChange::Remove(name.clone()), true).contains("keeps running as an agent"));
        assert!(eprint_message(MemberChange::Remove(name.clone()), false).contains("nothing to do"));
        let gone = outcome(
            &MemberChange::Remove(name),
            &MembersChanged {
                changed: true,
                members: members(),
            },
            false,
        );
        assert!(gone.starts_with("n2 is no longer a member; "), "{gone}");
    }

    #[test]
    fn the_fault_tolerance_leaves_out_voters_that_do_not_answer() {
        let fault_tolerance = |voters: usize, silent: usize| {
            let voter = |nth| MemberRow {
                answers: Some(nth > silent),
                ..member(&format!("n{nth}"), MemberRole::Voter)
            };
            let voters: Vec<MemberRow> = (1..=voters).map(voter).collect();
            fault_tolerance(&voters.iter().collect::<Vec<_>>())
        };
        assert_eq!(fault_tolerance(1, 0), "1 voter survives the loss of 0");
        assert_eq!(
            fault_tolerance(2, 0),
            "2 voters survive the loss of 0, the same as with one voter fewer: an odd number is better"
        );
        assert_eq!(fault_tolerance(5, 0), "5 voters survive the loss of 2");
        assert_eq!(
            fault_tolerance(3, 1),
            "3 voters survive the loss of 0 more; not answering now: n1"
        );
        assert_eq!(
            fault_tolerance(5, 1),
            "5 voters survive the loss of 1 more; not answering now: n1"
        );
        assert_eq!(
            fault_tolerance(5, 3),
            "5 voters survive the loss of 0 more; not answering now: n1, n2, n3"
        );
    }
}
