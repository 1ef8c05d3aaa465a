//! Decides the next step of a change to the Raft membership.
//! An operator requests the change, or it replaces a voter that lost its data. These functions are pure.
//! [`super::MembershipTask`] contacts the nodes and writes the changes.

use std::collections::{BTreeMap, BTreeSet};

use pando_protocol::ids::NodeName;
use pando_protocol::message::MemberChange;
use pando_protocol::view::{MemberRole, MemberRow};

use crate::raft::types::{LogId, RaftId};
use crate::raft::wire::Introduction;

/// The voters and learners as the leader sees them. Decisions about membership changes are based on this view.
#[derive(Debug, Clone)]
pub struct MembershipView {
    /// All voters and learners.
    pub members: Vec<MemberRow>,
    /// The Raft id of the leader.
    pub leader: RaftId,
    /// The id of the log entry that set this membership, or `None` if the log has no membership yet.
    pub entry: Option<LogId>,
    /// The version of the state machine's rules that the cluster uses.
    pub rules: u32,
    /// The newest version of the state machine's rules that each Raft member supports. Members that were not asked, or
    /// did not answer, are missing.
    pub known: BTreeMap<RaftId, u32>,
}

/// The next step of a requested change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// The membership is as requested.
    Done,
    /// Contact the new node, and add it as a learner.
    Reach,
    /// Promote a learner to a voter. If the learner replaces a voter of the same name that has lost its data, the same
    /// change removes that voter.
    Vote {
        /// The Raft id of the learner.
        new: RaftId,
        /// The old Raft id of the voter that has lost its data, if there is one.
        instead_of: Option<RaftId>,
    },
    /// Transfer the leadership, because the leader itself is to be removed.
    TransferLeadership,
    /// Make a voter a learner.
    Demote(RaftId),
    /// Remove a learner.
    Drop {
        /// The Raft id of the learner.
        id: RaftId,
        /// Whether the learner is reachable but lacks the newest log entries. If so, its removal is delayed briefly. It
        /// may be a voter that was just demoted, and should first receive the entry that says it no longer votes.
        hears: bool,
    },
    /// The change is not possible now. The text says why, and what to do.
    Refuse(String),
}

/// Decides the next step of a requested change.
pub fn next_step(change: &MemberChange, now: &MembershipView) -> Step {
    let of_name = |role: MemberRole| now.members.iter().find(|m| m.name == *change.name() && m.role == role);
    let voter = of_name(MemberRole::Voter);
    let learner = of_name(MemberRole::Learner);
    match change {
        MemberChange::Add { name, address } => {
            if let Some(other) = now.members.iter().find(|m| m.address == *address && m.name != *name) {
                return Step::Refuse(format!(
                    "{address} is the address of {}: give {name} an address of its own",
                    other.name
                ));
            }
            match voter.or(learner) {
                Some(member) if member.address == *address => Step::Done,
                Some(member) => Step::Refuse(format!(
                    "it is a member already, at {}: to move it, restart it with --advertise {address}",
                    member.address
                )),
                None => Step::Reach,
            }
        }
        MemberChange::Promote(name) => match (voter, learner) {
            (None, None) => Step::Refuse(format!(
                "it is not a member: `pando cluster members add {name} HOST:PORT` makes it a learner first"
            )),
            (Some(_), None) => Step::Done,
            (old, Some(new)) => match may_promote(now, new, old.map(|old| old.raft_id)) {
                Ok(()) => Step::Vote {
                    new: new.raft_id,
                    instead_of: old.map(|old| old.raft_id),
                },
                Err(why) => Step::Refuse(why),
            },
        },
        MemberChange::Remove(_) => match (voter, learner) {
            (None, None) => Step::Done,
            (Some(voter), _) => match may_remove(now, voter) {
                Ok(()) if voter.raft_id == now.leader => Step::TransferLeadership,
                Ok(()) => Step::Demote(voter.raft_id),
                Err(why) => Step::Refuse(why),
            },
            (None, Some(learner)) => Step::Drop {
                id: learner.raft_id,
                hears: learner.answers == Some(true) && learner.lag != Some(0),
            },
        },
    }
}

