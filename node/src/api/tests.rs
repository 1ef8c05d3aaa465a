//! Forwarding on virtual time: real rules and real apis, between a log and a network that the test plays.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use pando_protocol::ids::ClientId;
use pando_protocol::message::{Answer, Call, Change, MemberChange, Reply, Write};
use pando_protocol::rejection::Rejection;
use pando_protocol::spec::{
    AutoShutdown, Backoff, ChildSpec, Command as Program, Intensity, ProcessSpec, Restart, Strategy, SupervisorSpec,
    TreeSpec, Work,
};
use pando_supervision::{Cluster, Command, Done, Outcome, Stamp, apply};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::forward::LONGEST_CHANGE;
use super::forward::{OPERATION_LIMIT, OPERATION_SEARCH};
use super::write::SEARCH_LIMIT;
use super::*;
use crate::control::{
    EventFeed, IsFollowed, Leader, Leadership, MailLane, NotProposed, OnDisk, ProofRequest, Proposal, Published,
};
use crate::instruments::Instruments;
use crate::peer::{PeerAnswer, PeerCall};
use crate::runner::RunnerHandle;
use crate::traces::Traces;

/// One way through the played network.
const HOP: Duration = Duration::from_millis(1);
/// A limit is noticed within two pauses between tries.
const SLACK: Duration = Duration::from_millis(20);
const STAMP: Stamp = Stamp { at: Duration::ZERO, wall: 0 };

/// The network: each node answers in a task of its own, which goes on when whoever asked has given up.
#[derive(Clone, Default)]
struct Played(Arc<Mutex<BTreeMap<NodeName, Line>>>);

#[derive(Clone)]
struct Line {
    calls: mpsc::Sender<(Call, oneshot::Sender<PeerAnswer>)>,
    /// Whether what comes back is lost.
    loses_answers: bool,
}

impl OtherNodes for Played {
    async fn ask(&self, name: &NodeName, _: &str, call: &PeerCall, limit: Duration) -> io::Result<PeerAnswer> {
        let PeerCall::Lead(call) = call.clone() else { panic!("{call:?} is not played") };
        let Line { calls, loses_answers } = self.0.lock().unwrap()[name].clone();
        let answered = async {
            tokio::time::sleep(HOP).await;
            let (reply, answer) = oneshot::channel();
            calls.send((call, reply)).await.unwrap();
            let answer = answer.await.unwrap();
            tokio::time::sleep(HOP).await;
            if loses_answers {
                std::future::pending::<()>().await;
            }
            answer
        };
        tokio::time::timeout(limit, answered).await.map_err(|_| io::ErrorKind::TimedOut.into())
    }
}

/// Three nodes of which the test says who leads. What is committed anywhere is applied everywhere at once.
struct Grove {
    network: Played,
    apis: BTreeMap<NodeName, Arc<Api<Played>>>,
    led: BTreeMap<NodeName, watch::Sender<Leadership>>,
    publish: watch::Sender<Published>,
    /// Who proposed, in order.
    proposed: Arc<Mutex<Vec<NodeName>>>,
}

impl Grove {
    /// Nobody leads at first.
    fn start() -> Self {
        let cluster = Cluster::default();
        let membership = Arc::default();
        let first = Published { cluster, applied: None, membership, at: Instant::now(), panics: 0 };
        let mut grove = Self {
            network: Played::default(),
            apis: BTreeMap::new(),
            led: BTreeMap::new(),
            publish: watch::channel(first).0,
            proposed: Arc::default(),
        };
        for own in ["n1", "n2", "n3"] {
            grove.add(own.parse().unwrap());
        }
        grove
    }

