//! Replaces a small file, so that a reader or a crash finds either its old or its new content.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

/// Writes a temporary file, syncs it, renames it over the real file and syncs the folder.
#[derive(Debug, Clone)]
pub struct FileReplacement {
    path: PathBuf,
    temporary: PathBuf,
    mode: u32,
    owner: Option<(u32, u32)>,
}

impl FileReplacement {
    /// Prepares to replace `path`, with `.new` appended to its name as the temporary file. Two replacements must not
    /// use the same temporary file at once.
    pub fn of(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            temporary: path.with_added_extension("new"),
            mode: 0o666,
            owner: None,
        }
    }

    /// Uses another temporary file, which must be in the same folder.
    pub fn through(self, temporary: PathBuf) -> Self {
        Self { temporary, ..self }
    }

    /// Keeps the owner and the permissions of the old file. If there is no old file, the new one gets `mode`.
    pub fn keeping_access(self, mode: u32) -> Self {
        match fs::metadata(&self.path) {
            Ok(old) => Self {
                mode: old.mode() & 0o777,
                owner: Some((old.uid(), old.gid())),
                ..self
            },
            Err(_) => Self { mode, ..self },
        }
    }

    /// Replaces the file. This blocks the calling thread. After an error, the file has its old or its new content.
    pub fn write(&self, bytes: &[u8]) -> io::Result<()> {
        self.write_timed(bytes, || (), || ())
    }

    /// Replaces the file's content with `bytes`, and calls hooks that can time each file operation. This blocks the
    /// calling thread.
    ///
    /// `begin_sync` is called before each fsync, and `begin` before the write and before the rename. The value that a
    /// hook returns, such as a running timer, is dropped when its operation ends.
    pub fn write_timed<T>(&self, bytes: &[u8], begin: impl Fn() -> T, begin_sync: impl Fn() -> T) -> io::Result<()> {
        let sync = |file: File| during(begin_sync(), || file.sync_all());
        during(begin(), || self.write_temporary(bytes))
            .and_then(sync)
            .and_then(|()| during(begin(), || fs::rename(&self.temporary, &self.path)))
            .inspect_err(|_| _ = fs::remove_file(&self.temporary))?;
        let folder = self.path.parent().filter(|folder| !folder.as_os_str().is_empty());
        sync(File::open(folder.unwrap_or(Path::new(".")))?)
    }

    fn write_temporary(&self, bytes: &[u8]) -> io::Result<File> {
        // Remove any temporary file that a crash left behind. Reusing it would keep its old permissions.
        match fs::remove_file(&self.temporary) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(self.mode)
            .open(&self.temporary)?;
        if let Some((user, group)) = self.owner {
            let made = file.metadata()?;
            if (made.uid(), made.gid()) != (user, group) {
                fchown(&file, Some(user), Some(group))?;
            }
        }
        file.write_all(bytes).map(|()| file)
    }
}

fn during<T, R>(_timer: T, step: impl FnOnce() -> R) -> R {
    step()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_replaced_whole_and_a_failure_leaves_nothing_behind() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("node.id");
        let obstacle = folder.path().join("folder");
        FileReplacement::of(&file).write(b"the longer first content").unwrap();
        FileReplacement::of(&file).write(b"second").unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"second");
        fs::create_dir(&obstacle).unwrap();
        FileReplacement::of(&obstacle).write(b"third").unwrap_err();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);
    }

    #[test]
    fn a_secret_does_not_inherit_the_permissions_of_a_leftover_temporary_file() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("key.pem");
        fs::write(folder.path().join("key.pem.new"), "left by a crash").unwrap();
        FileReplacement::of(&file)
            .keeping_access(0o600)
            .write(b"first")
            .unwrap();
        FileReplacement::of(&file)
            .keeping_access(0o644)
            .write(b"second")
            .unwrap();
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600);
    }
}
