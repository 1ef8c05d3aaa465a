//! Fuzzes the session, the children and the sockets that a node hands over to its next program.
//!
//! Only a running node can make these types. So the seeds are tuples with the same fields, which have the same encoding.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use pando_node::handover::Inheritance;
use pando_node::program::Envelope;
use pando_node_guard::messages::Confinement;
use pando_node_host::handover::InheritedDescriptors;
use pando_protocol::codec::{FRAME_LIMIT, decode, encode};
use pando_protocol::ids;
use pando_protocol::service::RoutingTable;
use pando_protocol::spec::{Command, ProcessSpec};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Parser;
use super::runner::SavedSession;
use super::runner::children::SavedChildren;
use super::runner::record::scope::ProcessScope;

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "session",
        read: saved::<SavedSession>,
        seeds: |_, _| seed(&session()),
    },
    Parser {
        name: "children",
        read: saved::<SavedChildren>,
        seeds: |_, _| seed(&children()),
    },
    Parser {
        name: "scope",
        read: scope,
        seeds: |_, _| vec![SCOPE.into()],
    },
    Parser {
        name: "record",
        read: record,
        seeds: |_, _| seed(&whole_record()),
    },
    Parser {
        name: "envelope",
        read: saved::<Envelope>,
        seeds: |_, _| seed(&envelope()),
    },
];

const SCOPE: &str = "boot,1,2,4026531836,0,0123456789abcdef0123456789abcdef";
const TIME: Duration = Duration::from_millis(1_500);
const NONE: Option<u8> = None;
const FIRST_VARIANT: u32 = 0;
const DESCRIPTOR: i32 = 5;

/// What one program has read, it can hand over to the next without a change.
fn saved<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> bool {
    let Ok(value) = decode::<T, FRAME_LIMIT>(bytes) else {
        return false;
    };
    let written = encode::<FRAME_LIMIT>(&value).unwrap();
    assert_eq!(
        encode::<FRAME_LIMIT>(&decode::<T, FRAME_LIMIT>(&written).unwrap()).unwrap(),
        written
    );
    true
}

fn scope(bytes: &[u8]) -> bool {
    let Ok(scope) = String::from_utf8_lossy(bytes).parse::<ProcessScope>() else {
        return false;
    };
    assert_eq!(scope.encode().parse::<ProcessScope>(), Ok(scope));
    true
}

fn child() -> (ids::Path, ProcessSpec) {
    (
        "/shop/web".parse().unwrap(),
        ProcessSpec::new(Command {
            program: "web".into(),
            args: vec!["serve".into()],
        }),
    )
}

fn seed(value: &impl Serialize) -> Vec<Vec<u8>> {
    vec![encode::<FRAME_LIMIT>(value).unwrap()]
}

fn session() -> impl Serialize {
    let (path, spec) = child();
    let record = (SCOPE, vec![(3u64, false)]);
    let beat = (1u64, TIME, TIME, TIME);
    let lease = (
        (TIME, TIME, true),
        TIME,
        Some(TIME),
        TIME,
        NONE,
        vec![beat],
        2u64,
        beat,
        TIME,
        (TIME, TIME),
    );
    let run = (7u64, path, Some(spec), FIRST_VARIANT, (FIRST_VARIANT, TIME));
    (record, 3u64, lease, 8u32, [1u64; 3], (9u64, vec![run]))
}

fn children() -> impl Serialize {
    let (path, spec) = child();
    let setup = (
        7u64,
        3u64,
        vec!["A=1"],
        "work",
        true,
        FIRST_VARIANT,
        Confinement::default(),
        NONE,
        vec!["serve"],
    );
    let state = (
        [300u32, 301],
        TIME,
        Some(TIME),
        [false; 3],
        NONE,
        false,
        1u32,
        NONE,
        NONE,
    );
    let ports = (
        BTreeMap::from([("http", 80u16)]),
        Some(80u16),
        NONE,
        NONE,
        vec![DESCRIPTOR],
        false,
    );
    let notify = (DESCRIPTOR, "notify", [true; 4], Some(TIME), NONE, Some("busy"), 1u64);
    let output = (
        [DESCRIPTOR; 2],
        false,
        [("half a line", true); 2],
        (vec!["an error"], false),
    );
    let process = (7u64, path, spec, setup, state, ports, Some(notify), Some(output), 0u64);
    let guard = (Some(298u32), Some(299u32), Some(DESCRIPTOR));
    (DESCRIPTOR, guard, Some(DESCRIPTOR), vec![process], vec![7u64])
}

fn record(bytes: &[u8]) -> bool {
    Inheritance::new(bytes, InheritedDescriptors::default(), None).is_ok()
}

fn whole_record() -> impl Serialize {
    let services = (
        BTreeMap::from([(SocketAddr::from(([127, 0, 0, 1], 80)), DESCRIPTOR)]),
        vec![DESCRIPTOR],
    );
    let node_socket = (DESCRIPTOR, "socket", vec![(DESCRIPTOR, "unread", "unwritten")]);
    let sockets = (services, Some([DESCRIPTOR; 2]), Some(node_socket));
    (
        "mark",
        "build",
        false,
        session(),
        children(),
        RoutingTable::default(),
        sockets,
    )
}

fn envelope() -> impl Serialize {
    let record = encode::<FRAME_LIMIT>(&whole_record()).unwrap();
    (
        record,
        vec![DESCRIPTOR],
        Some(1_024u64),
        Some("the new program cannot be started"),
    )
}
