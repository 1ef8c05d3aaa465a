//! Defines the file format of a backup.
//!
//! ```text
//!   "pando backup\n" | format (one byte) | one frame for each record | SHA-256 of everything before
//! ```

use std::io::{self, Read};

use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

use pando_protocol::backup::BackupRecord;
use pando_protocol::codec::{self, FRAME_LIMIT, LENGTH_BYTES};

const MAGIC: [u8; 13] = *b"pando backup\n";
/// The version of the backup file format. Raise it if an older `pando` could not read the records, and keep supporting
/// the older formats.
const FORMAT: u8 = 1;
/// The first bytes of compressed files, each with the program that unpacks them.
const COMPRESSED: [(&[u8], &str); 4] = [
    (b"\x1f\x8b", "zcat"),
    (b"\x28\xb5\x2f\xfd", "zstdcat"),
    (b"\xfd7zXZ\0", "xzcat"),
    (b"BZh", "bzcat"),
];

/// Turns records into the bytes of a backup file.
#[derive(Default)]
pub struct BackupEncoder(Option<Context>);

impl BackupEncoder {
    /// Encodes a record as the next bytes of the file. [`BackupRecord::End`] completes the file. Fails if the record is
    /// larger than a frame.
    pub fn encode(&mut self, record: &BackupRecord) -> io::Result<Vec<u8>> {
        let mut bytes = if self.0.is_none() {
            [&MAGIC[..], &[FORMAT]].concat()
        } else {
            Vec::new()
        };
        bytes.extend(codec::frame(record).map_err(io::Error::other)?);
        let digest = self.0.get_or_insert_with(|| Context::new(&SHA256));
        digest.update(&bytes);
        if *record == BackupRecord::End {
            bytes.extend(digest.clone().finish().as_ref());
        }
        Ok(bytes)
    }
}

/// Reads the records of a backup file. The checksum is at the end of the file, so the records can be trusted only after
/// all of them have been read.
pub struct BackupReader<R> {
    source: R,
    digest: Context,
}

impl<R: Read> BackupReader<R> {
    /// Reads the head of a backup. Fails if the source is not a backup, or if this build does not know its format.
    pub fn open(mut source: R) -> io::Result<Self> {
        let start = start_of(&mut source)?;
        if start != MAGIC {
            return Err(not_a_backup(&start));
        }
        let mut reader = Self {
            source,
            digest: Context::new(&SHA256),
        };
        reader.digest.update(&MAGIC);
        match reader.read([0])? {
            [..=FORMAT] => Ok(reader),
            [format] => Err(io::Error::other(format!(
                "a newer pando wrote it (format {format}, and this build reads {FORMAT}): upgrade pando"
            ))),
        }
    }

    /// The next record. After the last one, this verifies the checksum and returns `None`.
    pub fn next_record(&mut self) -> io::Result<Option<BackupRecord>> {
        let unreadable = |_| damaged("a record cannot be read");
        let length = codec::frame_length(self.read([0; LENGTH_BYTES])?).map_err(unreadable)?;
        let record = codec::decode::<_, FRAME_LIMIT>(&self.read(vec![0; length])?).map_err(unreadable)?;
        if record != BackupRecord::End {
            return Ok(Some(record));
        }
        let expected = self.digest.clone().finish();
        if self.read([0; SHA256_OUTPUT_LEN])? != expected.as_ref() || self.source.read(&mut [0])? > 0 {
            return Err(damaged("the checksum does not match"));
        }
        Ok(None)
    }

    /// A short checksum of everything that has been read.
    pub(super) fn fingerprint(&self) -> u64 {
        self.digest
            .clone()
            .finish()
            .as_ref()
            .first_chunk()
            .copied()
            .map_or(0, u64::from_be_bytes)
    }

    fn read<B: AsMut<[u8]>>(&mut self, mut bytes: B) -> io::Result<B> {
        match self.source.read_exact(bytes.as_mut()) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                return Err(damaged("the file ends too early"));
            }
            read => read?,
        }
        self.digest.update(bytes.as_mut());
        Ok(bytes)
    }
}

pub(super) fn damaged(why: &str) -> io::Error {
    io::Error::other(format!("it is damaged ({why}): copy it again, or use another backup"))
}

/// Whether a file begins like a backup.
pub fn has_magic(source: impl Read) -> io::Result<bool> {
    Ok(start_of(source)? == MAGIC)
}

fn start_of(source: impl Read) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    source.take(MAGIC.len() as u64).read_to_end(&mut start)?;
    Ok(start)
}

fn not_a_backup(start: &[u8]) -> io::Error {
    match COMPRESSED.iter().find(|(magic, _)| start.starts_with(magic)) {
        Some((_, program)) => io::Error::other(format!(
            "it is compressed: unpack it on the way, as in `{program} FILE | pando cluster snapshot restore -`"
        )),
        None => io::Error::other("it is not a backup: `pando cluster snapshot save` makes one"),
    }
}