/// Returns the steps that replace the Raft member `name` if it has lost its data. `actual` is what the node now reports
/// about itself, including its Raft id. `is_over` is true if the leases of its old sessions have ended.
pub fn replacement(
    name: &NodeName,
    actual: &Introduction,
    is_over: bool,
    now: &MembershipView,
) -> Vec<VoterReplacement> {
    let of_name = || now.members.iter().filter(|member| member.name == *name);
    let voter = of_name().find(|member| member.role == MemberRole::Voter);
    let learners = of_name().filter(|member| member.role == MemberRole::Learner);
    if voter.is_some_and(|voter| voter.raft_id == actual.raft_id) {
        return learners
            .map(|learner| VoterReplacement::Drop(learner.raft_id))
            .collect();
    }
    let mut todo: Vec<_> = learners
        .filter(|l| l.raft_id != actual.raft_id)
        .map(|l| VoterReplacement::Drop(l.raft_id))
        .collect();
    let known = of_name().find(|member| member.raft_id == actual.raft_id);
    let address = of_name()
        .next()
        .map(|member| member.address.clone())
        .unwrap_or_default();
    match (known, voter) {
        // The node has an unknown Raft id but already has a log. That log may come from another cluster, so do not add
        // the node.
        (None, _) if actual.initialised => return Vec::new(),
        (None, Some(_)) if !is_over => return Vec::new(),
        (None, _) if now.ensure_known(actual.rules).is_err() => {}
        (None, _) => todo.push(VoterReplacement::Learn {
            id: actual.raft_id,
            address,
        }),
        (Some(new), Some(old)) if is_over && may_promote(now, new, Some(old.raft_id)).is_ok() => {
            todo.push(VoterReplacement::Vote {
                new: new.raft_id,
                instead_of: old.raft_id,
            });
        }
        (Some(_), _) => {}
    }
    todo
}

/// A step in the automatic replacement of a member that lost its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VoterReplacement {
    /// Remove a learner whose Raft id the node no longer has, because it lost its data.
    Drop(RaftId),
    /// Add the new Raft id as a learner.
    Learn {
        /// The node's new Raft id.
        id: RaftId,
        /// The address of the node.
        address: String,
    },
    /// Promote the node's new Raft id to a voter and remove its old id, in a single change.
    Vote {
        /// The node's new Raft id.
        new: RaftId,
        /// The Raft id that the node had before it lost its data.
        instead_of: RaftId,
    },
}

/// Checks that a learner may be promoted.
fn may_promote(now: &MembershipView, new: &MemberRow, instead_of: Option<RaftId>) -> Result<(), String> {
    let mut after: BTreeSet<RaftId> = now.voters().map(|voter| voter.raft_id).collect();
    if let Some(old) = instead_of {
        after.remove(&old);
    }
    after.insert(new.raft_id);
    if after.len() > MOST_VOTERS {
        return Err(format!(
            "there are {MOST_VOTERS} voters already, which is the maximum: remove one first"
        ));
    }
    if new.answers != Some(true) {
        return Err(format!("it does not answer at {}: start it, or remove it", new.address));
    }
    if let Some(known) = now.known.get(&new.raft_id) {
        now.ensure_known(*known)?;
    }
    match new.lag {
        Some(lag) if lag <= CAUGHT_UP => {}
        lag => {
            let lag = lag.map_or("an unknown number of".to_owned(), |lag| lag.to_string());
            return Err(format!(
                "it is {lag} entries behind, and at most {CAUGHT_UP} are allowed: wait until `pando cluster members` shows less"
            ));
        }
    }
    ensure_majority(now, &after)
}

/// Checks that a voter may be removed.
fn may_remove(now: &MembershipView, voter: &MemberRow) -> Result<(), String> {
    let after: BTreeSet<RaftId> = now
        .voters()
        .map(|other| other.raft_id)
        .filter(|other| *other != voter.raft_id)
        .collect();
    if after.is_empty() {
        return Err("it is the only voter, and a cluster has at least one: promote another one first".into());
    }
    ensure_majority(now, &after)
}