    fn add(&mut self, own: NodeName) {
        let (proposals, waiting) = mpsc::channel(64);
        let (proofs, mut asked) = mpsc::channel::<ProofRequest>(64);
        let (questions, _) = mpsc::channel(1);
        let (changes, _) = mpsc::channel(1);
        let without_since = Some(Instant::now());
        let nobody = Leadership { leader: None, term: 1, leads: false, round: 0, votes: true, without_since };
        let (led, leadership) = watch::channel(nobody);
        let (published, events) = (self.publish.subscribe(), EventFeed::default());
        drop(tokio::spawn(propose(
            own.clone(),
            waiting,
            leadership.clone(),
            self.publish.clone(),
            self.proposed.clone(),
        )));
        drop(tokio::spawn(async move {
            while let Some(question) = asked.recv().await {
                _ = question.reply.send(true);
            }
        }));
        let name = own.clone();
        let (mail, _) = MailLane::new();
        let (instruments, (_, on_disk)) = (Instruments::default(), watch::channel(OnDisk::default()));
        let control = Control {
            builds: Default::default(),
            routes: Default::default(),
            own: name,
            proposals,
            mail,
            proofs,
            is_followed: IsFollowed::by(|| false),
            questions,
            changes,
            published,
            leadership,
            events,
            instruments,
            on_disk,
        };
        let api = Arc::new(Api {
            memory: Memory::new(None),
            reads: Default::default(),
            writers: Default::default(),
            build: crate::builds::own(pando_supervision::RULES),
            upgrade: Default::default(),
            backing_up: Default::default(),
            unserved: Default::default(),
            troubles: Default::default(),
            own: own.clone(),
            cluster: "grove".into(),
            control: Some(control),
            freshness: None,
            log: None,
            files: NodeFiles::new(&PathBuf::new()),
            peers: self.network.clone(),
            directory: Directory::new(BTreeMap::new()),
            children: LocalChildren::new(
                own.clone(),
                crate::disk::Disk::new(PathBuf::new()),
                RunnerHandle::to_nobody(),
                Default::default(),
            ),
            traces: Traces::off(),
            leases: None,
        });
        let (calls, mut called) = mpsc::channel::<(Call, oneshot::Sender<PeerAnswer>)>(64);
        let answering = api.clone();
        drop(tokio::spawn(async move {
            while let Some((call, reply)) = called.recv().await {
                _ = reply.send(answering.lead_for_another(call).await);
            }
        }));
        self.network.0.lock().unwrap().insert(own.clone(), Line { calls, loses_answers: false });
        self.apis.insert(own.clone(), api);
        self.led.insert(own, led);
    }

    /// From now on every node takes `leader` for the one that leads, itself included.
    fn led_by(&self, leader: Option<&str>) {
        let name: Option<NodeName> = leader.map(|name| name.parse().unwrap());
        for (own, led) in &self.led {
            led.send_modify(|led| {
                led.term += 1;
                led.leads = name.as_ref() == Some(own);
                led.leader = name.clone().map(|name| Leader { address: format!("{name}:1"), name });
            });
        }
    }

    fn loses_answers_of(&self, name: &str) {
        self.network.0.lock().unwrap().get_mut(&name.parse::<NodeName>().unwrap()).unwrap().loses_answers = true;
    }

    /// Asks `n1` for a write, as its client does. The answer, and how long it took.
    async fn write(&self) -> (Answer, Duration) {
        self.ask(Call::Write(write())).await
    }

    async fn ask(&self, call: Call) -> (Answer, Duration) {
        let asked = Instant::now();
        let answer = self.apis[&"n1".parse::<NodeName>().unwrap()].answer_here(call).await;
        (answer, asked.elapsed())
    }

    fn proposed(&self) -> Vec<String> {
        self.proposed.lock().unwrap().iter().map(ToString::to_string).collect()
    }
}

/// The proposer of a node, and the log that all share.
async fn propose(
    own: NodeName,
    mut waiting: mpsc::Receiver<Proposal>,
    leadership: watch::Receiver<Leadership>,
    publish: watch::Sender<Published>,
    proposed: Arc<Mutex<Vec<NodeName>>>,
) {
    while let Some(Proposal { command, round: _, reply, room: _ }) = waiting.recv().await {
        if !leadership.borrow().leads {
            _ = reply.send(Err(NotProposed::NotLeader));
            continue;
        }
        proposed.lock().unwrap().push(own.clone());
        let mut cluster = publish.borrow().cluster.clone();
        let outcome = apply(&mut cluster, STAMP, command).outcome;
        publish.send_modify(|published| published.cluster = cluster);
        _ = reply.send(Ok(outcome));
    }
}

fn write() -> Write {
    let program = Program { program: "true".into(), args: vec![] };
    let work = Work::Process(ProcessSpec::new(program).into());
    let (id, restart, backoff) = ("web".parse().unwrap(), Restart::Permanent, Backoff::default());
    let children = vec![ChildSpec { id, restart, backoff, significant: false, work }];
    let (strategy, intensity) = (Strategy::OneForOne, Intensity::default());
    let root = SupervisorSpec { strategy, intensity, auto_shutdown: AutoShutdown::Never, colocate: false, children };
    let change = Change::Apply(TreeSpec::new("shop".parse().unwrap(), root));
    Write { client: ClientId(7), sequence: 1, lowest_unanswered: 1, change, by: None }
}

