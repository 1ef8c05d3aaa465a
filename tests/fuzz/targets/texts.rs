//! Fuzzes small texts: the headers of a flow, large numbers in JSON, stored causes and the search for a token.

use pando_protocol::live::SettingsHash;
use pando_protocol::mail::{Belonging, NewMessage};
use pando_protocol::token::holds_secret;
use pando_protocol::wording::{reword, reword_event};

use super::Parser;

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "flow-headers",
        read: flow_headers,
        seeds: |_, _| HEADERS.map(Vec::from).into(),
    },
    Parser {
        name: "large-number",
        read: large_number,
        seeds: |_, _| vec![br#""18446744073709551615""#.to_vec()],
    },
    Parser {
        name: "wording",
        read: wording,
        seeds: |_, _| STORED.map(Vec::from).into(),
    },
    Parser {
        name: "token",
        read: token,
        seeds: |_, _| vec![format!("PANDO_TOKEN={}\n", secret()).into()],
    },
];

const HEADERS: [&str; 3] = [
    "pando=tenant acme\npando=then /t/finished\nk v",
    "pando=flow \npando=outside_flow ",
    "pando=then /t/finished\npando=flow x",
];
const STORED: [&str; 3] = [
    "node n1 was lost: its process died (obituary)",
    "node n1 lost: it has stopped (obituary)",
    "/t/a starts as incarnation 2: it said\n\"é as incarnation 1\"",
];

/// The rules use the mailbox and the version that a node has checked. Each line is a name, a space and a value.
fn flow_headers(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let mut message = NewMessage::of("");
    for (name, value) in text.split('\n').filter_map(|line| line.split_once(' ')) {
        message.headers.insert(name.into(), value.into());
    }
    let (checked_mailbox, is_new) = (message.notice_target(), message.has_flow_or_tenant());
    let Ok(belonging) = message.take_belonging() else {
        return false;
    };
    assert_eq!(belonging.then, checked_mailbox);
    assert_eq!(belonging != Belonging::default(), is_new);
    assert!(!message.has_flow_or_tenant(), "{message:?}");
    assert_eq!(message.belonging_to(belonging.clone()).take_belonging(), Ok(belonging));
    true
}

/// A number is written as a string with all its digits, and is read again.
fn large_number(json: &[u8]) -> bool {
    let Ok(hash) = serde_json::from_slice::<SettingsHash>(json) else {
        return false;
    };
    let written = serde_json::to_string(&hash).unwrap();
    assert_eq!(written, format!("\"{}\"", hash.0));
    assert_eq!(serde_json::from_str::<SettingsHash>(&written).unwrap(), hash);
    true
}

/// The new words add and remove no line, and the phrases of events stay as they are in a quote.
fn wording(bytes: &[u8]) -> bool {
    let stored = String::from_utf8_lossy(bytes);
    let shown = reword_event(&stored);
    assert!(
        shown.matches(char::is_control).eq(stored.matches(char::is_control)),
        "{shown:?}"
    );
    let quoting = format!("/t/a has failed: {stored}");
    assert_eq!(reword_event(&quoting), reword(&quoting));
    shown != stored
}

/// No text around a secret hides it.
fn token(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    assert!(holds_secret(&format!("{text}{} {text}", secret())));
    holds_secret(&text)
}

fn secret() -> String {
    format!("pando_{}", "0a".repeat(32))
}
