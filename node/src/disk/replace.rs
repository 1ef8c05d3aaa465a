//! Replaces a small file, so that a crash or a power failure leaves either its old or its new content.
#![expect(clippy::disallowed_methods, reason = "the lint checks the callers of `replace_file`")]

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use super::delays::Delays;

/// Writes `NAME.new`, syncs it, renames it to `path` and syncs the folder. This blocks the calling thread: a running node
/// uses [`super::Disk::replace`].
///
/// # Errors
/// The disk refuses a step. The file then has its old or its new content.
pub fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    timed(path, bytes, &Delays::default())
}

pub(super) fn timed(path: &Path, bytes: &[u8], delays: &Delays) -> io::Result<()> {
    let aside = path.with_added_extension("new");
    let sync = |file: File| {
        let _operation = delays.begin_sync();
        file.sync_all()
    };
    let create = || File::create(&aside).and_then(|mut file| file.write_all(bytes).map(|()| file));
    let written = delays.time(create).and_then(sync).and_then(|()| delays.time(|| fs::rename(&aside, path)));
    written.inspect_err(|_| _ = fs::remove_file(&aside))?;
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    sync(File::open(folder)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_replaced_whole_and_a_failure_leaves_nothing_behind() {
        let folder = tempfile::tempdir().unwrap();
        let (file, obstacle) = (folder.path().join("node.id"), folder.path().join("folder"));
        replace_file(&file, b"the longer first content").unwrap();
        replace_file(&file, b"second").unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"second");
        fs::create_dir(&obstacle).unwrap();
        replace_file(&obstacle, b"third").unwrap_err();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);
    }
}
