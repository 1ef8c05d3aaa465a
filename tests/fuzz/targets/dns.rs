//! Fuzzes DNS queries, and the replies that repeat parts of them.

// The file needs only `hickory-proto`. Its crate would double the time of the build.
#[allow(dead_code, reason = "the zone uses the rest")]
#[path = "../../../node/frontends/src/services/dns/message.rs"]
mod message;

use std::net::{IpAddr, Ipv6Addr};

use self::message::{DnsQuery, ErrorCode, Record};
use super::Parser;

pub const PARSERS: &[Parser] = &[Parser {
    name: "query",
    read: query,
    seeds: |_, _| SEEDS.map(Vec::from).into(),
}];

/// Each begins with the number of records that the zone has.
const SEEDS: [&[u8]; 3] = [
    b"\x01\0\x07\x01\0\0\x01\0\0\0\0\0\0\x03web\x04shop\x05pando\0\0\x01\0\x01",
    b"\x20\0\x07\x01\0\0\x01\0\0\0\0\0\x01\x03WeB\x05pando\0\0\x21\0\x01\0\0\x29\x04\xd0\0\0\x80\0\0\0",
    b"\0\0\x07\0\0\0\x01\0\x01\0\0\0\0\x05pando\0\0\x06\0\xff\xc0\x0c\0\x01\0\x01\0\0\0\x01\0\x04\x0a\0\0\x01",
];

/// A reply fits its limit, is well-formed, has the id of the query, and gets no reply itself.
fn query(input: &[u8]) -> bool {
    let Some((count, bytes)) = input.split_first() else {
        return false;
    };
    let Some(query) = DnsQuery::read(bytes) else {
        return false;
    };
    let found = match (query.error, count % 64) {
        (Some(error), _) => Err(error),
        (None, 63) => Err(ErrorCode::NXDomain),
        (None, count) => Ok((0..count).map(record).collect()),
    };
    for limit in [query.datagram_limit(), u16::MAX] {
        let reply = query.reply(found.clone(), limit);
        assert!(reply.len() <= limit.into());
        assert_eq!(reply[..2], bytes[..2]);
        assert_eq!(length_of_sections(&reply), reply.len());
        assert!(DnsQuery::read(&reply).is_none());
    }
    query.error.is_none()
}

fn record(number: u8) -> Record {
    let addresses = vec![IpAddr::from([10, 0, 0, number]), Ipv6Addr::LOCALHOST.into()];
    match number % 4 {
        0 => Record::Service {
            port: 80,
            target: "0.web.shop.pando".into(),
            addresses,
        },
        1 => Record::Authority,
        _ => Record::Address(addresses[usize::from(number % 2)]),
    }
}

/// Where a reply ends, according to the counts in its header.
fn length_of_sections(reply: &[u8]) -> usize {
    let number = |at: usize| usize::from(u16::from_be_bytes([reply[at], reply[at + 1]]));
    let after_name = |mut at: usize| loop {
        match reply[at] {
            0 => break at + 1,
            0xc0.. => {
                assert!(number(at) & 0x3fff < at, "a pointer must lead to an earlier name");
                break at + 2;
            }
            length => at += 1 + usize::from(length),
        }
    };
    let after_questions = (0..number(4)).fold(12, |at, _| after_name(at) + 4);
    (0..number(6) + number(8) + number(10)).fold(after_questions, |at, _| {
        let length_at = after_name(at) + 8;
        length_at + 2 + number(length_at)
    })
}
