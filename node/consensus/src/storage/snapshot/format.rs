//! Defines the file format of a snapshot.
//!
//! ```text
//!   snapshot = magic (8) | block header | block section … | block footer
//!   block n  = length (u32) | CRC32C of n and length | body | CRC32C of n and body        integers little endian
//!   body     = kind (1) | header or footer by the codec, or (length (u32) | part by the codec) …
//! ```
//!
//! The state is split into *parts*, such as one node or one message. A *section* is a block that holds consecutive
//! parts. Snapshots are written and read piece by piece, and no buffer holds more than one section and one further
//! part.
//!
//! Each checksum also covers the number of its block. So the reader notices damaged, lost, duplicated and reordered
//! blocks, and a file that is too short or too long.

use std::io::{self, Read, Write};

use pando_protocol::codec::{self, CodecError, SECTION_LIMIT};
use pando_supervision::parts::Part;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::storage::format::{SnapshotMeta, StoredLogId, StoredMembers, StoredMembership, newer_codec};
use crate::types::LogId;

const MAGIC: [u8; 8] = *b"PANDOSN1";
/// The last byte of the magic is the format's version, a digit. No checksum covers it, so a later format must also compute
/// the checksums of its header differently.
const MAGIC_VERSION: usize = MAGIC.len() - 1;
/// The usual maximum size of a section, in bytes. A section is a checksummed block of the file that holds items of the
/// state ([`Part`]). An item that is larger than this gets a section of its own.
pub const SECTION_BYTES: usize = 1 << 20;
/// The most bytes in the body of a block.
const BLOCK_LIMIT: usize = SECTION_LIMIT + 64;
const LENGTH_BYTES: usize = 4;
const HEADER: u8 = 1;
const SECTION: u8 = 2;
const FOOTER: u8 = 3;

/// The header of a snapshot, which precedes the state in the file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Header {
    /// The last entry that was applied to the state, or `None` if there was none.
    pub applied: Option<LogId>,
    /// The members of the Raft group as of the last applied entry.
    pub membership: StoredMembership,
    /// The version of the state machine's logic (the *rules*) that the stored state uses.
    pub rules: u32,
}

impl Header {
    /// The metadata of the snapshot in openraft's form.
    pub fn meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct StoredHeader {
    applied: Option<StoredLogId>,
    members_at: Option<StoredLogId>,
    members: StoredMembers,
    rules: u32,
}

impl From<&Header> for StoredHeader {
    fn from(
        Header {
            applied,
            membership,
            rules,
        }: &Header,
    ) -> Self {
        Self {
            applied: applied.as_ref().map(StoredLogId::from),
            members_at: membership.log_id().as_ref().map(StoredLogId::from),
            members: membership.membership().into(),
            rules: *rules,
        }
    }
}
impl TryFrom<StoredHeader> for Header {
    type Error = String;
    fn try_from(
        StoredHeader {
            applied,
            members_at,
            members,
            rules,
        }: StoredHeader,
    ) -> Result<Self, String> {
        let id = |id: Option<StoredLogId>| id.map(|id| id.checked().map(LogId::from)).transpose();
        let members = members
            .try_into()
            .map_err(|e| format!("its membership is impossible: {e}"))?;
        Ok(Self {
            applied: id(applied)?,
            membership: StoredMembership::new(id(members_at)?, members),
            rules,
        })
    }
}

#[derive(Debug, PartialEq, Eq, Clone, Copy, Default, Serialize, Deserialize)]
struct Footer {
    sections: u64,
    parts: u64,
    bytes: u64,
}

/// The place and the kind of the damage in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// The offset of the damaged block in the file, in bytes.
    pub offset: u64,
    /// The name of the damaged block, such as `header` or `section 2`.
    pub place: String,
    /// A description of the damage.
    pub what: String,
}

/// Why a snapshot could not be read.
#[derive(Debug)]
pub enum ReadError {
    /// The bytes are not a valid snapshot.
    Damaged(Damage),
    /// The snapshot has a newer format. The text names that format and the newest known one.
    Newer(String),
    /// Reading the input has failed.
    Io(io::Error),
}

/// Writes a whole snapshot, and returns its size in bytes.
///
/// The error is [`io::ErrorKind::FileTooLarge`] if one item of `parts` takes more than [`SECTION_LIMIT`] bytes.
pub fn write(out: impl Write, header: &Header, parts: impl Iterator<Item = Part>) -> io::Result<u64> {
    let mut blocks = BlockWriter {
        out,
        number: 0,
        bytes: MAGIC.len() as u64,
    };
    blocks.out.write_all(&MAGIC)?;
    blocks.write_value(HEADER, &StoredHeader::from(header))?;
    let footer = write_sections(&mut blocks, parts)?;
    blocks.write_value(FOOTER, &footer)?;
    blocks.out.flush()?;
    Ok(blocks.bytes)
}

