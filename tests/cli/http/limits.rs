//! Tests that bad and excessive HTTP requests get an error, and change nothing.

use std::io::{Read, Write};
use std::net::TcpStream;

use pando_protocol::mail::{MAX_BATCH, MAX_PAYLOAD};
use pando_tests::cluster::{Options, SOON};
use pando_tests::wait::wait_until_blocking;

use super::{Curl, one_voter, spec, start};

#[tokio::test]
async fn malformed_and_oversized_requests_are_refused() {
    let Some((_cluster, curl)) = start(one_voter()).await else {
        return;
    };
    let slow = begin(&curl, "POST /v1/messages/t/w", 10);
    curl.call("GET /v1/nothing").problem("no-route");
    curl.call("GET /v1/stop/t").problem("wrong-method");
    for url in [
        "tree/T",
        "tree/%ff",
        "tree?limit=0",
        "tree?stale=perhaps",
        "events?after=x",
        "wait/t?timeout=1h",
    ] {
        curl.call(&format!("GET /v1/{url}")).problem("bad-request");
    }
    for deep in ["{\"a\":".repeat(100_000), format!("a = {}", "[".repeat(100_000))] {
        curl.send("PUT /v1/specs/t", deep).problem("bad-spec");
    }
    curl.ok("POST /v1/pause/t/w");
    for curl in [curl.clone(), curl.with(&["-H", "Transfer-Encoding: chunked"])] {
        curl.send("POST /v1/messages/t/w", vec![0; MAX_PAYLOAD + 1])
            .problem("too-large");
    }
    curl.send("POST /v1/lines/t/w", "x\n".repeat(MAX_BATCH + 1))
        .problem("too-large");
    curl.send(
        &format!("POST /v1/lines/t/w?header=a={}", "b".repeat(1_000)),
        "x\n".repeat(MAX_BATCH),
    )
    .problem("too-large");
    curl.send("POST /v1/messages/t/w", vec![0; MAX_PAYLOAD]).ok();
    curl.send("POST /v1/lines/t/w", "x\n".repeat(MAX_BATCH)).ok();
    curl.send(
        "PUT /v1/specs/t",
        spec().replace("retry_delay", "max_messages = 10001, retry_delay"),
    )
    .ok();
    curl.send("POST /v1/messages/t/w", "x").problem("mailbox-full");
    curl.ok("DELETE /v1/specs/t?dead_letter=true");
    let count = || curl.ok("DELETE /v1/dead-letters/t/w?dry_run=true");
    wait_until_blocking("the dead letters", SOON, count, |found| found["count"] == MAX_BATCH + 1);
    assert_eq!(curl.ok("DELETE /v1/dead-letters/t/w?all=true")["count"], MAX_BATCH + 1);

    let streams: Vec<_> = (0..256)
        .map(|_| begin(&curl, "GET /v1/events/stream?after=latest", 0))
        .inspect(|one| assert_eq!(status(one), "200"))
        .collect();
    curl.call("GET /v1/events/stream").problem("busy");
    assert_eq!(curl.call("GET /healthz").status, 200);
    drop(streams);
    wait_until_blocking(
        "room for a wait",
        SOON,
        || curl.call("GET /v1/events?after=latest&wait=1ms"),
        |answer| answer.status == 200,
    );
    assert_eq!(status(&slow), "408");
}

#[tokio::test]
async fn the_rate_limit_spares_health_checks() {
    let Some((_cluster, curl)) = start(Options {
        flags: vec!["--http-rate=1".into()],
        ..one_voter()
    })
    .await
    else {
        return;
    };
    let refused = wait_until_blocking(
        "the limit",
        SOON,
        || curl.call("GET /v1/nodes"),
        |answer| answer.status != 200,
    );
    refused.problem("rate-limited");
    assert_eq!(
        (refused.header("retry-after"), curl.call("GET /healthz").status),
        (Some("1"), 200)
    );
}

#[tokio::test]
async fn idle_connections_fill_a_port_only_until_they_are_closed() {
    let Some((_cluster, curl)) = start(one_voter()).await else {
        return;
    };
    let idle: Vec<_> = (0..512)
        .map(|_| TcpStream::connect(curl.base.trim_start_matches("http://")).unwrap())
        .collect();
    assert_eq!(curl.call("GET /healthz").status, 200);
    let is_closed = |mut one: &TcpStream| one.set_nonblocking(true).and_then(|()| one.read(&mut [0])).is_ok();
    assert!(
        idle.iter().any(is_closed),
        "the request did not wait for a free connection"
    );
}

/// Sends only the head of a request.
fn begin(curl: &Curl, line: &str, length: usize) -> TcpStream {
    let mut stream = TcpStream::connect(curl.base.trim_start_matches("http://")).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    let head = format!(
        "{line} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {}\r\nContent-Length: {length}\r\n\r\n",
        curl.flags[1]
    );
    stream.write_all(head.as_bytes()).unwrap();
    stream
}

fn status(mut stream: &TcpStream) -> String {
    let mut start = *b"HTTP/1.1 000";
    stream.read_exact(&mut start).unwrap();
    String::from_utf8_lossy(&start[9..]).into()
}
