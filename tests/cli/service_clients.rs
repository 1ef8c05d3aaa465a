//! Tests who may connect to a service, how the child learns client addresses, and how clients wait for it.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use pando_protocol::view::State;
use pando_tests::cluster::{Cluster, Options, SOON, free_socket, send};
use pando_tests::needs;
use pando_tests::wait::{wait_until, wait_until_blocking};
use rustix::process::Signal;

use super::health_checks::shows;
use super::{pando, spec_file};

/// Answers each line with its process id and that line. It closes the connection after `refuse`, and takes 2 s for `slow`.
/// For an HTTP request, it answers 200 only if the request has the right headers and no file has the name of its index.
const SERVER: &str = r#"
import os, socket, threading, time
def serve(client):
    with client, client.makefile("rb") as lines:
        for line in lines:
            if line.startswith(b"GET "):
                head = b"".join(iter(lines.readline, b"\r\n")).lower()
                is_well = head.count(b"host:") == 1 and b"host: shop\r" in head and not os.path.exists(os.environ["PANDO_INDEX"])
                return client.sendall(b"HTTP/1.0 %d X\r\n\r\n" % (200 if is_well else 503))
            time.sleep(2 * (line == b"slow\n"))
            if not (line.startswith(b"PROXY") and "QUIET" in os.environ):
                client.sendall(b"%d %s" % (os.getpid(), line))
            if line == b"refuse\n":
                return
host = os.environ.get("HOST", "127.0.0.1")
listener = socket.create_server((host, int(os.environ["PORT"])), family=socket.AF_INET6 if ":" in host else socket.AF_INET, backlog=1)
while True:
    threading.Thread(target=serve, args=listener.accept()[:1], daemon=True).start()
"#;

struct Service {
    cluster: Cluster,
    address: SocketAddr,
}

impl Service {
    /// `None` if Python is missing. `service` and `keys` go into the spec.
    async fn start(agents: usize, service: &str, keys: &str) -> Option<Self> {
        Self::with(
            Options {
                voters: 1,
                agents,
                http: true,
                ..Options::default()
            },
            service,
            keys,
        )
        .await
    }

    async fn with(options: Options, service: &str, keys: &str) -> Option<Self> {
        if !needs::programs(&["python3"]) {
            return None;
        }
        let started = Self {
            cluster: Cluster::with(options).await,
            address: free_socket(),
        };
        started.cluster.apply(&started.spec(service, keys)).await;
        started.cluster.whole("/t").await;
        started.cluster.service_entry().await;
        Some(started)
    }

    fn spec(&self, service: &str, keys: &str) -> String {
        format!(
            "name = 't'\n[[children]]\nid = 'web'\ncommand = ['python3', '-c', '{q}{SERVER}{q}']\ncwd = {:?}\n\
             ports.main = 'auto'\nservice = {{ port = {}, {service} }}\n{keys}",
            self.cluster.folder(),
            self.address.port(),
            q = "''"
        )
    }

    fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).unwrap()
    }

    async fn connect_from(&self, source: &str) -> io::Result<TcpStream> {
        let socket = tokio::net::TcpSocket::new_v4()?;
        socket.bind(format!("{source}:0").parse().unwrap())?;
        let client = socket.connect(self.address).await?.into_std()?;
        client.set_nonblocking(false).map(|()| client)
    }

    async fn until_metric(&self, name: &str, label: &str, holds: fn(f64) -> bool) {
        let (node, series) = (
            self.cluster.service_entry().await,
            format!("pando_service_{name}{{path=\"/t/web\",{label}}}"),
        );
        let read = async || self.cluster.get(&node, "/metrics").await.unwrap().sample(&series);
        wait_until(&series, SOON, read, |value| value.is_some_and(holds)).await;
    }
}

/// Sends a line, and returns the process id and the text of the first line that comes back.
fn exchange(mut client: &TcpStream, line: &str) -> io::Result<(u32, String)> {
    client.set_read_timeout(Some(SOON))?;
    client.write_all(line.as_bytes())?;
    let mut answer = String::new();
    BufReader::new(client).read_line(&mut answer)?;
    let (pid, text) = answer.split_once(' ').ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok((pid.parse().unwrap(), text.into()))
}

const LISTENS: &str = "ready = { tcp = true, within = '60s' }";