fn write_sections<W: Write>(blocks: &mut BlockWriter<W>, mut parts: impl Iterator<Item = Part>) -> io::Result<Footer> {
    let mut footer = Footer::default();
    let mut section = vec![SECTION];
    // `parts` is a long chain of iterators, for which `try_for_each` is much faster than a `for` loop.
    parts.try_for_each(|part| -> io::Result<()> {
        let begins = section.len();
        section.extend_from_slice(&[0; LENGTH_BYTES]);
        let length = codec::encode_behind::<SECTION_LIMIT>(&mut section, &part).map_err(too_large)?;
        let length = u32::try_from(length).map_err(too_large)?;
        section[begins..begins + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        footer.parts += 1;
        // If the item that was just encoded makes the block too large, write the block without it. The item then begins
        // the next block.
        if begins > 1 && section.len() > SECTION_BYTES {
            footer.add_section(&section[..begins]);
            blocks.write(&section[..begins])?;
            section.drain(1..begins);
        }
        Ok(())
    })?;
    if section.len() > 1 {
        footer.add_section(&section);
        blocks.write(&section)?;
    }
    Ok(footer)
}

impl Footer {
    fn add_section(&mut self, body: &[u8]) {
        self.sections += 1;
        self.bytes += body.len() as u64;
    }
}

struct BlockWriter<W> {
    out: W,
    number: u64,
    bytes: u64,
}

impl<W: Write> BlockWriter<W> {
    fn write_value(&mut self, kind: u8, value: &impl Serialize) -> io::Result<()> {
        let mut body = vec![kind];
        body.extend(codec::encode::<SECTION_LIMIT>(value).map_err(too_large)?);
        self.write(&body)
    }

    fn write(&mut self, body: &[u8]) -> io::Result<()> {
        let length = u32::try_from(body.len()).map_err(too_large)?.to_le_bytes();
        self.out.write_all(&length)?;
        self.out.write_all(&checksum(self.number, &length))?;
        self.out.write_all(body)?;
        self.out.write_all(&checksum(self.number, body))?;
        self.number += 1;
        self.bytes += (body.len() + 12) as u64;
        Ok(())
    }
}

fn is_newer(version: u8) -> bool {
    version.is_ascii_digit() && version > MAGIC[MAGIC_VERSION]
}

fn checksum(number: u64, bytes: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(&number.to_le_bytes()), bytes).to_le_bytes()
}

fn too_large(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::FileTooLarge, error)
}

/// Reads the state from a snapshot, one item ([`Part`]) at a time. The snapshot is known to be complete only after
/// [`Self::next_part`] has returned `Ok(None)`.
pub struct Reader<I> {
    input: I,
    number: u64,
    /// The offset at which the current block begins.
    offset: u64,
    read: u64,
    section: Vec<u8>,
    position: usize,
    seen: Footer,
    is_whole: bool,
}

impl<I: Read> Reader<I> {
    /// Reads the header, and returns it with a reader for the state that follows.
    pub fn open(input: I) -> Result<(Header, Self), ReadError> {
        let mut reader = Self {
            input,
            number: 0,
            offset: 0,
            read: 0,
            section: vec![],
            position: 0,
            seen: Footer::default(),
            is_whole: false,
        };
        let mut magic = [0; MAGIC.len()];
        reader.fill(&mut magic)?;
        if magic[..MAGIC_VERSION] == MAGIC[..MAGIC_VERSION] && is_newer(magic[MAGIC_VERSION]) && reader.block().is_err()
        {
            let [found, known] = [magic, MAGIC].map(|magic| char::from(magic[MAGIC_VERSION]));
            return Err(ReadError::Newer(format!(
                "snapshot format {found} (newer than {known})"
            )));
        }
        if magic != MAGIC {
            return Err(reader.damage(format!(
                "it begins with {magic:?}, expected {MAGIC:?}: this is not a snapshot of this version"
            )));
        }
        reader.offset = reader.read;
        let body = reader.block()?;
        let stored: StoredHeader = reader.value(HEADER, &body)?;
        let header = Header::try_from(stored).map_err(|what| reader.damage(what))?;
        reader.next_block();
        Ok((header, reader))
    }

