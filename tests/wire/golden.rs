//! Tests that messages, log entries and snapshots keep the encodings in `tests/fixtures/golden`.
//!
//! `PANDO_GOLDEN=append` adds the lines of new variants, `PANDO_GOLDEN=rewrite` makes all of it anew; what may be done when is
//! said by the failure, and in `CONTRIBUTING.md`.

use std::path::Path;

use pando_client::page::{PageReceipt, PageRequest, PageResponse};
use pando_protocol::golden::Golden;
use pando_protocol::message::{Answer, Call, Channel, Item};
use pando_protocol::session::{LeaderMessage, Obituary, ObituaryReply, RunnerMessage};
use pando_protocol::spec::TreeSpec;
use pando_supervision::cluster::{Member, Node};
use pando_supervision::mail::Mailbox;
use pando_supervision::parts::{Part, from_parts, parts};
use pando_supervision::{Batch, Outcome};

use super::samples;

#[test]
fn golden_bytes_of_messages_and_of_the_replicated_state_are_unchanged() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/golden");
    let mut golden = Golden::open(&root);
    golden.values::<Call>("Call", &samples::calls());
    golden.values::<Answer>("Answer", &samples::answers());
    golden.values::<Item>("Item", &samples::items());
    golden.values::<RunnerMessage>("RunnerWord", &samples::runner_words());
    golden.values::<LeaderMessage>("LeaderWord", &samples::leader_words());
    golden.values::<Obituary>("Obituary", &samples::obituaries());
    golden.values(
        "ObituaryReply",
        &[
            ObituaryReply::Recorded,
            ObituaryReply::NotLeader,
            ObituaryReply::Refused,
        ],
    );
    golden.values::<TreeSpec>("TreeSpec", &samples::trees());
    golden.values::<Batch>("Batch", &samples::batches());
    golden.values::<Vec<Outcome>>("Outcomes", &[samples::outcomes()]);
    golden.values::<Part>("Part", &samples::state::parts());
    golden.values::<Mailbox>("Mailbox", &[samples::state::whole_mailbox()]);
    golden.values::<Member>("Member", &samples::state::whole_members());
    golden.values::<Node>("Node", &[samples::state::whole_node()]);
    pages(&mut golden);
    samples::keys::compare(&mut golden);
    golden.bytes("channel", &channels());
    super::added::compare(&mut golden);
    golden.finish();
}

fn pages(golden: &mut Golden) {
    let (form, version) = (Some("do=stop".into()), Some("7".into()));
    let request = PageRequest {
        page: "action".into(),
        query: "path=/shop".into(),
        form,
        version,
    };
    golden.values("PageRequest", &[request, PageRequest::default()]);
    golden.values(
        "PageReceipt",
        &[
            PageReceipt::Current,
            PageReceipt::Stale,
            PageReceipt::Refused("busy".into()),
        ],
    );
    golden.values(
        "PageResponse",
        &[PageResponse::text(200, "hello"), PageResponse::empty(204)],
    );
}

/// The first byte of each kind of stream.
fn channels() -> Vec<(String, Vec<u8>)> {
    let channels = (0..=u8::MAX).filter_map(Channel::from_byte);
    channels
        .map(|channel| (format!("{channel:?}"), vec![channel as u8]))
        .collect()
}

#[test]
fn the_sample_parts_round_trip_through_a_state() {
    let samples = samples::state::parts();
    let state = from_parts(samples.clone()).unwrap();
    assert_eq!(
        parts(&state).collect::<Vec<_>>(),
        samples,
        "parts that replace one another would hide a change"
    );
}