/// Checks that a majority of these voters answers now.
fn ensure_majority(now: &MembershipView, voters: &BTreeSet<RaftId>) -> Result<(), String> {
    let member = |id: &RaftId| now.members.iter().find(|member| member.raft_id == *id);
    let silent: Vec<_> = voters
        .iter()
        .filter_map(member)
        .filter(|member| member.answers != Some(true))
        .collect();
    let there = voters.len() - silent.len();
    let needed = voters.len() / 2 + 1;
    if there >= needed {
        return Ok(());
    }
    let silent: Vec<_> = silent.iter().map(|member| member.name.to_string()).collect();
    let silent = silent.join(", ");
    Err(format!(
        "after this change there would be {} voters, of which {there} answer, but {needed} are needed: start \
         {silent}, or remove {silent} first",
        voters.len()
    ))
}

impl MembershipView {
    fn voters(&self) -> impl Iterator<Item = &MemberRow> {
        self.members.iter().filter(|member| member.role == MemberRole::Voter)
    }

    /// Checks that a node which knows the state machine's rules up to version `known` can apply this cluster's log. If
    /// the cluster uses a newer version, that node would stop with an error.
    pub fn ensure_known(&self, known: u32) -> Result<(), String> {
        if known >= self.rules {
            return Ok(());
        }
        Err(format!(
            "its program knows the rules up to version {known}, but the cluster uses version {}: start it with the \
             program that the voters run",
            self.rules
        ))
    }
}

