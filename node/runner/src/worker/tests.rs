//! Tests of the connection to a worker, with real sockets and simulated workers.

use pando_node_telemetry::traces::Traces;
use pando_protocol::mail::{Headers, Readiness, Word};
use pando_protocol::worker::{FromWorker, Line, MAX_LINE_TO_WORKER, ToWorker};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;

use super::socket::SocketFolder;
use super::*;
use crate::messages::{KillReason, Remains};

const SOON: Duration = Duration::from_secs(20);
const RUN: Incarnation = Incarnation(1);

struct Played {
    handle: WorkerHandle,
    reports: mpsc::UnboundedReceiver<(Incarnation, RunReport)>,
    held_up: watch::Sender<bool>,
    stream: UnixStream,
    lines: Lines,
    path: std::path::PathBuf,
    _data: TempDir,
}

impl Played {
    /// A worker that has connected and sent this line.
    async fn with(limits: WorkerLimits, said: &str) -> Self {
        let data = tempfile::tempdir().unwrap();
        let socket = SocketFolder::open(data.path(), "mark")
            .unwrap()
            .listen(&pando_node_host::disk::Disk::new(data.path()))
            .await
            .unwrap();
        let (path, (report, reports)) = (socket.path().to_owned(), mpsc::unbounded_channel());
        let held_up = watch::Sender::new(false);
        let handle = WorkerHandle::open(
            socket,
            limits,
            &"/t/w".parse().unwrap(),
            RUN,
            report,
            held_up.subscribe(),
            Handling::new(Traces::off()),
        );
        handle.begun();
        let stream = UnixStream::connect(&path).await.unwrap();
        let lines = Lines::of(MAX_LINE_TO_WORKER);
        let mut played = Self { handle, reports, held_up, stream, lines, path, _data: data };
        played.say(said).await;
        played
    }

    async fn ready() -> Self {
        let mut played = Self::with(limits(SOON * 9), r#"{"type":"ready","starts":true}"#).await;
        assert!(matches!(played.outputs().await, RunReport::WorkerReady(_)));
        played
    }

    async fn say(&mut self, line: &str) {
        self.stream.write_all(format!("{line}\n").as_bytes()).await.unwrap();
    }

    async fn outputs(&mut self) -> RunReport {
        match timeout(SOON, self.reports.recv()).await {
            Ok(Some((RUN, word))) => word,
            other => panic!("{other:?} instead of a word of the handle"),
        }
    }

    async fn heard(&mut self) -> ToWorker {
        loop {
            match self.lines.next_line() {
                Some(Line::Whole(line)) => return ToWorker::parse(line).unwrap(),
                Some(Line::TooLong) => panic!("a line that is too long"),
                None => {}
            }
            timeout(SOON, self.stream.readable()).await.expect("a line").unwrap();
            let mut bytes = vec![0; READ_BYTES];
            match self.stream.try_read(&mut bytes) {
                Ok(0) => panic!("the node closed the socket"),
                Ok(count) => self.lines.push(&bytes[..count]),
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock),
            }
        }
    }
}

fn limits(handling_timeout: Duration) -> WorkerLimits {
    WorkerLimits { handling_timeout, prefetch: 10_000, makes_ready: true, is_in_pool: false }
}

fn hand(number: u64, bytes: usize) -> Hand {
    Hand {
        number,
        worker: "/t/a".parse().unwrap(),
        incarnation: RUN,
        id: format!("m{number}"),
        attempt: 1,
        life: 1,
        asks: true,
        headers: Headers::new(),
        payload: vec![b'x'; bytes].into(),
    }
}

#[tokio::test]
async fn many_messages_go_to_a_worker_and_their_settlements_come_back_in_order() {
    let mut played = Played::ready().await;
    played.handle.deliver((1..=5_000).map(|number| hand(number, 100)).collect());
    let mut said = Vec::new();
    for number in 1..=5_000 {
        let ToWorker::Message(message) = played.heard().await else { panic!("no message") };
        assert_eq!(message.id, format!("m{number}"));
        FromWorker::Done { ids: vec![message.id], reply: None }.write(&mut said);
    }
    played.stream.write_all(&said).await.unwrap();
    let (mut settled, mut words) = (Vec::new(), 0);
    while settled.len() < 5_000 {
        let RunReport::Settled(batch) = played.outputs().await else { panic!("no settlements") };
        settled.extend(batch.into_iter().map(|settlement| settlement.hand));
        words += 1;
    }
    assert_eq!(settled, (1..=5_000).collect::<Vec<_>>());
    assert!(words <= 100, "{words} words for 5,000 settlements");
}

