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

/// The other paths at which mounts show this path, or a part of it. `table` is the content of `/proc/self/mountinfo`.
pub fn other_mounts_of(table: &[u8], path: &Path) -> Vec<PathBuf> {
    let mounts = Vec::from_iter(table.split(|byte| *byte == b'\n').filter_map(Mount::parse));
    // Of several mounts at one point, the last one is on top.
    let above = mounts.iter().filter(|mount| path.starts_with(&mount.point));
    let own = above.max_by_key(|mount| mount.point.components().count());
    let own = own.and_then(|mount| Some((mount.device, moved(path, &mount.point, &mount.root)?)));
    let below = mounts.iter().filter(|mount| mount.point.starts_with(path));
    let mut found = Vec::new();
    for (device, source) in own
        .into_iter()
        .chain(below.map(|mount| (mount.device, mount.root.clone())))
    {
        for mount in mounts.iter().filter(|mount| mount.device == device) {
            let part = mount.root.starts_with(&source).then(|| mount.point.clone());
            found.extend(moved(&source, &mount.root, &mount.point).or(part));
        }
    }
    found.retain(|other| !other.starts_with(path));
    found
}

/// One line of `/proc/self/mountinfo`.
struct Mount<'t> {
    device: &'t [u8],
    /// The folder of the file system that the mount shows.
    root: PathBuf,
    point: PathBuf,
}

impl<'t> Mount<'t> {
    fn parse(line: &'t [u8]) -> Option<Self> {
        let mut fields = line.split(|byte| *byte == b' ').skip(2);
        Some(Self {
            device: fields.next()?,
            root: unescaped(fields.next()?),
            point: unescaped(fields.next()?),
        })
    }
}

/// Replaces the start of a path, if it has that start.
fn moved(path: &Path, from: &Path, to: &Path) -> Option<PathBuf> {
    let rest = path.strip_prefix(from).ok()?;
    Some(to.components().chain(rest.components()).collect())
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
    fn each_other_mount_of_a_folder_or_of_its_parts_is_found() {
        let table = b"1 0 8:1 / / rw\n2 1 8:2 / /mnt/big rw\n3 1 8:2 /pando /var/lib/pando rw\n\
            4 1 8:3 / /mnt/fast rw\n5 3 8:3 /db /var/lib/pando/data/work/db rw\n\
            6 1 8:2 /pando/data/logs /var/log/my\\040logs rw\n7 1 8:2 /other /srv rw\n";
        let mut found = other_mounts_of(table, Path::new("/var/lib/pando/data"));
        found.sort();
        assert_eq!(
            found,
            ["/mnt/big/pando/data", "/mnt/fast/db", "/var/log/my logs"].map(Path::new)
        );
        assert!(other_mounts_of(table, Path::new("/root/key")).is_empty());
    }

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
