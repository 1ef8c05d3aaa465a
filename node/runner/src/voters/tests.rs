//! Tests of the streams to a simulated voter, over real QUIC.

use std::net::UdpSocket;

use pando_client::quic::Tuning;
use pando_node_host::transport::IncomingStream;
use pando_node_host::transport::fixture::{Cluster, LIMIT, Node, reusable_address};
use pando_protocol::ids::SessionId;
use pando_protocol::mail::{Settlement, WorkerResult};
use pando_protocol::session::Observation;
use tokio::time::timeout;

use super::*;

const SESSION: SessionId = SessionId(1);

fn beat() -> RunnerMessage {
    RunnerMessage::Beat {
        session: SESSION,
        number: 7,
        answered: 6,
        answered_age: Duration::ZERO,
    }
}

/// A runner's report with a 2 MiB reply, so that a few of them fill the flow-control window of a stream.
fn settled(number: u64) -> RunnerMessage {
    let message = WorkerResult::Done {
        reply: Some(vec![0; 2 << 20].into()),
    };
    let observation = Observation::Settled(vec![Settlement {
        hand: number,
        word: message,
    }]);
    RunnerMessage::Observe {
        session: SESSION,
        number,
        observation,
    }
}

#[tokio::test]
async fn neither_unread_messages_nor_a_flood_of_others_delays_a_beat_or_its_answer() {
    let cluster = Cluster::new("grove");
    let near = cluster.node("n1");
    let mut far = cluster.node("n2");
    let voter: NodeName = "n2".parse().unwrap();
    let directory = Directory::new(BTreeMap::from([(voter.clone(), far.address.clone())]));
    let stop = CancellationToken::new();
    let (voters, mut events, _tasks) = connect(
        None,
        &pando_node_host::builds::own(1),
        &near.peers,
        &directory,
        &Detours::default(),
        LIMIT,
        &stop,
    );
    let mut streams: Vec<IncomingStream> = Vec::new();
    while streams.len() < 3 {
        streams.push(
            timeout(LIMIT, far.streams.recv())
                .await
                .expect("three streams")
                .unwrap(),
        );
    }
    streams.sort_by_key(|stream| stream.channel as u8);
    let [session, lease, mail] = &mut streams[..] else {
        unreachable!()
    };
    assert_eq!(
        [session.channel, lease.channel, mail.channel],
        [Channel::Session, Channel::Lease, Channel::Mail]
    );
    assert!(matches!(
        timeout(LIMIT, events.recv()).await,
        Ok(Some(VoterEvent::Connected(_)))
    ));

    // These messages exceed the window of the stream, and the test reads none of them.
    (1..=16).for_each(|number| voters.broadcast(&settled(number)));
    let blocked = async {
        while !voters.idle().is_empty() {
            tokio::task::yield_now().await;
        }
    };
    timeout(LIMIT, blocked).await.expect("words wait");
    voters.broadcast(&beat());
    assert_eq!(
        timeout(LIMIT, lease.reader.expect::<RunnerMessage>())
            .await
            .expect("a beat")
            .unwrap(),
        beat()
    );

    // The runner must still read the session stream, although its own writes on it are blocked. And a flood on the mail
    // stream must not delay the answer to a lease renewal.
    let flood = LeaderMessage::Applied {
        session: SESSION,
        through: 1,
    };
    session
        .writer
        .send(&LeaderMessage::Over { session: SESSION })
        .await
        .unwrap();
    let next = timeout(LIMIT, events.recv())
        .await
        .expect("a word on a stream that is blocked the other way");
    assert!(
        matches!(next, Some(VoterEvent::Message(_, LeaderMessage::Over { .. }))),
        "{next:?}"
    );
    let answer = LeaderMessage::Answer {
        session: SESSION,
        number: 7,
    };
    for _ in 0..EVENTS_WAITING / 2 {
        mail.writer.send(&flood).await.unwrap();
    }
    lease.writer.send(&answer).await.unwrap();
    let answered = async {
        while !matches!(
            events.recv().await,
            Some(VoterEvent::Message(_, LeaderMessage::Answer { .. }))
        ) {}
    };
    timeout(LIMIT, answered).await.expect("an answer");
    stop.cancel();
}

