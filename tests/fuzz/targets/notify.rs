//! Fuzzes the notifications of a child, in the protocol of `sd_notify`.

use std::time::Duration;

use pando_protocol::spec::{MAX_TIME, MIN_BACKOFF};
use tokio::time::Instant;

use super::Parser;
use super::runner::children::{MAX_EXTENSION, Notices};

pub const PARSERS: &[Parser] = &[Parser {
    name: "notifications",
    read: notifications,
    seeds: |_, _| SEEDS.map(Vec::from).into(),
}];

const SEEDS: [&str; 4] = [
    "EXTEND_TIMEOUT_USEC=5000000\0READY=1\nSTATUS=has a new configuration",
    "READY=1\0RELOADING=1\nMONOTONIC_USEC=7\0READY=1\nSTATUS=",
    "READY=1\nWATCHDOG_USEC=500000\0WATCHDOG=1\0WATCHDOG=trigger",
    "READY=1\0STOPPING=1\nEXTEND_TIMEOUT_USEC=18446744073709551615\nWATCHDOG_USEC=0",
];

/// Whatever a child sends, the times that it sets have bounds. A zero byte ends a datagram, and a second passes.
fn notifications(input: &[u8]) -> bool {
    let (mut notices, mut now) = (Notices::default(), Instant::now());
    for datagram in input.split(|byte| *byte == 0) {
        now += Duration::from_secs(1);
        let extension = notices.take(&String::from_utf8_lossy(datagram), now);
        assert!(extension <= Some(MAX_EXTENSION));
        assert!(notices.excused_until() <= Some(now + MAX_EXTENSION));
        assert!(
            notices
                .watchdog_interval
                .is_none_or(|time| (MIN_BACKOFF..=MAX_TIME).contains(&time))
        );
    }
    notices.is_ready
}
