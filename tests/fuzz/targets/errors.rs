//! Fuzzes the choice of the summary line from the error or the output of a worker.

use pando_node_api::problems::letter_errors::error_of_attempt;
use pando_protocol::ids::Incarnation;
use pando_protocol::mail::AttemptEnd;
use pando_supervision::mail::{Attempt, Payer};

use super::Parser;

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "failure",
        read: |bytes| lines(AttemptEnd::Failed, bytes),
        seeds,
    },
    Parser {
        name: "crash",
        read: |bytes| lines(AttemptEnd::Crashed, bytes),
        seeds,
    },
];

fn seeds(_: &std::path::Path, _: &str) -> Vec<Vec<u8>> {
    vec![
        "Traceback (most recent call last):\n  File \"a.py\"\nKeyError: 7\n".into(),
        "KeyError: 7\nTraceback (most recent call last):\nKeyError: 7\na note".into(),
        "exit code 101\0thread 'main' panicked\r\nno price\r\nnote: run it again".into(),
        format!("signal 9\n{}", "€".repeat(70)).into(),
    ]
}

/// Each result is a single line, and the one for the rules is short. A zero byte separates the error from the output.
fn lines(how: AttemptEnd, bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let (why, stderr) = text.split_once('\0').unwrap_or((&text, ""));
    let attempt = Attempt {
        life: 0,
        worker: "/shop/worker".parse().unwrap(),
        node: "n1".parse().unwrap(),
        incarnation: Incarnation(1),
        began: 0,
        ended: 0,
        how,
        class: None,
        why: why.into(),
        stderr: stderr.into(),
        payer: Payer::Message,
    };
    let short = attempt.error_line();
    assert!(short.len() <= 200 && !short.contains('\n'), "{short:?}");
    error_of_attempt(&attempt)
        .inspect(|line| assert!(!line.is_empty() && !line.contains('\n'), "{line:?}"))
        .is_some()
}