#[tokio::test]
async fn megabytes_without_an_end_of_line_are_dropped_and_end_in_a_verdict() {
    let mut played = Played::ready().await;
    let (megabyte, mut sent) = (vec![b'x'; 1 << 20], 0);
    // The node keeps reading until it decides to kill the worker.
    while sent < 12 * (MAX_LINE >> 20) {
        played.stream.write_all(&megabyte).await.unwrap();
        sent += 1;
    }
    let RunReport::Kill(KillReason::InvalidLines(why)) = played.outputs().await else { panic!("no verdict") };
    assert!(why.contains("a line of more than"), "{why}");
    let ToWorker::Error { error } = played.heard().await else { panic!("no error") };
    assert_eq!(error, why);
}

#[tokio::test]
async fn nonsense_and_what_is_not_held_are_answered() {
    let mut played = Played::ready().await;
    for (line, expected) in [
        ("good morning", "no JSON object"),
        (r#"{"type":"dance"}"#, "unknown type"),
        (r#"{"type":"done","id":"m1"}"#, "not held"),
    ] {
        played.say(line).await;
        let ToWorker::Error { error } = played.heard().await else { panic!("no error") };
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_worker_that_hangs_and_one_that_idles_are_told_of_in_time() {
    for (started, expected) in [(true, "Hung"), (false, "Idle")] {
        let limit = Duration::from_millis(50);
        let mut played = Played::with(limits(limit), r#"{"type":"ready","starts":true}"#).await;
        assert!(matches!(played.outputs().await, RunReport::WorkerReady(_)));
        played.handle.deliver(vec![hand(1, 1), hand(2, 1)]);
        if started {
            played.heard().await;
            played.say(r#"{"type":"started","id":"m1"}"#).await;
        }
        let RunReport::Kill(verdict) = played.outputs().await else { panic!("no verdict") };
        assert!(format!("{verdict:?}").starts_with(expected), "{verdict:?}");
        played.handle.ended();
        let RunReport::Closed(remains) = played.outputs().await else { panic!("not closed") };
        assert_eq!(remains.blamed, if started { vec![1] } else { vec![] });
    }
}

#[tokio::test]
async fn a_worker_that_closes_its_socket_is_told_of_and_its_end_names_what_it_started() {
    let mut played = Played::ready().await;
    played.handle.deliver(vec![hand(1, 1), hand(2, 1)]);
    played.heard().await;
    played.say(r#"{"type":"started","id":"m1"}"#).await;
    played.stream.shutdown().await.unwrap();
    assert!(matches!(played.outputs().await, RunReport::Kill(KillReason::Closed)));
    played.handle.ended();
    let RunReport::Closed(remains) = played.outputs().await else { panic!("not closed") };
    assert_eq!(remains, Remains { started: vec![1], blamed: vec![1], unstarted: vec![], refused: None });
}

#[tokio::test]
async fn stop_is_said_before_the_on_worker_event_so_and_what_is_settled_until_the_end_counts() {
    let mut played = Played::ready().await;
    played.handle.deliver(vec![hand(1, 1), hand(2, 1)]);
    let ToWorker::Message(_) = played.heard().await else { panic!("no message") };
    let ToWorker::Message(_) = played.heard().await else { panic!("no message") };
    let grace = Some(SOON);
    played.handle.stop(grace);
    assert!(matches!(played.outputs().await, RunReport::StopSent(most) if most == grace));
    assert_eq!(played.heard().await, ToWorker::Stop);
    played.say(r#"{"type":"done","id":"m1"}"#).await;
    played.say(r#"{"type":"returned","id":"m2"}"#).await;
    // The worker's processes are gone before the node has read these lines.
    let Played { handle, mut reports, stream, .. } = played;
    drop(stream);
    handle.ended();
    let mut settled = Vec::new();
    loop {
        match timeout(SOON, reports.recv()).await.expect("the end") {
            Some((_, RunReport::Settled(batch))) => settled.extend(batch),
            Some((_, RunReport::Closed(remains))) => {
                assert_eq!(remains, Remains::default());
                break;
            }
            other => panic!("{other:?}"),
        }
    }
    let words: Vec<_> = settled.into_iter().map(|settlement| (settlement.hand, settlement.word)).collect();
    assert_eq!(words, [(1, Word::Done { reply: None }), (2, Word::Returned)]);
}

#[tokio::test]
async fn a_worker_that_does_not_read_holds_up_neither_its_stop_nor_its_end() {
    let mut played = Played::ready().await;
    played.handle.deliver((1..=100).map(|number| hand(number, 1 << 20)).collect());
    played.handle.stop(None);
    assert!(matches!(played.outputs().await, RunReport::StopSent(None)));
    played.handle.ended();
    let RunReport::Closed(remains) = played.outputs().await else { panic!("not closed") };
    assert_eq!(remains, Remains { unstarted: vec![1], ..Remains::default() }, "it started nothing");
}

#[tokio::test]
async fn there_is_one_connection_and_the_socket_is_gone_with_it() {
    let played = Played::ready().await;
    assert!(!played.path.exists());
    assert!(UnixStream::connect(&played.path).await.is_err());
}

#[tokio::test]
async fn a_worker_that_never_came_leaves_no_socket() {
    let data = tempfile::tempdir().unwrap();
    let socket = SocketFolder::open(data.path(), "mark")
        .unwrap()
        .listen(&pando_node_host::disk::Disk::new(data.path()))
        .await
        .unwrap();
    let (path, (report, mut reports)) = (socket.path().to_owned(), mpsc::unbounded_channel());
    let handle = WorkerHandle::open(
        socket,
        limits(SOON),
        &"/t/w".parse().unwrap(),
        RUN,
        report,
        watch::channel(false).1,
        Handling::new(Traces::off()),
    );
    handle.ended();
    let closed = timeout(SOON, reports.recv()).await.expect("the end");
    assert!(matches!(closed, Some((RUN, RunReport::Closed(_)))));
    timeout(SOON, reports.recv()).await.expect("the end of the task");
    assert!(!path.exists());
}

#[tokio::test]
async fn the_rust_client_works_through_what_it_is_given() {
    use pando_protocol::worker::{Failure, Worker};
    let data = tempfile::tempdir().unwrap();
    let socket = SocketFolder::open(data.path(), "mark")
        .unwrap()
        .listen(&pando_node_host::disk::Disk::new(data.path()))
        .await
        .unwrap();
    let (path, (report, mut reports)) = (socket.path().to_owned(), mpsc::unbounded_channel());
    let handle = WorkerHandle::open(
        socket,
        limits(SOON),
        &"/t/w".parse().unwrap(),
        RUN,
        report,
        watch::channel(false).1,
        Handling::new(Traces::off()),
    );
    handle.begun();
    let worker = Worker::connect_to(&path).await.unwrap().starts(true).prefetch(50).concurrency(4);
    let working = tokio::spawn(worker.run(async |message| match message.id.as_str() {
        "m3" => Err(Failure::retry("three")),
        "m4" => Err(Failure::reject("four")),
        "m5" => Err("five".parse::<i32>().unwrap_err().into()),
        id => Ok(format!("did {id}")),
    }));
    let mut outputs = async || timeout(SOON, reports.recv()).await.expect("a word").expect("the task");
    assert!(matches!(outputs().await, (RUN, RunReport::WorkerReady(Readiness { starts: true, prefetch: 50 }))));
    handle.deliver((1..=1_000).map(|number| hand(number, 10)).collect());
    let mut settled = std::collections::BTreeMap::new();
    while settled.len() < 1_000 {
        let (_, RunReport::Settled(batch)) = outputs().await else { panic!("no settlements") };
        settled.extend(batch.into_iter().map(|settlement| (settlement.hand, settlement.word)));
    }
    assert_eq!(settled[&1], Word::Done { reply: Some("did m1".into()) });
    assert_eq!(settled[&3], Word::Failed { error: "three".into() });
    assert_eq!(settled[&4], Word::Rejected { error: "four".into() });
    assert!(matches!(&settled[&5], Word::Failed { error } if error.contains("invalid digit")));
    handle.stop(None);
    timeout(SOON, working).await.expect("it ends when it is outputs to").unwrap().unwrap();
}

#[tokio::test]
async fn a_handler_that_says_progress_and_ends_at_once_costs_its_worker_nothing() {
    use pando_protocol::worker::{Failure, Message, Worker};
    use tokio::io::{AsyncBufReadExt, BufReader};
    let data = tempfile::tempdir().unwrap();
    let socket = data.path().join("socket");
    let node = tokio::net::UnixListener::bind(&socket).unwrap();
    let worker = Worker::connect_to(&socket).await.unwrap().starts(true);
    let progress = worker.progress();
    let working = tokio::spawn(worker.run(move |message| {
        progress.say("m0");
        progress.say(&message.id);
        async { Ok::<(), Failure>(()) }
    }));
    let (mut stream, _) = node.accept().await.unwrap();
    let Hand { id, attempt, life, headers, payload, .. } = hand(1, 1);
    let message = ToWorker::Message(Message { id: id.clone(), attempt, life, payload, headers });
    let mut said = Vec::new();
    message.write(&mut said);
    stream.write_all(&said).await.unwrap();
    let mut lines = BufReader::new(&mut stream).lines();
    for expected in [
        FromWorker::Ready { starts: true, prefetch: None, concurrency: Some(1) },
        FromWorker::Started { id: id.clone() },
        FromWorker::Progress { id: id.clone() },
        FromWorker::Done { ids: vec![id], reply: None },
    ] {
        let line = timeout(SOON, lines.next_line()).await.expect("a line").unwrap().expect("a line");
        assert_eq!(FromWorker::parse(line.as_bytes()).unwrap(), expected);
    }
    drop(stream);
    timeout(SOON, working).await.expect("it ends with its node").unwrap().unwrap();
}

/// A worker that has received this many messages.
async fn holding(messages: u64) -> Played {
    let mut played = Played::ready().await;
    played.handle.deliver((1..=messages).map(|number| hand(number, 1)).collect());
    for _ in 0..messages {
        assert!(matches!(played.heard().await, ToWorker::Message(_)));
    }
    played
}

fn settled_of(word: RunReport) -> Vec<u64> {
    match word {
        RunReport::Settled(settlements) => settlements.into_iter().map(|settlement| settlement.hand).collect(),
        other => panic!("{other:?} instead of settlements"),
    }
}

#[tokio::test]
async fn a_worker_that_is_held_up_is_not_read_until_it_may_go_on() {
    let mut played = holding(2).await;
    played.held_up.send_replace(true);
    played.say(r#"{"type":"done","id":"m1"}"#).await;
    // The task handles this delivery after the pause, so receiving it shows that the pause is in effect.
    played.handle.deliver(vec![hand(3, 1)]);
    assert!(matches!(played.heard().await, ToWorker::Message(_)), "it is still given what there is");
    assert!(played.reports.try_recv().is_err());
    played.held_up.send_replace(false);
    assert_eq!(settled_of(played.outputs().await), [1]);
}

#[tokio::test]
async fn what_a_worker_said_while_it_was_held_up_counts_though_it_ends() {
    let mut played = holding(2).await;
    played.held_up.send_replace(true);
    played.say(r#"{"type":"done","id":"m2"}"#).await;
    played.handle.ended();
    drop(played.stream);
    let next =
        async |reports: &mut mpsc::UnboundedReceiver<(Incarnation, RunReport)>| match timeout(SOON, reports.recv())
            .await
        {
            Ok(Some((RUN, word))) => word,
            other => panic!("{other:?} instead of a word of the handle"),
        };
    assert_eq!(settled_of(next(&mut played.reports).await), [2]);
    assert!(matches!(next(&mut played.reports).await, RunReport::Closed(_)));
}

#[tokio::test]
async fn a_worker_that_stops_is_read_though_all_are_held_up() {
    let mut played = holding(1).await;
    played.held_up.send_replace(true);
    played.handle.stop(None);
    assert!(matches!(played.outputs().await, RunReport::StopSent(None)));
    played.say(r#"{"type":"done","id":"m1"}"#).await;
    assert_eq!(settled_of(played.outputs().await), [1]);
}
