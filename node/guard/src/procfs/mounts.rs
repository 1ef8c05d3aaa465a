//! Finds mounted file systems. The deletion of a folder would also delete the files of those below it.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Fails if a file system is mounted at or below this folder, or if that is unknown. It blocks on the disk.
pub fn ensure_no_mount_in(folder: &Path) -> io::Result<()> {
    let folder: PathBuf = match folder.canonicalize() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        resolved => resolved?,
    };
    let table: Vec<u8> = fs::read("/proc/self/mounts").map_err(|error| {
        io::Error::other(format!(
            "the node cannot read /proc/self/mounts to look for mounts in it: {error}"
        ))
    })?;
    if lists_mount_in(&table, &folder) {
        return Err(io::Error::other(
            "another file system is mounted in it: unmount that first",
        ));
    }
    Ok(())
}

/// Whether the content of `/proc/self/mounts` has a mount point at or below this folder.
pub fn lists_mount_in(table: &[u8], folder: &Path) -> bool {
    mount_points(table).any(|point| point.starts_with(folder))
}

/// The mount points below a folder, relative to it. It blocks on the disk.
pub fn mounts_below(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let folder = folder.canonicalize()?;
    let table = fs::read("/proc/self/mounts")?;
    let others = mount_points(&table).filter(|point| *point != folder);
    Ok(others
        .filter_map(|point| Some(point.strip_prefix(&folder).ok()?.into()))
        .collect())
}

fn mount_points(table: &[u8]) -> impl Iterator<Item = PathBuf> {
    let lines = table.split(|byte| *byte == b'\n');
    lines
        .filter_map(|line| line.split(|byte| *byte == b' ').nth(1))
        .map(unescaped)
}

/// The kernel writes some bytes of a mount point as a backslash and three octal digits.
fn unescaped(mut text: &[u8]) -> PathBuf {
    let mut bytes: Vec<u8> = Vec::new();
    loop {
        let (byte, rest) = match text {
            [
                b'\\',
                high @ b'0'..=b'3',
                middle @ b'0'..=b'7',
                low @ b'0'..=b'7',
                rest @ ..,
            ] => ((high - b'0') * 64 + (middle - b'0') * 8 + (low - b'0'), rest),
            [byte, rest @ ..] => (*byte, rest),
            [] => return OsString::from_vec(bytes).into(),
        };
        bytes.push(byte);
        text = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_is_found_whatever_the_data_folder_is_called() {
        let names: [(&[u8], &[u8]); 6] = [
            (b"data", b"data"),
            (b"my data", br"my\040data"),
            (br"my\x20data", br"my\134x20data"),
            (br"\040", br"\134040"),
            (b"a\tb\n", br"a\011b\012"),
            (b"donn\xe9es", b"donn\xe9es"),
        ];
        for (name, listed) in names {
            let table = [
                b"/dev/a / ext4 rw 0 0\n/dev/b /",
                listed,
                b"/work/db/disk ext4 rw 0 0\n",
            ]
            .concat();
            let data = Path::new("/").join(OsString::from_vec(name.into()));
            let found = ["work/db", "work/db/disk", "work/d"].map(|child| lists_mount_in(&table, &data.join(child)));
            assert_eq!(found, [true, true, false], "{data:?}");
        }
    }
}
