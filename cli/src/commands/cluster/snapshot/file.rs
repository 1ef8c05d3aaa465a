//! Writes the file of a backup safely.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, ensure};
use pando_protocol::backup::BackupRecord;
use pando_protocol::backup::file::{BackupEncoder, has_magic};
use tempfile::NamedTempFile;

/// Writes a backup that only its owner can read. The file gets its name when it is complete.
pub struct BackupWriter {
    temporary: NamedTempFile,
    path: PathBuf,
    encoder: BackupEncoder,
}

impl BackupWriter {
    /// Begins a backup. It may replace another backup or an empty file, but nothing else.
    pub fn create(path: &Path) -> Result<Self> {
        if let Ok(existing) = fs::metadata(path) {
            ensure!(existing.is_file(), "it is not a regular file: name a file, such as pando.backup");
            let is_replaceable = existing.len() == 0 || has_magic(File::open(path)?)?;
            ensure!(is_replaceable, "the file exists and is not a backup: choose another name");
        }
        let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path))?;
        ensure!(folder_of(&path).is_dir(), "the folder {} does not exist: create it first", folder_of(&path).display());
        let temporary = NamedTempFile::with_prefix_in(".pando-backup-", folder_of(&path)).map_err(|error| {
            anyhow!(
                "no file can be created in {} ({}): choose another folder",
                folder_of(&path).display(),
                error.kind()
            )
        })?;
        Ok(Self { temporary, path, encoder: BackupEncoder::default() })
    }

    /// Appends a record.
    pub fn add(&mut self, record: &BackupRecord) -> Result<()> {
        Ok(self.temporary.as_file_mut().write_all(&self.encoder.encode(record)?)?)
    }

    /// Ends the backup and makes it durable.
    pub fn finish(mut self) -> Result<()> {
        self.add(&BackupRecord::End)?;
        self.temporary.as_file().sync_all()?;
        self.temporary.persist(&self.path).map_err(|failed| failed.error)?;
        Ok(File::open(folder_of(&self.path))?.sync_all()?)
    }
}

fn folder_of(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use pando_protocol::backup::file::BackupReader;

    use super::*;

    fn records(path: &Path) -> std::io::Result<Vec<BackupRecord>> {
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
            for bytes in [changed, intact[..position].to_vec(), [&intact[..], &intact[position..]].concat()] {
                fs::write(&path, bytes).unwrap();
                assert!(records(&path).is_err(), "byte {position}");
            }
        }
    }

    #[test]
    fn an_unfinished_backup_leaves_the_previous_one_and_no_other_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = saved(folder.path());
        BackupWriter::create(&path).unwrap().add(&BackupRecord::State("newer".into())).unwrap();
        assert_eq!(records(&path).unwrap(), [BackupRecord::State("state".into())]);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