/// What one application of the write leaves, and answers.
fn once() -> (Cluster, Outcome) {
    let mut cluster = Cluster::default();
    let outcome = apply(&mut cluster, STAMP, Command::Write(write())).outcome;
    (cluster, outcome)
}

fn simulated(test: impl AsyncFnOnce(Grove)) {
    crate::threads::on_paused_time(async { test(Grove::start()).await });
}

#[test]
fn a_write_whose_reply_is_lost_with_its_leader_is_answered_by_the_next_one_and_applied_once() {
    simulated(async |grove: Grove| {
        grove.led_by(Some("n2"));
        grove.loses_answers_of("n2");
        let moves = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            grove.led_by(None);
            tokio::time::sleep(Duration::from_millis(300)).await;
            grove.led_by(Some("n3"));
        };
        let ((answer, took), ()) = futures_util::future::join(grove.write(), moves).await;
        let (state, outcome) = once();
        let Ok(Done::Changed(changed)) = outcome else { panic!("{outcome:?}") };
        assert!(!changed.differences.is_empty(), "a second application would differ in nothing");
        assert_eq!(answer, Ok(Reply::Changed(changed)));
        assert_eq!(grove.proposed(), ["n2", "n3"]);
        assert_eq!(grove.publish.borrow().cluster, state);
        assert_eq!(took, Duration::from_millis(1_300) + HOP * 2);
    });
}

#[test]
fn a_client_hears_whether_its_write_may_have_been_applied_and_waits_only_where_it_may() {
    simulated(async |grove: Grove| {
        let (answer, took) = grove.write().await;
        assert!(matches!(answer, Err(Rejection::NoLeader { waited, .. }) if waited == took), "{answer:?}");
        assert!((SEARCH_LIMIT..SEARCH_LIMIT + SLACK).contains(&took), "{took:?}");
        grove.led_by(Some("n2"));
        grove.loses_answers_of("n2");
        let (answer, took) = grove.write().await;
        assert_eq!(answer, Err(Rejection::Unknown));
        assert!((LONGEST_CHANGE..LONGEST_CHANGE + SLACK).contains(&took), "{took:?}");
        assert_eq!(grove.proposed(), ["n2"]);
    });
}

#[test]
fn writes_that_are_given_up_before_a_stalled_log_take_bounded_memory() {
    simulated(async |grove: Grove| {
        let (proposals, mut waiting) = mpsc::channel(crate::control::PROPOSALS_WAITING);
        let control = Control { proposals, ..grove.apis.values().next().unwrap().control.clone().unwrap() };
        let mut large = write();
        let Change::Apply(spec) = &mut large.change else { panic!("{large:?}") };
        let program = Program { program: "x".repeat(1 << 20), args: vec![] };
        spec.root.children[0].work = Work::Process(ProcessSpec::new(program).into());
        for _ in 0..50 {
            let outcome = tokio::time::timeout(SLACK, control.propose(Command::Write(large.clone()))).await;
            assert!(outcome.is_err(), "{outcome:?}");
        }
        let queued: Vec<_> = std::iter::from_fn(|| waiting.try_recv().ok()).collect();
        assert!(queued.len() == 7 && queued.iter().all(Proposal::is_abandoned), "{}", queued.len());
        drop(queued);
        drop(control.submit_write(large).await);
        assert_eq!(waiting.len(), 1, "the room is free again");
    });
}

#[test]
fn leadership_that_moved_while_it_was_asked_to_is_not_moved_again() {
    simulated(async |grove: Grove| {
        grove.led_by(Some("n2"));
        grove.loses_answers_of("n2");
        let moves = async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            grove.led_by(None);
            tokio::time::sleep(Duration::from_millis(100)).await;
            grove.led_by(Some("n3"));
        };
        let call = Call::Transfer { to: None };
        let ((answer, _), ()) = futures_util::future::join(grove.ask(call), moves).await;
        // Asked itself, n3 would have said that it has no other voter here.
        assert_eq!(answer, Ok(Reply::Transferred { leader: "n3".parse().unwrap() }));
    });
}

