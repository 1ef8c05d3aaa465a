use openraft::EntryPayload;
use openraft::vote::RaftLeaderId;
use pando_supervision::{Batch, Stamp};

use super::super::group::{LIMIT, TestGroup, Timing};
use super::super::memory::MemorySnapshot;
use super::super::sealed::Sealed;
use super::super::types::{Entry, LeaderId, LogId};
use super::*;
use crate::transport::fixture::{Cluster, Node};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_voters_elect_replicate_and_survive_the_stop_of_their_leader() {
    let mut group = TestGroup::start(3, Timing::lan()).await;
    let first = group.leader().await;
    for _ in 0..20 {
        group.write(first).await;
    }
    group.kill(first).await;
    let second = group.leader().await;
    group.write(second).await;
    group.begin(first).await;
    group.leader().await;
    let others = group.others(first);
    let all = group.walls(others[0]);
    assert_eq!(all.len(), 21);
    group.eventually("the restarted voter to catch up", LIMIT, || (group.walls(first) == all).then_some(())).await;
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_missed_a_purged_log_gets_a_snapshot_in_chunks() {
    let mut group = TestGroup::start(3, Timing::lan()).await;
    let leader = group.leader().await;
    let behind = group.others(leader)[0];
    group.write(leader).await;
    group.kill(behind).await;
    for _ in 0..10 {
        group.write(leader).await;
    }
    let raft = group.raft(leader);
    raft.trigger().snapshot().await.unwrap();
    let made = raft.wait(Some(LIMIT)).metrics(|metrics| metrics.snapshot.is_some(), "a snapshot").await.unwrap();
    raft.trigger().purge_log(made.snapshot.unwrap().index).await.unwrap();
    raft.wait(Some(LIMIT)).metrics(|metrics| metrics.purged.is_some(), "a purge").await.unwrap();
    group.begin(behind).await;
    let all = group.walls(leader);
    group.eventually("the snapshot", LIMIT * 2, || (group.walls(behind) == all).then_some(())).await;
    assert_eq!(group.installed(behind), 1);
    group.write(leader).await;
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_voter_makes_no_majority_in_place_of_its_former_self() {
    let mut group = TestGroup::start(3, Timing::lan()).await;
    let leader = group.leader().await;
    let [wiped, other] = group.others(leader)[..] else { panic!("not three voters") };
    group.write(leader).await;
    group.kill(wiped).await;
    group.kill(other).await;
    group.wipe(wiped);
    group.begin(wiped).await;
    let batch = Batch { stamp: Stamp { at: Duration::ZERO, wall: 0 }, commands: Vec::new() };
    let lonely = timeout(Duration::from_secs(2), group.raft(leader).client_write(Sealed::new(&batch).unwrap())).await;
    assert!(!matches!(lonely, Ok(Ok(_))), "one of three voters committed");
    assert!(group.walls(wiped).is_empty());
    group.kill(wiped).await;
    group.begin(other).await;
    let leader = group.leader().await;
    group.write(leader).await;
    group.stop().await;
}

/// A link from n1 to a node n2 that leaves its streams to the test.
fn link_to_silence(cluster: &Cluster, lane: Lane) -> (Node, Node, Link<MemorySnapshot>) {
    let (near, far) = (cluster.node("n1"), cluster.node("n2"));
    let limit = Duration::from_millis(300);
    let deadlines = Deadlines { open: limit, prompt: LIMIT, silence: limit, beats_tell_commits: false };
    let voter = Voter { name: "n2".parse().ok(), address: far.address.clone() };
    let link = Network::new(near.peers.clone(), deadlines).link(lane, 2, &voter);
    (near, far, link)
}

fn at(index: u64) -> LogId {
    LogId { leader_id: LeaderId { term: 1, node_id: 1 }.to_committed(), index }
}

/// An append of this entry alone.
fn with(index: u64) -> AppendEntriesRequest<Types> {
    AppendEntriesRequest { entries: vec![Entry { log_id: at(index), payload: EntryPayload::Blank }], ..heartbeat() }
}

fn heartbeat() -> AppendEntriesRequest<Types> {
    let leader_id = LeaderId { term: 1, node_id: 1 };
    let vote = Vote { leader_id, committed: true };
    AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None }
}

#[tokio::test]
async fn an_append_stream_may_idle_but_not_owe_an_answer() {
    let cluster = Cluster::new("grove");
    let (_near, mut far, mut link) = link_to_silence(&cluster, Lane::Raft);
    let (requests, queue) = tokio::sync::mpsc::channel(4);
    let input = stream::unfold(queue, |mut queue| async move { Some((queue.recv().await?, queue)) }).boxed();
    let mut answers = link.stream_append(input, RPCOption::new(LIMIT)).await.unwrap();
    let mut follower = timeout(LIMIT, far.streams.recv()).await.unwrap().unwrap();
    assert!(timeout(Duration::from_millis(800), answers.next()).await.is_err(), "an idle stream was given up");

    requests.send(heartbeat()).await.unwrap();
    assert_eq!(follower.reader.expect::<wire::AppendHeader>().await.unwrap().to, 2);
    follower.writer.send(&AppendAnswer::Matches(None)).await.unwrap();
    assert!(matches!(timeout(LIMIT, answers.next()).await.unwrap(), Some(Ok(Ok(None)))));

    requests.send(heartbeat()).await.unwrap();
    let stalled = timeout(Duration::from_secs(2), answers.next()).await.expect("a stalled stream was not given up");
    assert!(matches!(stalled, Some(Err(RPCError::Unreachable(_)))));
    assert!(answers.next().await.is_none());
}

#[tokio::test]
async fn what_is_committed_goes_with_the_next_entries_or_soon_alone() {
    let cluster = Cluster::new("grove");
    let (_near, mut far, mut link) = link_to_silence(&cluster, Lane::Raft);
    let of = |entries: u64| {
        let entries = (0..entries).map(|index| Entry { log_id: at(index), payload: EntryPayload::Blank }).collect();
        AppendEntriesRequest { entries, ..heartbeat() }
    };
    let input = stream::iter([of(0), of(1), of(0), of(2), of(0)]).chain(stream::pending());
    let _answers = link.stream_append(input.boxed(), RPCOption::new(LIMIT)).await.unwrap();
    let mut follower = timeout(LIMIT, far.streams.recv()).await.unwrap().unwrap();
    for expected in [0, 1, 2, 0] {
        let header = timeout(LIMIT, follower.reader.expect::<wire::AppendHeader>()).await.unwrap().unwrap();
        assert_eq!(header.entries, expected);
        for _ in 0..expected {
            follower.reader.next_body().await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_new_leader_asks_a_voter_that_elected_it_only_for_what_that_one_may_lack() {
    let cluster = Cluster::new("grove");
    let (_near, mut far, mut link) = link_to_silence(&cluster, Lane::Raft);
    let former = LeaderId { term: 1, node_id: 2 }.to_committed();
    let at = |index| LogId { leader_id: former, index };
    let vote = Vote { leader_id: LeaderId { term: 2, node_id: 1 }, committed: false };
    let granted = async {
        let mut voter = far.streams.recv().await.unwrap();
        voter.reader.expect::<Envelope>().await.unwrap();
        let answer = wire::VoteAnswer { vote: vote.into(), granted: true, last: Some(at(400).into()) };
        voter.writer.send(&Ok::<_, String>(Answer::Vote(answer))).await.unwrap();
    };
    let asked = link.vote(VoteRequest::new(vote, Some(at(400))), RPCOption::new(LIMIT));
    assert!(timeout(LIMIT, async { tokio::join!(asked, granted) }).await.unwrap().0.unwrap().vote_granted);

    let probe = |previous| AppendEntriesRequest {
        vote: Vote { committed: true, ..vote },
        prev_log_id: Some(at(previous)),
        entries: vec![Entry { log_id: at(previous + 1), payload: EntryPayload::Blank }],
        leader_commit: None,
    };
    for previous in [199, 295] {
        let mut answers = link.stream_append(stream::iter([probe(previous)]), RPCOption::new(LIMIT)).await.unwrap();
        assert!(matches!(answers.next().await, Some(Ok(Ok(Some(matching)))) if matching == at(previous)));
        assert!(answers.next().await.is_none());
    }
    assert!(far.streams.try_recv().is_err(), "it was asked for what is known");
    let _answers = link.stream_append(stream::iter([probe(295)]), RPCOption::new(LIMIT)).await.unwrap();
    let mut follower = timeout(LIMIT, far.streams.recv()).await.unwrap().unwrap();
    assert_eq!(follower.reader.expect::<wire::AppendHeader>().await.unwrap().previous, Some(at(295).into()));
}

#[tokio::test]
async fn an_answer_to_an_earlier_question_proves_nothing_for_a_later_one() {
    let cluster = Cluster::new("grove");
    let (_near, mut far, mut link) = link_to_silence(&cluster, Lane::Raft);
    let input = stream::iter([heartbeat(), heartbeat()]).chain(stream::pending());
    let mut answers = link.stream_append(input.boxed(), RPCOption::new(LIMIT)).await.unwrap();
    let mut follower = timeout(LIMIT, far.streams.recv()).await.unwrap().unwrap();
    for _ in 0..2 {
        follower.reader.expect::<wire::AppendHeader>().await.unwrap();
    }
    follower.writer.send(&AppendAnswer::Matches(None)).await.unwrap();
    let first = timeout(Duration::from_millis(100), answers.next()).await;
    assert!(first.is_err(), "it was given before the second question: {first:?}");
    follower.writer.send(&AppendAnswer::Matches(None)).await.unwrap();
    assert!(matches!(timeout(LIMIT, answers.next()).await, Ok(Some(Ok(Ok(None))))));
}

#[tokio::test]
async fn an_outdated_answer_is_passed_on_once_the_follower_has_answered_for_a_later_entry() {
    let cluster = Cluster::new("grove");
    let (_near, mut far, mut link) = link_to_silence(&cluster, Lane::Raft);
    let input = stream::iter([with(1), heartbeat(), with(2), heartbeat(), with(3)]).chain(stream::pending());
    let mut answers = link.stream_append(input.boxed(), RPCOption::new(LIMIT)).await.unwrap();
    let mut follower = timeout(LIMIT, far.streams.recv()).await.unwrap().unwrap();
    for _ in 1..=3 {
        follower.reader.expect::<wire::AppendHeader>().await.unwrap();
        follower.reader.next_body().await.unwrap();
    }
    for index in 1..=3 {
        follower.writer.send(&AppendAnswer::Matches(Some(at(index).into()))).await.unwrap();
    }
    for index in [1, 3] {
        let answer = timeout(LIMIT, answers.next()).await.unwrap();
        assert!(matches!(answer, Some(Ok(Ok(Some(matching)))) if matching == at(index)), "{answer:?}");
    }
}

#[tokio::test]
async fn no_answer_names_less_than_one_before_it() {
    let cluster = Cluster::new("grove");
    let (_near, mut far, mut link) = link_to_silence(&cluster, Lane::Raft);
    let (requests, queue) = tokio::sync::mpsc::channel(4);
    let input = stream::unfold(queue, |mut queue| async move { Some((queue.recv().await?, queue)) }).boxed();
    let mut answers = link.stream_append(input, RPCOption::new(LIMIT)).await.unwrap();
    let mut follower = timeout(LIMIT, far.streams.recv()).await.unwrap().unwrap();
    for first in [1, 3] {
        // The answer for the first one is outdated once the second one is sent.
        for request in [with(first), heartbeat(), with(first + 1)] {
            requests.send(request).await.unwrap();
        }
        for index in [first, first + 1] {
            follower.reader.expect::<wire::AppendHeader>().await.unwrap();
            follower.reader.next_body().await.unwrap();
            if index > first {
                for index in [first, first + 1] {
                    follower.writer.send(&AppendAnswer::Matches(Some(at(index).into()))).await.unwrap();
                }
            }
        }
        let answer = timeout(LIMIT, answers.next()).await.unwrap();
        assert!(matches!(answer, Some(Ok(Ok(Some(matching)))) if matching == at(first + 1)), "{answer:?}");
    }
}

#[tokio::test]
async fn where_heartbeats_tell_what_is_committed_only_a_follower_that_owes_an_answer_is_told_beside_them() {
    let cluster = Cluster::new("grove");
    let (_near, mut far, mut link) = link_to_silence(&cluster, Lane::Raft);
    link.deadlines.beats_tell_commits = true;
    let (requests, queue) = tokio::sync::mpsc::channel(4);
    let input = stream::unfold(queue, |mut queue| async move { Some((queue.recv().await?, queue)) }).boxed();
    let mut answers = link.stream_append(input, RPCOption::new(LIMIT)).await.unwrap();
    let mut follower = timeout(LIMIT, far.streams.recv()).await.unwrap().unwrap();
    for _ in 0..2 {
        requests.send(heartbeat()).await.unwrap();
        timeout(LIMIT, follower.reader.expect::<wire::AppendHeader>()).await.expect("it owes an answer").unwrap();
    }
    for _ in 0..2 {
        follower.writer.send(&AppendAnswer::Matches(None)).await.unwrap();
    }
    assert!(matches!(timeout(LIMIT, answers.next()).await, Ok(Some(Ok(Ok(None))))));
    requests.send(heartbeat()).await.unwrap();
    let told = timeout(COMMIT_WAITS * 20, follower.reader.expect::<wire::AppendHeader>()).await;
    assert!(told.is_err(), "the next heartbeat tells it");
}

#[tokio::test]
async fn requests_may_end_while_the_last_one_is_held() {
    let cluster = Cluster::new("grove");
    let (_near, mut far, link) = link_to_silence(&cluster, Lane::Raft);
    let (writer, _reader) = link.open(Channel::RaftAppend, LIMIT).await.unwrap();
    // As those of openraft it panics where it is asked again after its end.
    let requests = stream::unfold(0..2, |mut left| async move { left.next().map(|_| (heartbeat(), left)) });
    send_appends(2, requests.boxed(), writer, Arc::default(), Deadlines::of(LIMIT, LIMIT)).await;
    let mut follower = timeout(LIMIT, far.streams.recv()).await.unwrap().unwrap();
    for _ in 0..2 {
        follower.reader.expect::<wire::AppendHeader>().await.unwrap();
    }
    assert!(follower.reader.next::<wire::AppendHeader>().await.unwrap().is_none());
}

#[tokio::test]
async fn heartbeats_share_a_stream_until_one_is_given_up() {
    let cluster = Cluster::new("grove");
    let (_near, mut far, mut link) = link_to_silence(&cluster, Lane::Heartbeat);
    let mut beat = async || {
        let mut answers = link.stream_append(stream::iter([heartbeat()]), RPCOption::new(LIMIT)).await.unwrap();
        answers.next().await
    };
    let mut first = None;
    for _ in 0..2 {
        let answer = async {
            if first.is_none() {
                first = far.streams.recv().await;
            }
            let follower = first.as_mut().unwrap();
            follower.reader.expect::<wire::AppendHeader>().await.unwrap();
            follower.writer.send(&AppendAnswer::Matches(None)).await.unwrap();
        };
        let (beaten, ()) = timeout(LIMIT, async { tokio::join!(beat(), answer) }).await.expect("another stream");
        assert!(matches!(beaten, Some(Ok(Ok(None)))));
    }
    let mut first = first.unwrap();
    let unanswered = async { first.reader.expect::<wire::AppendHeader>().await.unwrap() };
    tokio::select! {
        answer = beat() => panic!("nobody answered: {answer:?}"),
        _ = unanswered => {} // Given up here.
    }
    tokio::select! {
        answer = beat() => panic!("the late answer of another: {answer:?}"),
        second = timeout(LIMIT, far.streams.recv()) => assert!(second.unwrap().is_some()),
    }
}

#[tokio::test]
async fn a_snapshot_ends_without_progress_and_when_it_is_cancelled() {
    let cluster = Cluster::new("grove");
    let (_near, mut far, mut link) = link_to_silence(&cluster, Lane::Raft);
    let vote = heartbeat().vote;
    let snapshot = || Snapshot { meta: wire::SnapshotMeta::default(), snapshot: MemorySnapshot::new(3 << 20) };
    let never = std::future::pending();
    let sent = link.full_snapshot(vote, snapshot(), never, RPCOption::new(LIMIT));
    let stalled = timeout(Duration::from_secs(2), sent).await.expect("a stalled snapshot was not given up");
    assert!(matches!(stalled, Err(StreamingError::Unreachable(_))));

    let cancelled = std::future::ready(ReplicationClosed::new("told to"));
    let sent = link.full_snapshot(vote, snapshot(), cancelled, RPCOption::new(LIMIT)).await;
    assert!(matches!(sent, Err(StreamingError::Closed(_))));
    let mut first = timeout(LIMIT, far.streams.recv()).await.unwrap().unwrap();
    assert!(matches!(first.reader.expect::<Envelope>().await.unwrap().request, Request::Snapshot(_)));
    let cut = async { while first.reader.expect::<Chunk>().await.is_ok_and(|chunk| !chunk.last) {} };
    timeout(LIMIT, cut).await.expect("a cut snapshot goes on");
}

#[test]
fn deadlines_follow_the_longest_election_and_heartbeats_that_come_often_tell_what_is_committed() {
    let [lan, wan] = [(50, 300), (500, 3_000)]
        .map(|(heartbeat, election)| Deadlines::of(Duration::from_millis(heartbeat), Duration::from_millis(election)));
    assert_eq!((lan.open, lan.silence), (Duration::from_millis(400), SHORTEST_SILENCE));
    assert_eq!((lan.beats_tell_commits, wan.beats_tell_commits), (true, false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_for_another_id_or_from_another_leader_is_refused_with_the_reason() {
    let group = TestGroup::start(3, Timing::lan()).await;
    let leader = group.leader().await;
    let [claimant, follower] = group.others(leader)[..] else { panic!("not three voters") };
    let (own, address, wrong) = (group.raft_id(follower), group.voter(follower), group.raft_id(follower) + 1);
    for (to, node, because) in [(wrong, group.raft_id(claimant), "is for"), (own, group.raft_id(leader), "belongs to")]
    {
        let peers = group.peers(claimant);
        let deadlines = Deadlines::of(Duration::from_millis(50), Duration::from_secs(1));
        let mut link = Network::<MemorySnapshot>::new(peers, deadlines).link(Lane::Raft, to, &address);
        let vote = Vote { leader_id: LeaderId { term: 99, node_id: node }, committed: true };
        let request = AppendEntriesRequest { vote, ..heartbeat() };
        let input = stream::iter([request]);
        let mut answers = link.stream_append(input, RPCOption::new(LIMIT)).await.unwrap();
        let refused = timeout(LIMIT, answers.next()).await.unwrap();
        let Some(Err(RPCError::Unreachable(why))) = refused else { panic!("{refused:?}") };
        assert!(why.to_string().contains(because), "{why}");
    }
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_whose_disks_hang_confirm_their_leader_and_commit_nothing() {
    let group = TestGroup::start(3, Timing::lan()).await;
    let leader = group.leader().await;
    let first = group.write(leader).await;
    let followers = group.others(leader);
    followers.iter().for_each(|follower| group.log(*follower).hang());
    let confirmed = async {
        group
            .eventually("the entry", LIMIT, || {
                followers.iter().all(|follower| group.log(*follower).is_behind()).then_some(())
            })
            .await;
        for _ in 0..3 {
            let fresh = openraft::LinearizerOption::new(Some(Duration::ZERO), false).with_wait_timeout(LIMIT);
            _ = group.raft(leader).get_read_linearizer(fresh).await.expect("a proof of leadership");
        }
    };
    tokio::select! {
        _ = group.write(leader) => panic!("an entry was committed without a disk"),
        () = confirmed => {}
    }
    assert_eq!(group.walls(leader), [first]);
}
