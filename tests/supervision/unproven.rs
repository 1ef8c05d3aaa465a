//! Tests children with `on_disconnect = "keep"` on a restarted node that cannot prove that they have ended.

use pando_protocol::ids::{NodeName, SessionId};
use pando_protocol::message::Change;
use pando_protocol::session::{NodeRole, Observation, Surroundings};
use pando_protocol::spec::OnDisconnect;
use pando_rules_harness::invariants;
use pando_rules_harness::rules::load::Load;
use pando_rules_harness::rules::specs::{process, tree};
use pando_supervision::{Command, EndProof, RULES, ReportedLeadership, Stamp, report};

/// The node n1 has restarted. It ran two kept children, of which only `/t/db` has `place.stay`.
struct Restarted {
    load: Load,
    log: Vec<(Stamp, Command)>,
    old: SessionId,
}

fn n1() -> NodeName {
    "n1".parse().unwrap()
}

impl Restarted {
    fn new() -> Self {
        let mut this = Self {
            load: Load::new(&[]),
            log: Vec::new(),
            old: SessionId(0),
        };
        this.step(Command::RaiseRules(RULES));
        this.join();
        let kept = |id| {
            process(id, |_, spec| {
                spec.on_disconnect = OnDisconnect::Keep;
                spec.place.stay = id == "db";
            })
        };
        this.step(
            this.load
                .write(Change::Apply(tree("t", |_| {}, vec![kept("db"), kept("other")]))),
        );
        this.step(this.load.ready("/t/db"));
        this.step(this.load.ready("/t/other"));
        this.old = this.load.run("/t/db").session;
        this.join();
        this
    }

    fn step(&mut self, command: Command) {
        let at = self.load.cluster.head.now;
        self.log.push((Stamp { at, wall: 1 }, command.clone()));
        self.load.step(command);
        invariants::check(&self.load.cluster).unwrap();
    }

    fn join(&mut self) {
        self.join_as("n1", NodeRole::Agent);
    }

    fn join_as(&mut self, name: &str, role: NodeRole) {
        let Command::GrantKnownSession { mut request, .. } = self.load.join(name, 10) else {
            unreachable!()
        };
        request.role = role;
        self.step(Command::GrantKnownSession {
            request,
            rules: RULES,
            enforces: None,
        });
    }

    fn report(&mut self, found: Surroundings) {
        let session = self.load.cluster.nodes[&n1()].current.unwrap();
        let observation = Observation::Unproven(vec![(self.old, found)]);
        self.step(Command::Observe {
            node: n1(),
            session,
            number: 1,
            observation,
        });
    }

    fn expire(&mut self) {
        self.step(Command::EndSession {
            node: n1(),
            session: self.old,
            proof: EndProof::Lease,
        });
    }

    fn removal(&self) -> Command {
        self.load.write(Change::RemoveDeadNode(n1()))
    }

    /// Whether `/t/db` and `/t/other` have new runs.
    fn replaced(&self) -> [bool; 2] {
        ["/t/db", "/t/other"].map(|child| self.load.run(child).session > self.old)
    }
}

pub fn story() -> Vec<(Stamp, Command)> {
    let mut node = Restarted::new();
    node.expire();
    assert_eq!(node.replaced(), [false, false]);
    node.report(Surroundings::SameFolder);
    assert_eq!(node.replaced(), [true, false]);
    let run = node.load.run("/t/db").clone();
    node.step(node.removal());
    assert_eq!(node.replaced(), [true, true]);
    assert_eq!(*node.load.run("/t/db"), run);
    node.log
}

#[test]
fn a_node_that_restarts_in_the_same_data_folder_restarts_only_the_kept_children_with_place_stay() {
    story();
}

#[test]
fn a_kept_child_of_a_restarted_node_is_not_replaced_before_the_old_lease_has_expired() {
    let mut node = Restarted::new();
    node.report(Surroundings::SameFolder);
    assert!(node.load.attempt(node.removal()).is_err());
    assert_eq!(node.replaced(), [false, false]);
    node.expire();
    assert_eq!(node.replaced(), [true, false]);
}

#[test]
fn node_remove_dead_works_on_a_running_node_only_if_it_is_the_only_voter() {
    // The only voter may have joined, and the founder of a cluster may have got company.
    for (role, has_second_voter) in [(NodeRole::Agent, false), (NodeRole::Voter, true)] {
        let mut node = Restarted::new();
        node.join_as("n1", role);
        node.join_as("n2", NodeRole::Agent);
        node.step(Command::Stand(ReportedLeadership {
            leader: Some(n1()),
            members: [(n1(), true), ("n2".parse().unwrap(), has_second_voter)].into(),
        }));
        node.expire();
        let missing = report::missing_proof(&node.load.cluster, node.load.run("/t/db")).unwrap();
        assert_eq!(missing.advice.contains("stop n1"), has_second_voter, "{missing:?}");
        assert_eq!(node.load.attempt(node.removal()).is_err(), has_second_voter);
        assert_eq!(node.replaced(), [!has_second_voter; 2]);
    }
}

#[test]
fn a_changed_lock_machine_or_user_prevents_the_proof_and_is_named_as_the_cause() {
    for (found, cause) in [
        (Surroundings::OtherLock, "a copy of its data folder"),
        (Surroundings::OtherMachine, "another /etc/machine-id"),
        (Surroundings::OtherUser, "another user"),
    ] {
        let mut node = Restarted::new();
        node.report(found);
        node.expire();
        assert_eq!(node.replaced(), [false, false]);
        let missing = report::missing_proof(&node.load.cluster, node.load.run("/t/db")).unwrap();
        assert!(missing.cause.contains(cause), "{missing:?}");
    }
}