#[test]
fn a_transfer_to_a_named_voter_is_tried_at_most_twice() {
    let to: NodeName = "n1".parse().unwrap();
    for (winners, is_moved) in
        [(&["n1"][..], true), (&["n3", "n1"], true), (&["n3", "n2"], false), (&["n2", "n2"], false)]
    {
        simulated(async |grove: Grove| {
            grove.led_by(Some("n2"));
            grove.loses_answers_of("n2");
            grove.loses_answers_of("n3");
            let step = Duration::from_millis(100);
            let elections = async {
                for winner in winners {
                    for leader in [None, Some(*winner)] {
                        tokio::time::sleep(step).await;
                        grove.led_by(leader);
                    }
                }
            };
            let call = Call::Transfer { to: Some(to.clone()) };
            let ((answer, took), ()) = futures_util::future::join(grove.ask(call), elections).await;
            match is_moved {
                true => assert_eq!(answer, Ok(Reply::Transferred { leader: to.clone() })),
                false => assert!(answer.unwrap_err().to_string().contains("to n1: n2 won the election after 2 tries")),
            }
            assert!(took < step * 2 * winners.len() as u32 + SLACK, "{winners:?}: {took:?}");
        });
    }
}

#[test]
fn a_transfer_without_a_name_gives_up_if_the_old_leader_wins_twice() {
    simulated(async |grove: Grove| {
        grove.led_by(Some("n2"));
        grove.loses_answers_of("n2");
        let elections = async {
            for leader in [None, Some("n2"), None, Some("n2")] {
                tokio::time::sleep(Duration::from_millis(100)).await;
                grove.led_by(leader);
            }
        };
        let ((answer, _), ()) = futures_util::future::join(grove.ask(Call::Transfer { to: None }), elections).await;
        let refusal = answer.unwrap_err().to_string();
        assert!(refusal.starts_with("node n2 could not pass on leadership: it won the election after"), "{refusal}");
    });
}

#[test]
fn a_transfer_has_no_known_result_if_the_leader_falls_silent_and_none_follows() {
    for to in [None, Some("n2"), Some("n3")] {
        simulated(async |grove: Grove| {
            grove.led_by(Some("n2"));
            grove.loses_answers_of("n2");
            let leader_is_lost = async {
                tokio::time::sleep(Duration::from_millis(100)).await;
                grove.led_by(None);
            };
            let call = Call::Transfer { to: to.map(|name| name.parse().unwrap()) };
            let ((answer, took), ()) = futures_util::future::join(grove.ask(call), leader_is_lost).await;
            assert_eq!(answer, Err(Rejection::Unknown));
            assert!((OPERATION_LIMIT..OPERATION_LIMIT + SLACK).contains(&took), "{took:?}");
        });
    }
}

#[test]
fn a_leader_that_did_not_answer_is_no_proof_of_a_transfer_to_itself() {
    simulated(async |grove: Grove| {
        grove.led_by(Some("n2"));
        let (n2, now) = ("n2".parse::<NodeName>().unwrap(), grove.led.values().next().unwrap().borrow().clone());
        let asked = BTreeMap::from([(now.term, n2.clone())]);
        assert_eq!(transfer::result_without_answer(&now, Some(&n2), &asked), None);
    });
}

#[test]
fn several_writes_are_applied_each_by_itself_wherever_the_leader_is() {
    let stop = |sequence, path: &str| {
        let change = Change::Stop(path.parse().unwrap());
        Write { client: ClientId(7), sequence, lowest_unanswered: 1, change, by: None }
    };
    for leader in ["n1", "n2"] {
        simulated(async |grove: Grove| {
            grove.led_by(Some(leader));
            let writes = vec![write(), stop(2, "/shop/bakery"), stop(3, "/shop/web")];
            let (answer, _) = grove.ask(Call::Writes(writes)).await;
            let Ok(Reply::Written(written)) = &answer else { panic!("{answer:?}") };
            let [Ok(_), Err(Rejection::NoSuchPath { .. }), Ok(_)] = &written[..] else { panic!("{written:?}") };
            assert_eq!(grove.proposed(), [leader; 3]);
        });
    }
}

#[test]
fn who_asks_for_a_change_of_members_or_leader_hears_what_became_of_it_before_giving_up() {
    let change = || Call::Members(MemberChange::Remove("n3".parse().unwrap()));
    simulated(async |grove: Grove| {
        for call in [change(), Call::Transfer { to: None }] {
            let (answer, took) = grove.ask(call).await;
            assert!(matches!(answer, Err(Rejection::NoLeader { waited, .. }) if waited == took), "{answer:?}");
            assert!((OPERATION_SEARCH..OPERATION_SEARCH + SLACK).contains(&took), "{took:?}");
        }
        grove.led_by(Some("n2"));
        grove.loses_answers_of("n2");
        let (answer, took) = grove.ask(change()).await;
        assert_eq!(answer, Err(Rejection::Unknown), "it may be changed");
        assert!((LONGEST_CHANGE..LONGEST_CHANGE + SLACK).contains(&took), "{took:?}");
    });
}
