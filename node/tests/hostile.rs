//! Tests that malformed messages between nodes and guards decode to a value or an error, and never cause a panic.
//!
//! Honest bodies are bred, not written down: random bytes that decode are encoded again and wounded from then on, so that a new
//! variant is reached without a sample of it. `PANDO_SEED` sets the seed.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a test keeps no lease"
)]

use std::fmt::Debug;

use pando_client::frames::FrameBuffer;
use pando_node_consensus::raft::wire;
use pando_node_guard::messages::{FromGuard, FromReaper, ToGuard, ToReaper};
use pando_node_host::peer::{PeerAnswer, PeerCall, PeerItem};
use pando_node_host::transport::liveness::FirstMessage;
use pando_protocol::codec::{FRAME_LIMIT, LENGTH_BYTES, VERSION, decode, encode, frame};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Bodies for each type.
const BODIES: usize = 10_000;
/// Honest bodies that are kept for wounding.
const KEPT: usize = 200;

fn rng(name: &str) -> StdRng {
    let seed = std::env::var("PANDO_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
        .unwrap_or(0x0070_616e_646f);
    println!("{name}: PANDO_SEED={seed}");
    StdRng::seed_from_u64(seed)
}

/// Bytes as often small as not: variants, lengths and flags are small numbers.
fn random(rng: &mut StdRng) -> Vec<u8> {
    let mut body = vec![VERSION];
    for _ in 0..rng.random_range(0..40) {
        match rng.random_range(0..10) {
            0..6 => body.push(rng.random_range(0..4)),
            6 => body.push(rng.random()),
            // Names and paths, which random bytes would not form.
            7..9 => body.extend(*b"\x02n1"),
            _ => body.extend(*b"\x02/t"),
        }
    }
    body
}

fn wound(body: &mut Vec<u8>, rng: &mut StdRng) {
    let at = rng.random_range(0..body.len());
    match rng.random_range(0..5) {
        0 => body[at] ^= 1 << rng.random_range(0..8),
        1 => body[at] = rng.random(),
        2 => body.insert(at, rng.random_range(0..8)),
        // A number of eight bytes where none was, often taken for a length.
        3 => _ = body.splice(at..at + 1, [253, 255, 255, 255, 255, 255, 255, 255, 255]),
        _ => body.truncate(at.max(1)),
    }
}

fn no_bytes_make_it_panic<T: Serialize + DeserializeOwned + Debug>(name: &str) {
    let mut rng = rng(name);
    let mut honest: Vec<Vec<u8>> = Vec::new();
    let mut read = 0u32;
    let mut refused = 0u32;
    for _ in 0..BODIES {
        let mut body = random(&mut rng);
        if !honest.is_empty() && rng.random_bool(0.7) {
            body = honest[rng.random_range(0..honest.len())].clone();
            (0..rng.random_range(1..4)).for_each(|_| wound(&mut body, &mut rng));
        }
        let Ok(value) = decode::<T, FRAME_LIMIT>(&body) else {
            refused += 1;
            continue;
        };
        read += 1;
        let again = encode::<FRAME_LIMIT>(&value).unwrap_or_else(|error| panic!("{name}: {value:?}: {error}"));
        // Byte for byte: floats and maps, which could differ, are not among these types.
        let back = decode::<T, FRAME_LIMIT>(&again).unwrap_or_else(|error| panic!("{name}: {value:?}: {error}"));
        assert_eq!(format!("{back:?}"), format!("{value:?}"), "{name}");
        if honest.len() < KEPT {
            honest.push(again);
        } else {
            let at = rng.random_range(0..KEPT);
            honest[at] = again;
        }
    }
    assert!(
        read >= 5 && refused >= 20,
        "{name}: {read} read, {refused} refused: the bytes say nothing"
    );
}

#[test]
fn malformed_raft_messages_never_cause_a_panic() {
    no_bytes_make_it_panic::<wire::AppendHeader>("append header");
    no_bytes_make_it_panic::<wire::Entry>("entry");
    no_bytes_make_it_panic::<wire::AppendAnswer>("append answer");
    no_bytes_make_it_panic::<wire::Envelope>("envelope");
    no_bytes_make_it_panic::<wire::Request>("request");
    no_bytes_make_it_panic::<wire::SnapshotHeader>("snapshot header");
    no_bytes_make_it_panic::<wire::Chunk>("chunk");
    no_bytes_make_it_panic::<wire::SnapshotProgress>("progress");
    no_bytes_make_it_panic::<wire::Answer>("answer");
    no_bytes_make_it_panic::<wire::Introduction>("introduction");
    no_bytes_make_it_panic::<FirstMessage>("first word");
}

#[test]
fn malformed_calls_between_peers_never_cause_a_panic() {
    no_bytes_make_it_panic::<PeerCall>("peer call");
    no_bytes_make_it_panic::<PeerAnswer>("peer answer");
    no_bytes_make_it_panic::<PeerItem>("peer item");
}

#[test]
fn malformed_messages_of_the_guard_and_its_reapers_never_cause_a_panic() {
    no_bytes_make_it_panic::<ToGuard>("to guard");
    no_bytes_make_it_panic::<FromGuard>("from guard");
    no_bytes_make_it_panic::<ToReaper>("order");
    no_bytes_make_it_panic::<FromReaper>("word");
}

#[test]
fn a_stream_of_damaged_frames_gives_bodies_or_an_error_in_bounded_memory() {
    let mut rng = rng("stream");
    let honest = [
        frame(&"one").unwrap(),
        frame(&vec![7u8; 3_000]).unwrap(),
        frame(&"three").unwrap(),
    ]
    .concat();
    let mut whole = 0;
    let mut refused = 0;
    let mut waiting = 0;
    for _ in 0..BODIES {
        let mut stream = honest.clone();
        if rng.random_bool(0.5) {
            // Into a length: of the first frame, or of the second.
            let at = if rng.random_bool(0.5) {
                0
            } else {
                frame(&"one").unwrap().len()
            };
            stream[at + rng.random_range(0..LENGTH_BYTES)] = rng.random();
        }
        (0..rng.random_range(0..3)).for_each(|_| wound(&mut stream, &mut rng));
        let mut buffer = FrameBuffer::default();
        let mut given = 0;
        let mut pieces = stream.as_slice();
        let outcome = loop {
            match buffer.take() {
                Ok(Some(body)) => {
                    given += LENGTH_BYTES + body.len();
                    _ = decode::<String, FRAME_LIMIT>(&body);
                }
                Ok(None) if pieces.is_empty() => break Ok(buffer.is_empty()),
                Ok(None) => {
                    let (piece, rest) = pieces.split_at(rng.random_range(1..=pieces.len().min(1_000)));
                    buffer.push(piece);
                    pieces = rest;
                }
                Err(error) => break Err(error),
            }
        };
        assert!(given <= stream.len(), "{given} bytes of frames out of {}", stream.len());
        match outcome {
            Ok(true) => whole += 1,
            Ok(false) => waiting += 1,
            Err(_) => refused += 1,
        }
    }
    assert!(
        whole > 100 && refused > 100 && waiting > 100,
        "{whole} whole, {refused} refused, {waiting} waiting"
    );
}
