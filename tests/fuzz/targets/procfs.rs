//! Fuzzes the files of `/proc`. A child chooses its own name, and may choose the names of mount points and cgroups.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use pando_node_guard::procfs::{Membership, Stat, lists_mount_in, other_mounts_of};
use rustix::process::Pid;

use super::Parser;

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "stat",
        read: stat,
        seeds: |_, _| vec![format!("1 (a) R (b) {FIELDS}").into()],
    },
    Parser {
        name: "mounts",
        read: mounts,
        seeds: |_, _| vec![br"/dev/b /my\040data/db ext4 rw 0 0".into()],
    },
    Parser {
        name: "mountinfo",
        read: mountinfo,
        seeds: |_, _| vec![MOUNTINFO.into()],
    },
    Parser {
        name: "cgroups",
        read: cgroups,
        seeds: |_, _| vec![b"4:memory:/docker/1\n0::/a:b\n".into()],
    },
];

const FIELDS: &str = "S 7 1 1 0 -1 0 0 0 0 0 1 2 3 4 20 0 1 0 4242 0 9";
const MOUNTINFO: &str =
    "1 0 8:1 / / rw\n2 1 8:1 /data/logs /my\\040logs rw\n3 1 8:2 /db /data/db rw\n4 1 8:2 / /mnt rw\n";
/// The result may have a path for each pair of mounts, so a longer table could rightly take much memory.
const LONGEST_MOUNTINFO: usize = 2 << 10;

/// No name can change the fields after it.
fn stat(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let named: Stat = Stat::parse(Pid::INIT, &format!("1 ({text}) {FIELDS}\n")).unwrap();
    assert_eq!((&*named.name, named.started, named.is_dead), (&*text, 4242, false));
    Stat::parse(Pid::INIT, &text).is_some()
}

/// A mount is found under any name.
fn mounts(bytes: &[u8]) -> bool {
    let table = with_name("/dev/a /data/", bytes, "/disk ext4 rw 0 0\n");
    assert!(lists_mount_in(
        &table,
        OsStr::from_bytes(&[b"/data/", bytes].concat()).as_ref()
    ));
    lists_mount_in(bytes, Path::new("/my data"))
}

/// A second mount of a folder is found under any name, and no result lies in the folder itself.
fn mountinfo(bytes: &[u8]) -> bool {
    let data = Path::new("/data");
    let table = with_name("1 0 8:1 / / rw\n2 1 8:1 /data /mnt/", bytes, "/disk rw\n");
    let point = [&b"/mnt/"[..], bytes, b"/disk"].concat();
    assert_eq!(other_mounts_of(&table, data), [Path::new(OsStr::from_bytes(&point))]);
    let found = other_mounts_of(&bytes[..bytes.len().min(LONGEST_MOUNTINFO)], data);
    assert!(!found.iter().any(|other| other.starts_with(data)), "{found:?}");
    !found.is_empty()
}

/// Writes a name into a table of mounts as the kernel does.
fn with_name(before: &str, name: &[u8], after: &str) -> Vec<u8> {
    let mut table: Vec<u8> = before.into();
    for byte in name {
        match byte {
            b' ' | b'\t' | b'\n' | b'\\' => table.extend(format!("\\{byte:03o}").bytes()),
            _ => table.push(*byte),
        }
    }
    table.extend(after.bytes());
    table
}

/// Callers join each path to the top of its hierarchy, so it must be relative.
fn cgroups(bytes: &[u8]) -> bool {
    let memberships: Vec<Membership> = Membership::parse_all(bytes);
    assert!(
        memberships.iter().all(|membership| membership.path.is_relative()),
        "{memberships:?}"
    );
    !memberships.is_empty()
}
