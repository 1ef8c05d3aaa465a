//! Fuzzes tar and zip archives, with all kinds of compression.

use std::fs;
use std::path::Path;

use pando_node_guard::container::CONTENT_FOLDER;
use pando_protocol::package::PackageKind;

use super::Parser;
use super::packing::{BLOCK, Entry, compressed, repaired_tar, tar, zip};
use super::scratch::Scratch;

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "bytes",
        read: |bytes| unpack(&repaired_tar(bytes)),
        seeds: archives,
    },
    Parser {
        name: "tar-entries",
        read: |text| entries(text, tar),
        seeds: tar_lists,
    },
    Parser {
        name: "zip-entries",
        read: |text| entries(text, zip),
        seeds: |_, _| LISTS.map(Vec::from).into(),
    },
    Parser {
        name: "frames",
        read: frames,
        seeds: |_, _| vec![b"\x07content".to_vec()],
    },
];

/// The entries of archives, as [`Scratch::entries`] reads them. The last three must be refused.
const LISTS: [&str; 8] = [
    "5 bin/|0 bin/app code|2 app bin/app|1 copy bin/app",
    "0 ./a/b\\c text|5 a/",
    "2 up ..|2 there ../outside|2 root /",
    "0 /outside text",
    "2 there /outside|0 other text",
    "2 up ..|0 up/outside text",
    "2 root /|1 copy root/outside|0 root/new text",
    "0 ../outside text",
];

fn unpack(archive: &[u8]) -> bool {
    Scratch::create().unpack(PackageKind::Archive, archive)
}

fn entries(text: &[u8], pack: fn(&[Entry]) -> Vec<u8>) -> bool {
    let scratch = Scratch::create();
    scratch.unpack(PackageKind::Archive, &pack(&scratch.entries(text)))
}

/// A file arrives whole, wherever the frames of its archive end. The first byte gives their size. An archive that is cut
/// off within that file is refused.
fn frames(input: &[u8]) -> bool {
    let Some((size, content)) = input.split_first() else {
        return false;
    };
    let plain = tar(&[Entry::new(b'0', "file", content)]);
    for archive in compressed(&plain, 100 + 16 * u16::from(*size)) {
        let scratch = Scratch::create();
        assert!(scratch.unpack(PackageKind::Archive, &archive));
        assert_eq!(
            fs::read(scratch.folder.join(CONTENT_FOLDER).join("file")).unwrap(),
            content
        );
        assert!(!unpack(&archive[..BLOCK + content.len()]));
    }
    true
}

fn archives(_: &Path, _: &str) -> Vec<Vec<u8>> {
    let entries = Scratch::create().entries(LISTS[0].as_bytes());
    let mut seeds = vec![
        tar(&entries),
        zip(&entries),
        tar(&[Entry::new(b'0', "long/name".repeat(20), "text")]),
    ];
    seeds.extend(compressed(&tar(&entries), 2_000));
    seeds
}

/// Also has a name in a pax record, and the three forms of a sparse file.
fn tar_lists(_: &Path, _: &str) -> Vec<Vec<u8>> {
    let with_records = |records: &[&str], content: &str| {
        let lines: Vec<String> = records
            .iter()
            .map(|record| format!("{} {record}\n", record.len() + 4))
            .collect();
        format!("x records {}|0 file {content}", lines.concat()).into_bytes()
    };
    let map_and_data = format!("{:\0<BLOCK$}data", "1\n2\n4\n");
    let mut seeds: Vec<Vec<u8>> = LISTS.map(Vec::from).into();
    seeds.extend([
        b"2 there ../outside|0 there text".to_vec(),
        with_records(&["path=other/name"], "data"),
        with_records(
            &["GNU.sparse.size=9", "GNU.sparse.offset=2", "GNU.sparse.numbytes=4"],
            "data",
        ),
        with_records(
            &["GNU.sparse.size=9", "GNU.sparse.name=holes", "GNU.sparse.map=0,1,5,3"],
            "data",
        ),
        with_records(
            &["GNU.sparse.major=1", "GNU.sparse.name=holes", "GNU.sparse.realsize=9"],
            &map_and_data,
        ),
    ]);
    seeds
}