/// A learner counts as caught up if it is at most this many entries behind. A busy leader writes that many in about
/// 100 ms.
const CAUGHT_UP: u64 = 1_000;
/// The largest number of voters. More would slow down every write for little gain in safety.
const MOST_VOTERS: usize = 7;

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: u32 = 2;

    fn named(name: &str) -> NodeName {
        name.parse().unwrap()
    }

    /// A member at the address `NAME:1` that answers and has no lag.
    fn member(name: &str, raft_id: RaftId, role: MemberRole) -> MemberRow {
        let address = format!("{name}:1");
        MemberRow {
            name: named(name),
            raft_id,
            role,
            address,
            lag: Some(0),
            answers: Some(true),
        }
    }

    fn silent(name: &str, raft_id: RaftId, role: MemberRole) -> MemberRow {
        MemberRow {
            answers: Some(false),
            lag: Some(900_000),
            ..member(name, raft_id, role)
        }
    }

    /// A view in which the first member leads.
    fn membership_view(members: Vec<MemberRow>) -> MembershipView {
        let known = members.iter().map(|member| (member.raft_id, RULES)).collect();
        MembershipView {
            leader: members[0].raft_id,
            members,
            entry: None,
            rules: RULES,
            known,
        }
    }

    fn three() -> Vec<MemberRow> {
        vec![
            member("n1", 1, MemberRole::Voter),
            member("n2", 2, MemberRole::Voter),
            member("n3", 3, MemberRole::Voter),
        ]
    }

    fn add(name: &str, address: &str) -> MemberChange {
        MemberChange::Add {
            name: named(name),
            address: address.into(),
        }
    }

    fn promote(name: &str) -> MemberChange {
        MemberChange::Promote(named(name))
    }

    fn remove(name: &str) -> MemberChange {
        MemberChange::Remove(named(name))
    }

    fn refused(change: &MemberChange, members: Vec<MemberRow>, because: &str) {
        match next_step(change, &membership_view(members)) {
            Step::Refuse(why) => assert!(why.contains(because), "{why}"),
            other => panic!("{other:?} instead of: {because}"),
        }
    }

    #[test]
    fn a_change_that_is_already_in_effect_is_done() {
        let now = membership_view(three());
        assert_eq!(next_step(&add("n3", "n3:1"), &now), Step::Done);
        assert_eq!(next_step(&promote("n3"), &now), Step::Done);
        assert_eq!(next_step(&remove("n9"), &now), Step::Done);
    }

    #[test]
    fn a_new_member_is_reached_first_and_two_never_share_a_name_or_an_address() {
        assert_eq!(next_step(&add("n4", "n4:1"), &membership_view(three())), Step::Reach);
        refused(&add("n4", "n3:1"), three(), "is the address of n3");
        refused(&add("n3", "n4:1"), three(), "is a member already, at n3:1");
    }

    #[test]
    fn a_learner_is_promoted_only_if_it_answers_has_caught_up_and_a_majority_remains() {
        let with = |learner: MemberRow| [three(), vec![learner]].concat();
        let learner = || member("n4", 4, MemberRole::Learner);
        assert_eq!(
            next_step(&promote("n4"), &membership_view(with(learner()))),
            Step::Vote {
                new: 4,
                instead_of: None
            }
        );
        refused(&promote("n4"), three(), "`pando cluster members add n4 HOST:PORT`");
        refused(
            &promote("n4"),
            with(silent("n4", 4, MemberRole::Learner)),
            "does not answer at n4:1",
        );
        refused(
            &promote("n4"),
            with(MemberRow {
                lag: Some(CAUGHT_UP + 1),
                ..learner()
            }),
            "1001 entries behind",
        );
        refused(
            &promote("n4"),
            with(MemberRow { lag: None, ..learner() }),
            "an unknown number of entries",
        );
        let mut seven: Vec<_> = (1..=7)
            .map(|id| member(&format!("n{id}"), id, MemberRole::Voter))
            .collect();
        seven.push(member("n8", 8, MemberRole::Learner));
        refused(&promote("n8"), seven, "7 voters already");
        // The voters are n1 to n3, and n2 and n3 are down. Promoting the learner n4 must be refused: only n1 and n4
        // would answer, which is no majority of four voters.
        let mut cut = with(learner());
        cut[1] = silent("n2", 2, MemberRole::Voter);
        cut[2] = silent("n3", 3, MemberRole::Voter);
        refused(
            &promote("n4"),
            cut,
            "there would be 4 voters, of which 2 answer, but 3 are needed: start n2, n3",
        );
    }

    #[test]
    fn a_voter_is_removed_only_if_a_majority_of_the_others_answers() {
        assert_eq!(next_step(&remove("n3"), &membership_view(three())), Step::Demote(3));
        assert_eq!(
            next_step(&remove("n1"), &membership_view(three())),
            Step::TransferLeadership,
            "the leader"
        );
        let mut with_dead = three();
        with_dead[1] = silent("n2", 2, MemberRole::Voter);
        refused(
            &remove("n3"),
            with_dead.clone(),
            "there would be 2 voters, of which 1 answer, but 2 are needed: start n2",
        );
        assert_eq!(
            next_step(&remove("n2"), &membership_view(with_dead)),
            Step::Demote(2),
            "the dead one itself may go"
        );
        refused(
            &remove("n1"),
            vec![member("n1", 1, MemberRole::Voter)],
            "the only voter",
        );
        let learners = |learner| membership_view([three(), vec![learner]].concat());
        let fresh = member("n4", 4, MemberRole::Learner);
        assert_eq!(
            next_step(&remove("n4"), &learners(fresh.clone())),
            Step::Drop { id: 4, hears: false }
        );
        let behind = MemberRow { lag: Some(2), ..fresh };
        assert_eq!(
            next_step(&remove("n4"), &learners(behind)),
            Step::Drop { id: 4, hears: true }
        );
    }

    #[test]
    fn a_voter_that_lost_its_data_rejoins_as_a_learner_after_its_session_ends_and_is_then_promoted() {
        let actual = |raft_id, initialised| Introduction {
            name: named("n3"),
            raft_id,
            initialised,
            rules: RULES,
        };
        let n3 = named("n3");
        let mut now = membership_view(three());
        assert_eq!(replacement(&n3, &actual(3, true), true, &now), [], "it is who it was");
        now.members[2] = silent("n3", 3, MemberRole::Voter);
        let empty = actual(30, false);
        assert_eq!(
            replacement(&n3, &empty, false, &now),
            [],
            "something may still run under its session"
        );
        assert_eq!(replacement(&n3, &actual(30, true), true, &now), [], "foreign data");
        let learn = VoterReplacement::Learn {
            id: 30,
            address: "n3:1".into(),
        };
        assert_eq!(replacement(&n3, &empty, true, &now), [learn]);
        // The voter n3 has lost its data, and was added again as a learner with the new Raft id 30. It has received
        // entries since, so it no longer reports an empty log. It must still be promoted once it has caught up.
        now.members.push(MemberRow {
            lag: Some(CAUGHT_UP + 1),
            ..member("n3", 30, MemberRole::Learner)
        });
        assert_eq!(
            replacement(&n3, &actual(30, true), true, &now),
            [],
            "it has not caught up"
        );
        now.members[3].lag = Some(3);
        let vote = VoterReplacement::Vote { new: 30, instead_of: 3 };
        assert_eq!(replacement(&n3, &actual(30, true), true, &now), [vote]);
        // n3 loses its data a second time before it is promoted. Its learner with Raft id 30 must be removed, and one
        // with the newest id 31 added.
        assert_eq!(
            replacement(&n3, &actual(31, false), true, &now),
            [
                VoterReplacement::Drop(30),
                VoterReplacement::Learn {
                    id: 31,
                    address: "n3:1".into()
                }
            ]
        );
        // n3 is now a member twice: as a voter with its new Raft id 30, and as a learner with the id 3 that it had
        // before it lost its data. The learner must be removed.
        now.members[2].role = MemberRole::Learner;
        now.members[3].role = MemberRole::Voter;
        assert_eq!(
            replacement(&n3, &actual(30, true), true, &now),
            [VoterReplacement::Drop(3)]
        );
    }

    #[test]
    fn a_node_with_older_rules_than_the_cluster_is_neither_promoted_nor_added() {
        let mut now = membership_view([three(), vec![member("n4", 4, MemberRole::Learner)]].concat());
        for (known, may) in [(RULES - 1, false), (RULES, true), (RULES + 1, true)] {
            now.known.insert(4, known);
            match next_step(&promote("n4"), &now) {
                Step::Vote { .. } => assert!(may, "{known}"),
                Step::Refuse(why) => {
                    let expected = "knows the rules up to version 1, but the cluster uses version 2: start it with";
                    assert!(!may && why.contains(expected), "{why}");
                }
                other => panic!("{other:?}"),
            }
        }
        // A voter that lost its data is not replaced while it runs a release that does not know the cluster's version
        // of the rules.
        let n3 = named("n3");
        let actual = |rules| Introduction {
            name: n3.clone(),
            raft_id: 30,
            initialised: false,
            rules,
        };
        now.members[2] = silent("n3", 3, MemberRole::Voter);
        assert_eq!(replacement(&n3, &actual(RULES - 1), true, &now), []);
        let learn = VoterReplacement::Learn {
            id: 30,
            address: "n3:1".into(),
        };
        assert_eq!(replacement(&n3, &actual(RULES), true, &now), [learn]);
        now.members.push(member("n3", 30, MemberRole::Learner));
        let vote = VoterReplacement::Vote { new: 30, instead_of: 3 };
        for (known, expected) in [(RULES - 1, vec![]), (RULES, vec![vote])] {
            now.known.insert(30, known);
            assert_eq!(replacement(&n3, &actual(known), true, &now), expected);
        }
    }

    #[test]
    fn a_voter_that_lost_its_data_is_not_replaced_if_no_majority_of_the_new_voters_answers() {
        let mut now = membership_view(three());
        now.members[1] = silent("n2", 2, MemberRole::Voter);
        now.members[2] = silent("n3", 3, MemberRole::Voter);
        now.members.push(silent("n3", 30, MemberRole::Learner));
        let actual = Introduction {
            name: named("n3"),
            raft_id: 30,
            initialised: true,
            rules: RULES,
        };
        assert_eq!(replacement(&named("n3"), &actual, true, &now), []);
    }
}
