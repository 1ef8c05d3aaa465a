//! Fuzzes frames, and the bodies of the types that are sent or stored, with their appendix of added fields.

use std::path::Path;

use pando_client::frames::FrameBuffer;
use pando_client::page::PageRequest;
use pando_node_host::transport::cluster_id_check::Handshake;
use pando_protocol::codec::{FRAME_LIMIT, LENGTH_BYTES, decode, encode};
use pando_protocol::left_data::LeftKind;
use pando_protocol::message::{Answer, Call, Change, Found, Item, MailChanged, Query};
use pando_protocol::session::{LeaderMessage, Obituary, RunnerMessage};
use pando_protocol::spec::TreeSpec;
use pando_protocol::token::TokenPass;
use pando_supervision::mail::Content;
use pando_supervision::parts::Part;
use pando_supervision::{Batch, Outcome};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Parser;
use super::peer::{PeerAnswer, PeerCall, PeerItem};
use super::raft::wire;
use super::samples::golden;

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "frames",
        read: frames,
        seeds: streams,
    },
    Parser {
        name: "TreeSpec",
        read: tree,
        seeds: golden,
    },
    Parser {
        name: "RaftEntry",
        read: entry,
        seeds: golden,
    },
    body::<Call>("Call"),
    body::<Answer>("Answer"),
    body::<Item>("Item"),
    body::<RunnerMessage>("RunnerWord"),
    body::<LeaderMessage>("LeaderWord"),
    body::<Obituary>("Obituary"),
    body::<PageRequest>("PageRequest"),
    body::<Batch>("Batch"),
    body::<Vec<Outcome>>("Outcomes"),
    body::<Part>("Part"),
    body::<PeerCall>("PeerCall"),
    body::<PeerAnswer>("PeerAnswer"),
    body::<PeerItem>("PeerItem"),
    body::<Handshake>("Card"),
    body::<wire::Envelope>("RaftEnvelope"),
    body::<Result<wire::Answer, String>>("RaftAnswer"),
    body::<wire::AppendHeader>("RaftAppendHeader"),
    body::<wire::AppendAnswer>("RaftAppendAnswer"),
    // The variants that were added later have their own golden bytes.
    body::<Call>("HandoverCalls"),
    body::<LeaderMessage>("LeaseWords"),
    body::<LeaderMessage>("RevokedNodes"),
    body::<Change>("SetStates"),
    body::<(Query, Found)>("Problems"),
    body::<Change>("FlowSends"),
    body::<Part>("FlowParts"),
    body::<Content>("ContentInFlow"),
    body::<Content>("ContentFromUpstream"),
    body::<MailChanged>("PartlyRedriven"),
    body::<LeftKind>("LeftKind"),
    body::<LeftKind>("PreviewedLeftKinds"),
    body::<TokenPass>("TokenPass"),
    body::<PeerCall>("PeerFolder"),
    body::<PeerCall>("PeerSecrets"),
];

const fn body<T: Serialize + DeserializeOwned + PartialEq>(name: &'static str) -> Parser {
    Parser {
        name,
        read: |bytes| round_trip::<T>(bytes).is_some(),
        seeds: golden,
    }
}

/// A value that was read can be written and read again. An older reader gets it too, unless it holds a demand.
pub fn round_trip<T: Serialize + DeserializeOwned + PartialEq>(bytes: &[u8]) -> Option<T> {
    let value = decode::<T, FRAME_LIMIT>(bytes)
        .map_err(|error| error.to_string())
        .ok()?;
    let written = encode::<FRAME_LIMIT>(&value).unwrap();
    assert!(
        decode::<T, FRAME_LIMIT>(&written).unwrap() == value,
        "the value has changed on its way through the codec"
    );
    Some(value)
}

/// A node checks each spec that a client sends.
fn tree(bytes: &[u8]) -> bool {
    let Some(tree) = round_trip::<TreeSpec>(bytes) else {
        return false;
    };
    match tree.check() {
        Ok(()) => _ = pando_spec_file::warnings(&tree),
        Err(mistakes) => assert!(!mistakes.is_empty()),
    }
    true
}

/// A follower stores the bytes of a batch as they came, and must be able to read them later.
fn entry(bytes: &[u8]) -> bool {
    let Ok(entry) = wire::entry_in(bytes) else { return false };
    let stored = super::files::format::encode_payload(&entry.payload).unwrap();
    assert!(super::files::format::decode_payload(&stored).unwrap() == entry.payload);
    if let Some(batch) = super::raft::sealed::Sealed::stored(&stored) {
        batch.decode().unwrap();
    }
    true
}

/// The frames of a stream do not depend on the pieces in which it arrives. The first byte gives their size.
fn frames(input: &[u8]) -> bool {
    let Some((size, stream)) = input.split_first() else {
        return false;
    };
    let (taken, is_whole) = reframed(stream, usize::from(*size) + 1);
    assert_eq!((taken.clone(), is_whole), reframed(stream, usize::MAX));
    assert!(if is_whole {
        taken == stream
    } else {
        stream.starts_with(&taken)
    });
    is_whole
}

/// The frames that a reader takes from a stream, and whether the stream ends after them.
fn reframed(stream: &[u8], size: usize) -> (Vec<u8>, bool) {
    let (mut buffer, mut taken) = (FrameBuffer::default(), Vec::new());
    for piece in stream.chunks(size) {
        buffer.push(piece);
        while let Some(body) = buffer.take().transpose() {
            let Ok(body) = body else { return (taken, false) };
            taken.extend(frame(&body));
        }
    }
    (taken, buffer.is_empty())
}

fn frame(body: &[u8]) -> Vec<u8> {
    let length: [u8; LENGTH_BYTES] = u32::try_from(body.len()).unwrap().to_le_bytes();
    [&length, body].concat()
}

fn streams(project: &Path, _: &str) -> Vec<Vec<u8>> {
    let stream = |bodies: &[Vec<u8>]| {
        [6].into_iter()
            .chain(bodies.iter().flat_map(|body| frame(body)))
            .collect()
    };
    golden(project, "Item").chunks(4).map(stream).collect()
}
