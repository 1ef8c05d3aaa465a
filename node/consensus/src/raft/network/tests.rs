//! Tests of how appends, heartbeats and snapshots travel between voters.

use openraft::EntryPayload;
use openraft::vote::RaftLeaderId;
use pando_node_host::transport::fixture::{Cluster, LIMIT, Node};
use pando_protocol::ids::ClientId;
use pando_protocol::message::{Change, Write};
use pando_supervision::{Command, Stamp, apply};
use tokio::sync::watch;

use super::super::fixture::{TestVoter, network};
use super::super::types::{Entry, LeaderId, LogId};
use super::*;
use crate::control::Published;
use crate::storage::snapshot::{CHUNK_BYTES, Header, SnapshotStore};

/// Creates a Raft client from n1 to a node n2 that runs no Raft. The test itself reads and answers n2's streams.
fn link_to_silence(cluster: &Cluster, lane: Lane) -> (Node, Node, Link) {
    let near = cluster.node("n1");
    let far = cluster.node("n2");
    let limit = Duration::from_millis(300);
    let deadlines = Deadlines {
        open: LIMIT,
        prompt: LIMIT,
        silence: limit,
        heartbeats_carry_commits: false,
    };
    let voter = Voter {
        name: "n2".parse().ok(),
        address: far.address.clone(),
    };
    let link = Network {
        deadlines,
        ..network(&near.peers, with_live_rules())
    }
    .link(lane, 2, &voter);
    (near, far, link)
}

fn with_live_rules() -> watch::Receiver<Published> {
    let mut cluster = pando_supervision::Cluster::default();
    cluster.head.rules = pando_supervision::RULES;
    let published = Published {
        cluster,
        applied: None,
        membership: Arc::default(),
        at: Instant::now(),
        panics: 0,
    };
    watch::channel(published).1
}

fn at(index: u64) -> LogId {
    LogId {
        leader_id: LeaderId { term: 1, node_id: 1 }.to_committed(),
        index,
    }
}

fn heartbeat() -> AppendEntriesRequest<Types> {
    let leader_id = LeaderId { term: 1, node_id: 1 };
    let vote = Vote {
        leader_id,
        committed: true,
    };
    AppendEntriesRequest {
        vote,
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    }
}

#[tokio::test]
async fn an_append_stream_may_be_idle_but_times_out_on_a_missing_answer() {
    let cluster = Cluster::new("grove");
    let (_near, mut far, mut link) = link_to_silence(&cluster, Lane::Raft);
    let (requests, queue) = tokio::sync::mpsc::channel(4);
    let input = stream::unfold(queue, |mut queue| async move { Some((queue.recv().await?, queue)) }).boxed();
    let mut answers = link.stream_append(input, RPCOption::new(LIMIT)).await.unwrap();
    let mut follower = timeout(LIMIT, far.streams.recv()).await.unwrap().unwrap();
    assert!(
        timeout(Duration::from_millis(800), answers.next()).await.is_err(),
        "an idle stream was given up"
    );

    requests.send(heartbeat()).await.unwrap();
    assert_eq!(follower.reader.expect::<wire::AppendHeader>().await.unwrap().to, 2);
    follower.writer.send(&AppendAnswer::Matches(None)).await.unwrap();
    assert!(matches!(
        timeout(LIMIT, answers.next()).await.unwrap(),
        Some(Ok(Ok(None)))
    ));

    requests.send(heartbeat()).await.unwrap();
    let stalled = timeout(LIMIT, answers.next())
        .await
        .expect("a stalled stream was not given up");
    assert!(matches!(stalled, Some(Err(RPCError::Unreachable(_)))));
    assert!(answers.next().await.is_none());
}

#[tokio::test]
async fn an_empty_append_is_merged_into_the_next_append_or_else_sent_after_a_short_delay() {
    let cluster = Cluster::new("grove");
    let (_near, mut far, mut link) = link_to_silence(&cluster, Lane::Raft);
    let of = |entries: u64| {
        let entries = (0..entries)
            .map(|index| Entry {
                log_id: at(index),
                payload: EntryPayload::Blank,
            })
            .collect();
        AppendEntriesRequest { entries, ..heartbeat() }
    };
    let input = stream::iter([of(0), of(1), of(0), of(2), of(0)]).chain(stream::pending());
    let _answers = link.stream_append(input.boxed(), RPCOption::new(LIMIT)).await.unwrap();
    let mut follower = timeout(LIMIT, far.streams.recv()).await.unwrap().unwrap();
    for expected in [0, 1, 2, 0] {
        let header = timeout(LIMIT, follower.reader.expect::<wire::AppendHeader>())
            .await
            .unwrap()
            .unwrap();
        assert_eq!(header.entries, expected);
        for _ in 0..expected {
            follower.reader.next_body().await.unwrap();
        }
    }
}