    /// Returns the next item of the state. Returns `None` at the end of the file, if the totals in the footer match
    /// what was read and no bytes follow the footer.
    ///
    /// After an error, all items that were returned earlier must be discarded.
    pub fn next_part(&mut self) -> Result<Option<Part>, ReadError> {
        while self.position == self.section.len() {
            if self.is_whole {
                return Ok(None);
            }
            self.read_section_or_footer()?;
        }
        let part = self.part_here()?;
        self.seen.parts += 1;
        if self.position == self.section.len() {
            self.next_block();
        }
        Ok(Some(part))
    }

    /// Reads the rest of the file, and compares only its checksums. That is much quicker than decoding the state.
    pub fn check_blocks(mut self) -> Result<(), ReadError> {
        while self.block()?.first() != Some(&FOOTER) {
            self.next_block();
        }
        Ok(())
    }

    fn read_section_or_footer(&mut self) -> Result<(), ReadError> {
        let body = self.block()?;
        match body.first() {
            Some(&SECTION) if body.len() > 1 => {
                self.seen.add_section(&body);
                self.section = body;
                self.position = 1;
                Ok(())
            }
            Some(&FOOTER) => self.finish(&body),
            kind => Err(self.damage(format!("a block of kind {kind:?}, expected a section or the footer"))),
        }
    }

    fn finish(&mut self, body: &[u8]) -> Result<(), ReadError> {
        let footer: Footer = self.value(FOOTER, body)?;
        if footer != self.seen {
            return Err(self.damage(format!("the footer counts {footer:?}, but {:?} were read", self.seen)));
        }
        self.next_block();
        match self.input.read(&mut [0]) {
            Ok(0) => {
                self.is_whole = true;
                Ok(())
            }
            Ok(_) => Err(self.damage("bytes follow the footer".into())),
            Err(error) => Err(ReadError::Io(error)),
        }
    }

    fn part_here(&mut self) -> Result<Part, ReadError> {
        let rest = &self.section[self.position..];
        let Some((length, rest)) = rest.split_first_chunk::<LENGTH_BYTES>() else {
            return Err(self.damage("a part without its length".into()));
        };
        let length = u32::from_le_bytes(*length) as usize;
        let Some(bytes) = rest.get(..length) else {
            return Err(self.damage(format!(
                "a part claims {length} bytes, but only {} are left",
                rest.len()
            )));
        };
        let part = codec::decode::<Part, SECTION_LIMIT>(bytes);
        self.position += LENGTH_BYTES + length;
        part.map_err(|e| self.not_understood("a part", e))
    }

    fn block(&mut self) -> Result<Vec<u8>, ReadError> {
        let mut length = [0; LENGTH_BYTES];
        let mut check = [0; 4];
        self.fill(&mut length)?;
        self.fill(&mut check)?;
        if checksum(self.number, &length) != check {
            return Err(self.damage("its length does not match its checksum".into()));
        }
        let length = u32::from_le_bytes(length) as usize;
        if length > BLOCK_LIMIT {
            return Err(self.damage(format!("{length} bytes, but the limit is {BLOCK_LIMIT}")));
        }
        let mut body = vec![0; length];
        self.fill(&mut body)?;
        self.fill(&mut check)?;
        if checksum(self.number, &body) != check {
            return Err(self.damage("it does not match its checksum".into()));
        }
        Ok(body)
    }

    fn value<T: DeserializeOwned>(&self, kind: u8, body: &[u8]) -> Result<T, ReadError> {
        match body.split_first() {
            Some((found, bytes)) if *found == kind => {
                codec::decode::<T, SECTION_LIMIT>(bytes).map_err(|e| self.not_understood("it", e))
            }
            _ => Err(self.damage(format!("a block of kind {:?}, expected {kind}", body.first()))),
        }
    }

    fn fill(&mut self, buffer: &mut [u8]) -> Result<(), ReadError> {
        match self.input.read_exact(buffer) {
            Ok(()) => {
                self.read += buffer.len() as u64;
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(self.damage("it ends too early".into())),
            Err(error) => Err(ReadError::Io(error)),
        }
    }

    fn next_block(&mut self) {
        self.number += 1;
        self.offset = self.read;
    }

    fn not_understood(&self, what: &str, error: CodecError) -> ReadError {
        match newer_codec(&error) {
            Some(newer) => ReadError::Newer(newer),
            None => self.damage(format!("{what} cannot be understood: {error}")),
        }
    }

    fn damage(&self, what: String) -> ReadError {
        let place = match (self.number, self.offset) {
            (0, 0) => "beginning".into(),
            (0, _) => "header".into(),
            (number, _) => format!("section {number}"),
        };
        ReadError::Damaged(Damage {
            offset: self.offset,
            place,
            what,
        })
    }
}
