//! Builds samples of the files of specs.

use pando_protocol::files::{Checksum, ChildFile, FileCall, FileReply};

use super::{node, path};

const CHECKSUM: Checksum = Checksum([7; 32]);

pub fn calls() -> [FileCall; 5] {
    let download = |url| FileCall::Download {
        child: path(),
        require: ["zone=a".parse().unwrap()].into(),
        file: ChildFile {
            to: "bin/app".into(),
            checksum: CHECKSUM,
            mode: 0o755,
            url,
        },
    };
    [
        FileCall::Missing([CHECKSUM].into()),
        FileCall::Store("content".into()),
        FileCall::Fetch(CHECKSUM),
        download(Some("https://example.com/app".into())),
        download(None),
    ]
}

pub fn replies() -> [FileReply; 4] {
    [
        FileReply::Missing([CHECKSUM].into()),
        FileReply::Stored(CHECKSUM),
        FileReply::Content("content".into()),
        FileReply::Downloading(vec![node()]),
    ]
}