#[tokio::test]
async fn only_allowed_clients_connect_and_the_child_learns_their_address_on_any_node() {
    let (terms, keys) = ("proxy_protocol = true, allow = ", format!("count = 2\n{LISTENS}"));
    let Some(mut service) = Service::start(1, &format!("{terms}['127.0.0.2/31']"), &keys).await else {
        return;
    };
    assert_ne!(
        service.cluster.home("/t/web/0").await,
        service.cluster.home("/t/web/1").await
    );
    let mut workers = std::collections::BTreeSet::new();
    let ask = async || {
        let client = service.connect_from("127.0.0.3").await.unwrap();
        let (pid, header) = exchange(&client, "").unwrap();
        let (from, to) = (client.local_addr().unwrap().port(), service.address.port());
        assert_eq!(header, format!("PROXY TCP4 127.0.0.3 127.0.0.1 {from} {to}\r\n"));
        workers.insert(pid);
        workers.len()
    };
    wait_until("both workers to answer", SOON, ask, |count| *count == 2).await;
    let stranger = async || {
        service
            .connect_from("127.0.0.4")
            .await
            .and_then(|client| exchange(&client, ""))
    };
    assert_eq!(stranger().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    service
        .until_metric("resets_total", "reason=\"not_allowed\"", |count| count == 1.0)
        .await;

    // A new list restarts nothing.
    service
        .cluster
        .apply(&service.spec(&format!("{terms}'127.0.0.4'"), &keys))
        .await;
    let (pid, _) = wait_until("the new list", SOON, stranger, Result::is_ok).await.unwrap();
    assert!(workers.contains(&pid));
    let entry = service.cluster.service_entry().await;
    assert!(
        service
            .cluster
            .node(&entry)
            .log_tail(10_000)
            .contains("not in service.allow")
    );

    spec_file(&service.cluster, "open.toml", &service.spec("wait = '1s'", &keys));
    assert!(
        pando(&service.cluster, "diff open.toml")
            .with_code(0)
            .stdout
            .contains("service.proxy_protocol")
    );
}

#[tokio::test]
async fn a_restart_waits_for_an_answer_but_not_for_an_idle_connection() {
    let Some(service) = Service::start(0, "drain = '30s', wait = '60s'", LISTENS).await else {
        return;
    };
    let (idle, mut busy) = (service.connect(), service.connect());
    let (old, _) = exchange(&idle, "hello\n").unwrap();
    exchange(&busy, "hello\n").unwrap();
    service
        .until_metric("connections", "state=\"open\"", |count| count == 2.0)
        .await;
    busy.write_all(b"slow\n").unwrap();
    let began = Instant::now();
    service.cluster.done(&["restart", "/t/web"]);
    assert_eq!(exchange(&busy, "").unwrap(), (old, "slow\n".into()));
    let next = || exchange(&service.connect(), "hello\n").unwrap().0;
    wait_until_blocking("the new run to answer", SOON, next, |pid| *pid != old);
    assert!(
        began.elapsed() < Duration::from_secs(30),
        "the idle connection has used up the drain"
    );
}

#[tokio::test]
async fn a_restart_does_not_count_towards_the_service_wait_timeout_and_a_connection_reset_is_counted() {
    let Some(service) = Service::start(0, "drain = '1h', wait = '60s'", &format!("count = 1\n{LISTENS}")).await else {
        return;
    };
    let holding = service.connect();
    exchange(&holding, "hello\n").unwrap();
    service.cluster.done(&["restart", "/t/web/0"]);
    let is_waiting = |client: &TcpStream| {
        client.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
        let mut writer = client;
        writer.write_all(b"hello\n").is_ok()
            && client
                .peek(&mut [0])
                .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    };
    let waiting = wait_until_blocking("a client to wait", SOON, || service.connect(), is_waiting);
    service
        .until_metric("connections", "state=\"waiting\"", |count| count >= 1.0)
        .await;

    // With this, the client would be overdue at once if the time of the stop counted.
    service
        .cluster
        .apply(&service.spec("drain = '1h', wait = '100ms'", &format!("count = 1\n{LISTENS}")))
        .await;
    assert!((0..3).all(|_| is_waiting(&waiting)));
    service.cluster.done(&["stop", "/t/web/0"]);
    drop(holding);
    service
        .until_metric("resets_total", "reason=\"no_worker\"", |count| count >= 1.0)
        .await;
}

#[tokio::test]
async fn a_worker_with_a_full_backlog_is_passed_over_for_its_neighbour() {
    let Some(service) = Service::start(0, "wait = '1h'", &format!("count = 2\n{LISTENS}")).await else {
        return;
    };
    let frozen = service.cluster.row("/t/web/0").await.pid.unwrap();
    let port = || pando(&service.cluster, "where /t/web --output json").json()[0]["ports"]["main"].as_u64();
    let port = wait_until_blocking("its port", SOON, port, Option::is_some).unwrap();
    send(frozen, Signal::STOP);
    let direct = SocketAddr::from(([127, 0, 0, 1], port as u16));
    let fill = || TcpStream::connect_timeout(&direct, Duration::from_millis(500)).ok();
    let _backlog: Vec<_> = std::iter::from_fn(fill).collect();
    (0..4).for_each(|_| assert_ne!(exchange(&service.connect(), "hello\n").unwrap().0, frozen));
}

#[tokio::test]
async fn a_client_can_read_an_early_answer_to_its_upload_before_the_connection_is_reset() {
    let Some(service) = Service::start(1, "wait = '60s'", &format!("count = 2\n{LISTENS}")).await else {
        return;
    };
    for _ in 0..4 {
        let (mut client, began) = (service.connect(), Instant::now());
        client.write_all(b"refuse\n").unwrap();
        io::copy(&mut io::repeat(0).take(u64::MAX), &mut client).unwrap_err();
        assert!(began.elapsed() >= Duration::from_millis(250));
        assert_eq!(exchange(&client, "").unwrap().1, "refuse\n");
    }
}

#[tokio::test]
async fn clients_beyond_the_limit_show_in_the_metrics_and_in_the_status() {
    // The node forwards 200 / 8 = 25 connections, and one service may have 18 of them.
    let prefix = |_: &str| {
        ["sh", "-c", "ulimit -n 200 && exec \"$@\"", "sh"]
            .map(String::from)
            .into()
    };
    let options = Options {
        voters: 1,
        http: true,
        prefix,
        ..Options::default()
    };
    let Some(service) = Service::with(options, "wait = '60s'", LISTENS).await else {
        return;
    };
    let clients: Vec<_> = (0..30).map(|_| service.connect()).collect();
    service
        .until_metric("connections", "state=\"queued\"", |count| count == 12.0)
        .await;
    shows(
        &service.cluster,
        "status",
        "limit of connections, so new clients of /t/web wait",
    )
    .await;
    drop(clients);
    service
        .until_metric("connections", "state=\"queued\"", |count| count == 0.0)
        .await;
}

#[tokio::test]
async fn http_checks_use_the_proxy_protocol_and_a_worker_that_is_no_longer_ready_gets_no_clients() {
    let host = if TcpListener::bind("[::1]:0").is_ok() {
        "::1"
    } else {
        "127.0.0.1"
    };
    let keys = format!(
        "count = 2\nenv = {{ HOST = '{host}', QUIET = 1 }}\n\
         ready = {{ http = '/', headers.Host = 'shop', within = '60s', timeout = '30s', every = '50ms', failures = 2 }}"
    );
    let Some(service) = Service::start(0, "proxy_protocol = 'v1'", &keys).await else {
        return;
    };
    let (cluster, before) = (&service.cluster, service.cluster.row("/t/web/0").await);
    let reaches_it = || (0..6).any(|_| Some(exchange(&service.connect(), "hello\n").unwrap().0) == before.pid);
    spec_file(cluster, "0", "");
    shows(cluster, "explain /t/web/0", "the readiness check got HTTP 503").await;
    assert_eq!(
        (cluster.row("/t/web/0").await.state, cluster.row("/t/web").await.alive),
        (State::Started, 1)
    );
    wait_until_blocking("the worker to get no clients", SOON, reaches_it, |reaches| !reaches);
    std::fs::remove_file(cluster.folder().join("0")).unwrap();
    wait_until_blocking("the same process to get clients again", SOON, reaches_it, |reaches| {
        *reaches
    });

    // The verdict ends with the key.
    spec_file(cluster, "0", "");
    shows(cluster, "explain /t/web/0", "the readiness check got HTTP 503").await;
    cluster
        .apply(&service.spec(
            "proxy_protocol = 'v1'",
            &keys.replace(", every = '50ms', failures = 2", ""),
        ))
        .await;
    wait_until_blocking("the same process to get clients again", SOON, reaches_it, |reaches| {
        *reaches
    });
}
