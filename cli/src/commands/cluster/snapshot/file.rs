//! The file of a backup.
//!
//! ```text
//!   "pando backup\n" | format (one byte) | one frame for each record | SHA-256 of everything before
//! ```

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, bail, ensure};
use pando_protocol::backup::BackupRecord;
use pando_protocol::codec::{self, FRAME_LIMIT, LENGTH_BYTES};
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use tempfile::NamedTempFile;

const MAGIC: [u8; 13] = *b"pando backup\n";
/// Raise this if an older `pando` could not read the records, and keep reading the older formats.
const FORMAT: u8 = 1;

/// Writes a backup that only its owner can read. The file gets its name when it is complete.
pub struct BackupWriter {
    temporary: NamedTempFile,
    path: PathBuf,
    digest: Context,
}

impl BackupWriter {
    /// Begins a backup. It may replace another backup or an empty file, but nothing else.
    pub fn create(path: &Path) -> Result<Self> {
        if let Ok(existing) = fs::metadata(path) {
            ensure!(existing.is_file(), "it is not a regular file: name a file, such as pando.backup");
            let is_replaceable = existing.len() == 0 || has_magic(&mut File::open(path)?)?;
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
        let mut writer = Self { temporary, path, digest: Context::new(&SHA256) };
        writer.write(&MAGIC)?;
        writer.write(&[FORMAT])?;
        Ok(writer)
    }

    /// Appends a record.
    pub fn add(&mut self, record: &BackupRecord) -> Result<()> {
        self.write(&codec::frame(record)?)
    }

    /// Ends the backup and makes it durable.
    pub fn finish(mut self) -> Result<()> {
        self.add(&BackupRecord::End)?;
        self.temporary.write_all(self.digest.finish().as_ref())?;
        self.temporary.as_file().sync_all()?;
        self.temporary.persist(&self.path).map_err(|failed| failed.error)?;
        Ok(File::open(folder_of(&self.path))?.sync_all()?)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.digest.update(bytes);
        Ok(self.temporary.as_file_mut().write_all(bytes)?)
    }
}

/// Reads a backup. Its records can be trusted only after the last one has been read.
pub struct BackupReader {
    file: File,
    digest: Context,
}

impl BackupReader {
    /// Opens a backup, and checks that this build knows its format.
    pub fn open(path: &Path) -> Result<Self> {
        ensure!(fs::metadata(path)?.is_file(), "it is not a regular file: name the file of a backup");
        let mut reader = Self { file: File::open(path)?, digest: Context::new(&SHA256) };
        ensure!(has_magic(&mut reader.file)?, "it is not a backup: `pando cluster snapshot save` makes one");
        reader.digest.update(&MAGIC);
        let [format] = reader.read([0])?;
        ensure!(
            format <= FORMAT,
            "a newer pando wrote it (format {format}, and this build reads {FORMAT}): upgrade pando"
        );
        Ok(reader)
    }

    /// The next record. After the last one, this verifies the checksum and returns `None`.
    pub fn next_record(&mut self) -> Result<Option<BackupRecord>> {
        let unreadable = |_| damaged("a record cannot be read");
        let length = codec::frame_length(self.read([0; LENGTH_BYTES])?).map_err(unreadable)?;
        let record = codec::decode::<_, FRAME_LIMIT>(&self.read(vec![0; length])?).map_err(unreadable)?;
        if record != BackupRecord::End {
            return Ok(Some(record));
        }
        let expected = self.digest.clone().finish();
        if self.read([0; SHA256_OUTPUT_LEN])? != expected.as_ref() || self.file.read(&mut [0])? > 0 {
            bail!(damaged("the checksum does not match"));
        }
        Ok(None)
    }

    /// A short checksum of everything that has been read.
    pub fn fingerprint(&self) -> u64 {
        self.digest.clone().finish().as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes)
    }

    fn read<B: AsMut<[u8]>>(&mut self, mut bytes: B) -> Result<B> {
        match self.file.read_exact(bytes.as_mut()) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => bail!(damaged("the file ends too early")),
            read => read?,
        }
        self.digest.update(bytes.as_mut());
        Ok(bytes)
    }
}

/// The error for a damaged backup.
pub fn damaged(why: &str) -> anyhow::Error {
    anyhow!("it is damaged ({why}): copy it again, or use another backup")
}

fn has_magic(file: &mut File) -> io::Result<bool> {
    let mut start = Vec::new();
    file.take(MAGIC.len() as u64).read_to_end(&mut start)?;
    Ok(start == MAGIC)
}

fn folder_of(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(path: &Path) -> Result<Vec<BackupRecord>> {
        let mut reader = BackupReader::open(path)?;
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
