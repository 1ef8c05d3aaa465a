//! Measures how fast the Python library sends and handles messages.
//! Its programs are in `tests/bench/peers/python`, beside those of its peers.

use std::fs;
use std::path::PathBuf;

use pando_protocol::mail::MailboxRow;
use pando_protocol::message::{Found, Query};

use super::load::{LIMIT, MAILBOX, PREFETCH};
use super::measured::Measured;
use super::rows::Row;
use pando_tests::cluster::{SOON, path, repository};
use pando_tests::wait::wait_until;

/// The messages of one measurement.
pub const MESSAGES: u64 = 10_000;

/// The program that measures a library.
pub fn program(library: &str) -> PathBuf {
    repository().join(format!("tests/bench/peers/python/with_{library}.py"))
}

/// One child sends single messages and then batches, and another handles them.
pub async fn run() -> Measured {
    let cluster = super::cluster().await;
    let (program, library, folder) = (program("pando"), repository().join("protocol/python"), cluster.folder());
    let child = format!(
        "command = ['python3', {program:?}]\n\
         env = {{ PYTHONPATH = {library:?}, BENCH_FOLDER = {folder:?}, BENCH_MESSAGES = {MESSAGES} }}"
    );
    let worker = format!("name = 'bench'\n[[children]]\nid = 'work'\n{child}\nmailbox = {{ prefetch = {PREFETCH} }}");
    cluster.apply(&worker).await;
    cluster.whole("/bench").await;
    let sender = format!("name = 'sender'\n[[children]]\nid = 'send'\n{child}\nsends_to = ['{MAILBOX}']");
    cluster.apply(&format!("{sender}\nrestart = 'temporary'")).await;

    let look = async || fs::read_to_string(folder.join("rates")).ok();
    let rates = wait_until("the rates of the sender", LIMIT, look, Option::is_some)
        .await
        .unwrap_or_default();
    let mut measured = Measured::default();
    for (row, rate) in [Row::Python, Row::PythonBatches].into_iter().zip(rates.split(' ')) {
        measured.put(row, rate.parse().expect("a rate"));
    }
    let look = async || match cluster.ask(Query::Mailboxes(Some(path(MAILBOX)))).await {
        Found::Mailboxes(mut rows) => rows.remove(0),
        other => panic!("{other:?}"),
    };
    let row = wait_until("the last results", SOON, look, |row: &MailboxRow| {
        row.waiting + row.in_flight == 0
    })
    .await;
    if row.done != row.enqueued || row.done < 2 * MESSAGES || row.redelivered > 0 {
        measured.faults.push(format!(
            "{} accepted, {} done, {} redelivered",
            row.enqueued, row.done, row.redelivered
        ));
    }
    measured
}