#[tokio::test]
async fn an_empty_append_is_not_sent_if_heartbeats_carry_the_commit_index() {
    let cluster = Cluster::new("grove");
    let (_near, mut far, mut link) = link_to_silence(&cluster, Lane::Raft);
    link.deadlines.heartbeats_carry_commits = true;
    link.deadlines.silence = LIMIT;
    let (requests, queue) = tokio::sync::mpsc::channel(4);
    let input = stream::unfold(queue, |mut queue| async move { Some((queue.recv().await?, queue)) }).boxed();
    let mut answers = link.stream_append(input, RPCOption::new(LIMIT)).await.unwrap();
    let mut follower = timeout(LIMIT, far.streams.recv()).await.unwrap().unwrap();
    requests.send(heartbeat()).await.unwrap();
    timeout(LIMIT, follower.reader.expect::<wire::AppendHeader>())
        .await
        .expect("the first one is sent")
        .unwrap();
    follower.writer.send(&AppendAnswer::Matches(None)).await.unwrap();
    assert!(matches!(timeout(LIMIT, answers.next()).await, Ok(Some(Ok(Ok(None))))));
    requests.send(heartbeat()).await.unwrap();
    let sent = timeout(COMMIT_WAITS * 20, follower.reader.expect::<wire::AppendHeader>()).await;
    assert!(sent.is_err(), "the next heartbeat tells it");
}

#[tokio::test]
async fn an_append_stream_sends_its_held_request_after_the_input_ends() {
    let cluster = Cluster::new("grove");
    let (_near, mut far, link) = link_to_silence(&cluster, Lane::Raft);
    let (writer, _reader) = link.open(Channel::RaftAppend, LIMIT).await.unwrap();
    // Like openraft's streams, this stream panics if it is polled again after its end.
    let requests = stream::unfold(0..2, |mut left| async move { left.next().map(|_| (heartbeat(), left)) });
    send_appends(2, requests.boxed(), writer, Arc::default(), Deadlines::of(LIMIT, LIMIT)).await;
    let mut follower = timeout(LIMIT, far.streams.recv()).await.unwrap().unwrap();
    for _ in 0..2 {
        follower.reader.expect::<wire::AppendHeader>().await.unwrap();
    }
    assert!(follower.reader.next::<wire::AppendHeader>().await.unwrap().is_none());
}

#[tokio::test]
async fn heartbeats_reuse_one_stream_until_a_heartbeat_is_cancelled() {
    let cluster = Cluster::new("grove");
    let (_near, mut far, mut link) = link_to_silence(&cluster, Lane::Heartbeat);
    let mut send_heartbeat = async || {
        let mut answers = link
            .stream_append(stream::iter([heartbeat()]), RPCOption::new(LIMIT))
            .await
            .unwrap();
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
        let (answered, ()) = timeout(LIMIT, async { tokio::join!(send_heartbeat(), answer) })
            .await
            .expect("another stream");
        assert!(matches!(answered, Some(Ok(Ok(None)))));
    }
    let mut first = first.unwrap();
    let unanswered = async { first.reader.expect::<wire::AppendHeader>().await.unwrap() };
    tokio::select! {
        answer = send_heartbeat() => panic!("nobody answered: {answer:?}"),
        _ = unanswered => {} // This drops the pending heartbeat.
    }
    tokio::select! {
        answer = send_heartbeat() => panic!("the late answer of another: {answer:?}"),
        second = timeout(LIMIT, far.streams.recv()) => assert!(second.unwrap().is_some()),
    }
}

/// A snapshot of several chunks.
fn large_snapshot() -> openraft::Snapshot<CommittedLeaderId, Membership, Snapshot> {
    let mut state = pando_supervision::Cluster::default();
    for sequence in 1..=40 {
        let argument = format!("{sequence}{}", "x".repeat(60_000));
        let text = format!("name = 't{sequence}'\n[[children]]\nid = 'a'\ncommand = ['true', '{argument}']");
        let change = Change::Apply(
            pando_spec_file::read_text("t.toml", text.as_bytes(), &Default::default())
                .map(|sources| sources.spec)
                .unwrap(),
        );
        let write = Write {
            client: ClientId(1),
            sequence,
            lowest_unanswered: sequence,
            change,
            by: None,
        };
        apply(
            &mut state,
            Stamp {
                at: Duration::ZERO,
                wall: 0,
            },
            Command::Write(write),
        )
        .outcome
        .unwrap();
    }
    let folder = tempfile::tempdir().unwrap();
    let header = Header {
        applied: Some(at(9)),
        ..Header::default()
    };
    let snapshot = SnapshotStore::open(folder.path())
        .unwrap()
        .write(&header, &state)
        .unwrap();
    assert!(snapshot.size() > 2 * CHUNK_BYTES as u64);
    openraft::Snapshot {
        meta: header.meta(),
        snapshot,
    }
}

