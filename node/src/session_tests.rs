//! Tests that need both halves of a session: the leader's and the runner's.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pando_node_consensus::sessions::stream;
use pando_node_host::directory::Directory;
use pando_node_host::transport::IncomingStream;
use pando_node_host::transport::detour::Detours;
use pando_node_host::transport::fixture::{Cluster, LIMIT};
use pando_node_runner::voters::{VoterEvent, connect};
use pando_protocol::codec::FRAME_LIMIT;
use pando_protocol::ids::{Incarnation, SessionId};
use pando_protocol::message::Channel;
use pando_protocol::session::{Desired, Ending, LeaderMessage, Wanted};
use pando_protocol::spec::{Command, ProcessSpec};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

const SESSION: SessionId = SessionId(1);

#[tokio::test]
async fn a_desired_state_larger_than_a_frame_arrives_complete() {
    let cluster = Cluster::new("grove");
    let near = cluster.node("n1");
    let mut far = cluster.node("n2");
    let directory = Directory::new(BTreeMap::from([("n2".parse().unwrap(), far.address.clone())]));
    let stop = CancellationToken::new();
    let (_voters, mut received, _tasks) = connect(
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
    let at = streams
        .iter()
        .position(|stream| stream.channel == Channel::Session)
        .unwrap();
    let session = streams.remove(at);
    let command = Command {
        program: "true".into(),
        args: vec!["x".repeat(FRAME_LIMIT / 10)],
    };
    let spec = Arc::new(ProcessSpec::new(command));
    let path = |number: u64| format!("/t/a{number}").parse().unwrap();
    let run = (0..25).map(|number| {
        let path = path(number);
        let incarnation = Incarnation(number);
        let spec = spec.clone();
        Wanted {
            path,
            incarnation,
            after: None,
            delay: Duration::ZERO,
            spec,
        }
    });
    let end = (25..30).map(|number| Ending {
        path: path(number),
        incarnation: Incarnation(number),
        stop: None,
    });
    let message = LeaderMessage::Desired(Desired {
        session: SESSION,
        index: 7,
        run: run.collect(),
        end: end.collect(),
    });
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(stream::write(session.writer, receiver));
    for _ in 0..2 {
        sender.send(message.clone()).await.unwrap();
        let next = async {
            loop {
                if let VoterEvent::Message(_, message) = received.recv().await.expect("a word") {
                    return message;
                }
            }
        };
        assert_eq!(timeout(LIMIT, next).await.expect("it is told"), message);
    }
    stop.cancel();
}
