//! Fuzzes the header `Accept` of a request for metrics.

use pando_node_frontends::http::prefers_plain_text;

use super::Parser;

pub const PARSERS: &[Parser] = &[Parser {
    name: "accept",
    read: accept,
    seeds: |_, _| SEEDS.map(Vec::from).into(),
}];

const SEEDS: [&str; 3] = [
    "text/plain;version=0.0.4;q=0.5,*/*;q=0.1",
    "Text/* ; q=1e3, application/openmetrics-text;q=NaN",
    "application/openmetrics-text;version=1.0.0,text/plain;q=0.5",
];

/// The order of the media types does not matter.
fn accept(input: &[u8]) -> bool {
    let header = String::from_utf8_lossy(input);
    let is_plain = prefers_plain_text(&header);
    assert_eq!(
        prefers_plain_text(&Vec::from_iter(header.rsplit(',')).join(",")),
        is_plain
    );
    is_plain
}