#[tokio::test]
async fn a_snapshot_of_several_chunks_arrives_and_is_installed() {
    let cluster = Cluster::new("grove");
    let leader = cluster.node("n1");
    let follower = TestVoter::start(&cluster, 2).await;
    let sent = large_snapshot();
    let mut link = network(&leader.peers, with_live_rules()).link(Lane::Raft, 2, &follower.member().1);
    let (_, state) = sent.snapshot.read().unwrap();
    link.full_snapshot(heartbeat().vote, sent, std::future::pending(), RPCOption::new(LIMIT))
        .await
        .unwrap();
    let installed = follower.published.borrow();
    assert!(installed.applied == Some(at(9)) && installed.cluster == state);
}

#[tokio::test]
async fn a_snapshot_ends_without_progress_and_when_it_is_cancelled() {
    let cluster = Cluster::new("grove");
    let (_near, mut far, mut link) = link_to_silence(&cluster, Lane::Raft);
    let vote = heartbeat().vote;
    let snapshot = large_snapshot();
    let never = std::future::pending();
    let sent = link.full_snapshot(vote, snapshot.clone(), never, RPCOption::new(LIMIT));
    let stalled = timeout(LIMIT, sent).await.expect("a stalled snapshot was not given up");
    assert!(matches!(stalled, Err(StreamingError::Unreachable(_))));

    let cancelled = std::future::ready(ReplicationClosed::new("told to"));
    let sent = link
        .full_snapshot(vote, snapshot, cancelled, RPCOption::new(LIMIT))
        .await;
    assert!(matches!(sent, Err(StreamingError::Closed(_))));
    let mut first = timeout(LIMIT, far.streams.recv()).await.unwrap().unwrap();
    assert!(matches!(
        first.reader.expect::<Envelope>().await.unwrap().request,
        Request::Snapshot(_)
    ));
    let cut = async { while first.reader.expect::<Chunk>().await.is_ok_and(|chunk| !chunk.last) {} };
    timeout(LIMIT, cut).await.expect("a cut snapshot goes on");
}

#[test]
fn deadlines_derive_from_the_election_timeout_and_only_frequent_heartbeats_carry_the_commit_index() {
    let [lan, wan] = [(50, 300), (500, 3_000)]
        .map(|(heartbeat, election)| Deadlines::of(Duration::from_millis(heartbeat), Duration::from_millis(election)));
    assert_eq!((lan.open, lan.silence), (Duration::from_millis(400), SHORTEST_SILENCE));
    assert_eq!(
        (lan.heartbeats_carry_commits, wan.heartbeats_carry_commits),
        (true, false)
    );
}

#[tokio::test]
async fn an_append_for_another_id_or_from_another_leader_is_refused_with_the_reason() {
    let cluster = Cluster::new("grove");
    let [_leader, follower, claimant] = TestVoter::led_by_first(&cluster).await;
    // The first request is for a Raft id that the follower does not have, as after a loss of its data. In the second,
    // n3 claims the Raft id of n1. The follower must refuse both.
    for (to, node, because) in [(7, 3, "is for Raft id 7"), (2, 1, "belongs to n1")] {
        let mut link = network(&claimant.peers, with_live_rules()).link(Lane::Raft, to, &follower.member().1);
        let vote = Vote {
            leader_id: LeaderId {
                term: 99,
                node_id: node,
            },
            committed: true,
        };
        let request = AppendEntriesRequest { vote, ..heartbeat() };
        let input = stream::iter([request]);
        let mut answers = link.stream_append(input, RPCOption::new(LIMIT)).await.unwrap();
        let refused = timeout(LIMIT, answers.next()).await.unwrap();
        let Some(Err(RPCError::Unreachable(why))) = refused else {
            panic!("{refused:?}")
        };
        assert!(why.to_string().contains(because), "{why}");
    }
}

#[tokio::test]
async fn below_the_oldest_live_rules_only_voters_that_know_them_are_asked_for_their_vote() {
    let cluster = Cluster::new("grove");
    let candidate = TestVoter::start(&cluster, 1).await;
    for (id, rules, is_asked) in [(2, 9, false), (3, 10, true)] {
        let voter = TestVoter::knowing(&cluster, id, rules).await;
        let network = network(&candidate.peers, candidate.published.clone());
        let request = VoteRequest::new(Vote::new(1, 1), None);
        let link = network.link(Lane::Raft, id, &voter.member().1);
        let answer = link.vote_call(Request::Vote(request.into()), LIMIT).await;
        assert_eq!(answer.is_ok(), is_asked, "{answer:?}");
    }
}
