//! Fuzzes the users and groups in the files of an image.

use std::fs;

use pando_node_guard::container::Account;
use pando_protocol::spec::RunAs;

use super::Parser;

pub const PARSERS: &[Parser] = &[Parser {
    name: "accounts",
    read: accounts,
    seeds: |_, _| SEEDS.map(Vec::from).into(),
}];

const SEEDS: [&str; 2] = [
    "app\0app:x:7:8:App:/home/app:/bin/sh\n\0app:x:8:\nmedia:x:9:other,app\n",
    "5:media\0\0media:x:9:\r\n",
];

/// No image overrides the ids in a spec. Zero bytes separate the image's user, `etc/passwd` and `etc/group`.
fn accounts(input: &[u8]) -> bool {
    let (root, mut parts) = (tempfile::tempdir().unwrap(), input.splitn(3, |byte| *byte == 0));
    let default = String::from_utf8_lossy(parts.next().unwrap());
    fs::create_dir(root.path().join("etc")).unwrap();
    for (file, bytes) in ["etc/passwd", "etc/group"].into_iter().zip(parts) {
        fs::write(root.path().join(file), bytes).unwrap();
    }
    let ids = RunAs {
        user: Some("7".into()),
        group: Some("9".into()),
    };
    let account = Account::look_up(root.path(), &ids, &default).unwrap();
    assert_eq!((account.uid, account.gid, account.groups[0]), (7, 9, 9));
    Account::look_up(root.path(), &RunAs::default(), &default).is_ok()
}