#[tokio::test]
async fn a_closed_mail_or_session_stream_is_reopened_without_closing_the_lease_stream() {
    let cluster = Cluster::new("grove");
    let near = cluster.node("n1");
    let mut far = cluster.node("n2");
    let voter: NodeName = "n2".parse().unwrap();
    let directory = Directory::new(BTreeMap::from([(voter, far.address.clone())]));
    let stop = CancellationToken::new();
    let (voters, mut events, _tasks) = connect(
        None,
        &pando_node_host::builds::own(1),
        &near.peers,
        &directory,
        &Detours::default(),
        LIMIT,
        &stop,
    );
    let mut streams: BTreeMap<u8, IncomingStream> = BTreeMap::new();
    while streams.len() < 3 {
        let stream = timeout(LIMIT, far.streams.recv())
            .await
            .expect("three streams")
            .unwrap();
        streams.insert(stream.channel as u8, stream);
    }
    let mut connected = async || {
        assert!(
            matches!(timeout(LIMIT, events.recv()).await, Ok(Some(VoterEvent::Connected(_)))),
            "not told"
        );
    };
    connected().await;
    for channel in [Channel::Mail, Channel::Session] {
        drop(streams.remove(&(channel as u8)));
        let again = timeout(LIMIT, far.streams.recv())
            .await
            .expect("another stream")
            .unwrap();
        assert_eq!(again.channel, channel);
        streams.insert(channel as u8, again);
        connected().await;
        voters.broadcast(&beat());
        let lease = streams.get_mut(&(Channel::Lease as u8)).unwrap();
        assert_eq!(
            timeout(LIMIT, lease.reader.expect::<RunnerMessage>())
                .await
                .expect("a beat")
                .unwrap(),
            beat()
        );
    }
    let session = streams.get_mut(&(Channel::Session as u8)).unwrap();
    assert_eq!(
        session.reader.expect::<RunnerMessage>().await.unwrap(),
        RunnerMessage::Build(pando_node_host::builds::own(1))
    );
    let holds = RunnerMessage::Holds {
        session: SESSION,
        hand: 3,
        window: None,
    };
    voters.broadcast(&holds);
    for channel in [Channel::Mail, Channel::Session] {
        let stream = streams.get_mut(&(channel as u8)).unwrap();
        assert_eq!(
            timeout(LIMIT, stream.reader.expect::<RunnerMessage>())
                .await
                .expect("a word")
                .unwrap(),
            holds
        );
    }
    stop.cancel();
}

#[tokio::test]
async fn a_node_takes_a_detour_if_one_voter_is_unreachable_but_not_after_an_outage_of_all_voters() {
    let cluster = Cluster::new("grove");
    let near = cluster.node("n1");
    let addresses = ["n2", "n3"].map(|name| (name, reusable_address().to_string()));
    let named = addresses
        .clone()
        .map(|(name, address)| (name.parse().unwrap(), address));
    let stop = CancellationToken::new();
    let _links = connect(
        None,
        &pando_node_host::builds::own(1),
        &near.peers,
        &Directory::new(named.into()),
        &Detours::default(),
        LIMIT,
        &stop,
    );
    let (voters, streams) = reached_directly(&cluster, &addresses).await;
    for voter in &voters {
        voter.stop.cancel();
    }
    drop((voters, streams));
    // The outage outlasts the first dials.
    tokio::time::sleep(Tuning::lan().dial + REDIAL * 3).await;
    let (mut voters, _streams) = reached_directly(&cluster, &addresses).await;

    voters[0].stop.cancel();
    let detour = timeout(LIMIT, voters[1].streams.recv()).await.unwrap().unwrap();
    assert_eq!(detour.channel, Channel::Forward);
    stop.cancel();
}

/// Starts these voters, and expects the three streams of a runner at each.
async fn reached_directly(cluster: &Cluster, addresses: &[(&str, String)]) -> (Vec<Node>, Vec<IncomingStream>) {
    let until_free = async {
        while addresses.iter().any(|(_, address)| UdpSocket::bind(address).is_err()) {
            tokio::time::sleep(REDIAL).await;
        }
    };
    timeout(LIMIT, until_free).await.expect("free ports");
    let mut voters = Vec::from_iter(addresses.iter().map(|(name, address)| cluster.node_at(name, address)));
    let mut streams = Vec::new();
    for voter in &mut voters {
        for _ in 0..3 {
            let stream = timeout(LIMIT, voter.streams.recv()).await.unwrap().unwrap();
            assert_ne!(stream.channel, Channel::Forward);
            streams.push(stream);
        }
    }
    (voters, streams)
}
