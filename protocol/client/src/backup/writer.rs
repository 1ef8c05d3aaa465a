//! Writes the file of a backup safely.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use super::file::{BackupEncoder, has_magic};
use pando_protocol::backup::BackupRecord;

/// Writes a backup file that only its owner can read. The data goes to a temporary file, which is renamed once the
/// backup is complete.
pub struct BackupWriter {
    temporary: NamedTempFile,
    path: PathBuf,
    encoder: BackupEncoder,
}

impl BackupWriter {
    /// Begins a backup at `path`. It may replace another backup or an empty file, but no other file.
    pub fn create(path: &Path) -> io::Result<Self> {
        if let Ok(existing) = fs::metadata(path) {
            if !existing.is_file() {
                return Err(io::Error::other(
                    "it is not a regular file: name a file, such as pando.backup",
                ));
            }
            if existing.len() > 0 && !has_magic(File::open(path)?)? {
                return Err(io::Error::other(
                    "the file exists and is not a backup: choose another name",
                ));
            }
        }
        let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path))?;
        let folder = folder_of(&path);
        if !folder.is_dir() {
            return Err(io::Error::other(format!(
                "the folder {} does not exist: create it first",
                folder.display()
            )));
        }
        let temporary = NamedTempFile::with_prefix_in(".pando-backup-", folder).map_err(|error| {
            let folder = folder.display();
            let kind = error.kind();
            io::Error::other(format!(
                "no file can be created in {folder} ({kind}): choose another folder"
            ))
        })?;
        Ok(Self {
            temporary,
            path,
            encoder: BackupEncoder::default(),
        })
    }

    /// Appends a record.
    pub fn add(&mut self, record: &BackupRecord) -> io::Result<()> {
        self.temporary.as_file_mut().write_all(&self.encoder.encode(record)?)
    }

    /// Ends the backup and makes it durable.
    pub fn finish(mut self) -> io::Result<()> {
        self.add(&BackupRecord::End)?;
        self.temporary.as_file().sync_all()?;
        self.temporary.persist(&self.path).map_err(|failed| failed.error)?;
        File::open(folder_of(&self.path))?.sync_all()
    }
}

fn folder_of(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::file::BackupReader;

    fn records(path: &Path) -> io::Result<Vec<BackupRecord>> {
        let mut reader = BackupReader::open(File::open(path)?)?;
        std::iter::from_fn(|| reader.next_record().transpose()).collect()
    }

    fn saved(folder: &Path) -> PathBuf {
        let path = folder.join("backup");
        let mut writer = BackupWriter::create(&path).unwrap();
        writer.add(&BackupRecord::State("state".into())).unwrap();
        writer.finish().unwrap();
        path
    }

    #[test]
    fn every_changed_missing_or_added_byte_is_noticed() {
        let folder = tempfile::tempdir().unwrap();
        let path = saved(folder.path());
        let intact = fs::read(&path).unwrap();
        for position in 0..intact.len() {
            let mut changed = intact.clone();
            changed[position] ^= 1;
            for bytes in [
                changed,
                intact[..position].to_vec(),
                [&intact[..], &intact[position..]].concat(),
            ] {
                fs::write(&path, bytes).unwrap();
                assert!(records(&path).is_err(), "byte {position}");
            }
        }
    }

    #[test]
    fn an_unfinished_backup_leaves_the_previous_one_and_no_other_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = saved(folder.path());
        BackupWriter::create(&path)
            .unwrap()
            .add(&BackupRecord::State("newer".into()))
            .unwrap();
        assert_eq!(records(&path).unwrap(), [BackupRecord::State("state".into())]);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
