//! Fuzzes the lines between a worker and its node, in both directions.

use std::fmt::Debug;

use pando_protocol::worker::{Extensions, FromWorker, Line, Lines, ToWorker};

use super::Parser;

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "from-worker",
        read: from_worker,
        seeds: |_, _| FROM_WORKER.map(Vec::from).into(),
    },
    Parser {
        name: "to-worker",
        read: to_worker,
        seeds: |_, _| TO_WORKER.map(Vec::from).into(),
    },
    Parser {
        name: "stream",
        read: stream,
        seeds: |_, _| vec![format!("\x05{}", FROM_WORKER.join("\n")).into()],
    },
];

const FROM_WORKER: [&str; 13] = [
    r#"{"type":"ready","starts":true,"prefetch":16,"concurrency":2,"cancels":true,"timeouts":true}"#,
    r#"{"type":"started","id":"m1"}"#,
    "\u{feff}{\"type\":\"progress\",\"id\":\"m1\"}\r",
    r#"{"type":"done","id":"m1","reply":"packed \ud83d\ude00 \ud800"}"#,
    r#"{"type":"done","id":"m1","reply_base64":"//4=","drop_large_reply":true}"#,
    r#"{"type":"done","ids":["m1","m2"],"mood":[{"x":1.5}]}"#,
    r#"{"type":"failed","id":"m1","error":"no\n","retry":false}"#,
    r#"{"type":"done","id":"m1","state":"7","send":[{"to":"/t/m","payload":"x","key":"k","delay_ms":1.5,"expires_ms":9}]}"#,
    r#"{"type":"done","id":"m1","delete_state":true,"send":[{"to":"t/m","id":"a","headers":{"k":"v"}}]}"#,
    r#"{"type":"done","id":"m1","send":[{"to":"/t/m","tenant":"c","then":"/t/n","flow":true,"outside_flow":true}]}"#,
    r#"{"type":"failed","id":"m1","error":"busy","retry_after_ms":30000}"#,
    "{\"type\":\"failed\",\"id\":\"m1\",\"error\":\"a raw\ttab \\ud800\\ud800\"}",
    r#"{"type":"returned","ids":["m1"],"reply":null}"#,
];
const TO_WORKER: [&str; 7] = [
    r#"{"type":"message","id":"m1","attempt":1,"life":1,"payload":"order 7","headers":{"k":"v"}}"#,
    r#"{"type":"message","id":"m1","attempt":2,"life":1,"payload_base64":"//4=","redelivered":true,"asked":true}"#,
    r#"{"type":"message","id":"m1","attempt":1,"life":1,"payload":"x","key":"k","tenant":"acme"}"#,
    r#"{"type":"stop"}"#,
    r#"{"type":"cancel","id":"m1"}"#,
    r#"{"type":"withdraw","id":"m1"}"#,
    r#"{"type":"error","error":"unknown type \"dance\""}"#,
];
/// Far below the real limit, so that short inputs exceed it.
const LINE_LIMIT: usize = 100;

fn from_worker(line: &[u8]) -> bool {
    Extensions::of(line);
    round_trip(line, FromWorker::parse, FromWorker::write)
}

fn to_worker(line: &[u8]) -> bool {
    round_trip(line, ToWorker::parse, ToWorker::write)
}

/// What was read is written as one line, which means the same.
fn round_trip<T: PartialEq + Debug>(
    line: &[u8],
    parse: fn(&[u8]) -> Result<T, String>,
    write: fn(&T, &mut Vec<u8>),
) -> bool {
    let Ok(value) = parse(line) else { return false };
    let mut written = Vec::new();
    write(&value, &mut written);
    assert_eq!(written.pop(), Some(b'\n'));
    assert!(!written.contains(&b'\n'));
    assert_eq!(parse(&written), Ok(value));
    true
}

/// The lines of a stream do not depend on the pieces in which it arrives. The first byte gives their size.
fn stream(input: &[u8]) -> bool {
    let Some((size, stream)) = input.split_first() else {
        return false;
    };
    let lines = whole_lines(stream, usize::from(*size) + 1);
    assert_eq!(lines, whole_lines(stream, usize::MAX));
    assert!(
        lines
            .iter()
            .all(|line| (1..=LINE_LIMIT).contains(&line.len()) && !line.contains(&b'\n'))
    );
    !lines.is_empty()
}

fn whole_lines(stream: &[u8], size: usize) -> Vec<Vec<u8>> {
    let (mut lines, mut whole) = (Lines::of(LINE_LIMIT), Vec::new());
    for piece in stream.chunks(size).map(Some).chain([None]) {
        match piece {
            Some(piece) => lines.push(piece),
            None => lines.finish(),
        }
        while let Some(line) = lines.next_line() {
            if let Line::Whole(line) = line {
                whole.push(line.to_vec());
            }
        }
    }
    whole
}
