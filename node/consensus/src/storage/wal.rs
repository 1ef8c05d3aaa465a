//! Defines the byte format of the records in the write-ahead log.
//!
//! ```text
//!   log id  = mark | term | node | index | CRC32C            vote = mark | term | node | committed | CRC32C
//!   payload = length | CRC32C of the length | bytes          a record = type | its values | CRC32, by raft-log
//! ```
//!
//! If a file ends inside a record, the log assumes a torn write and cuts the record off. So damage must never look
//! like an early end of the file. Every size is therefore fixed or has its own checksum, and each kind of value begins
//! with its own marker byte. Damage then always gives `InvalidData`, and the log refuses to open.

use std::io::{self, Read, Write};

use bytes::Bytes;
use pando_protocol::codec::ENTRY_LIMIT;
use raft_log::codeq::{Decode, Encode};

use super::format::{StoredLogId, StoredVote};

// Marker bytes. Each kind of value in a log record begins with its own marker. If damage changes a record's type, the
// reader finds an unexpected marker and reports invalid data. Otherwise it might read past the end of the file, and
// mistake the damage for a torn write. No marker is 0 or 1, because raft-log uses those bytes for its version and for
// optional values.
const LOG_ID_MARK: u8 = 0xA5;
const VOTE_MARK: u8 = 0xC3;
const USER_DATA_MARK: u8 = 0x96;

/// The first bytes of a checkpoint. That record repeats the vote and the positions of the log.
pub(super) const CHECKPOINT_TYPE: [u8; 4] = [0, 0, 0, 5];

/// A record of the log. The library raft-log encodes it.
pub(super) type Record = raft_log::RaftLogRecord<Records>;

/// The types of the values in a record.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Records;

impl raft_log::Types for Records {
    type LogId = StoredLogId;
    type LogPayload = RecordedPayload;
    type Vote = StoredVote;
    type Callback = std::sync::mpsc::SyncSender<io::Result<()>>;
    type UserData = NoUserData;

    fn log_index(id: &StoredLogId) -> u64 {
        id.index
    }

    fn payload_size(payload: &RecordedPayload) -> u64 {
        payload.0.len() as u64
    }
}

/// The encoded payload of an entry. The log does not interpret these bytes.
#[derive(Debug, Clone)]
pub(super) struct RecordedPayload(pub Bytes);

/// An empty value for raft-log's user data, which Pando does not use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NoUserData;

impl Encode for StoredLogId {
    fn encode<W: Write>(&self, out: W) -> io::Result<usize> {
        let mut bytes = [LOG_ID_MARK; 25];
        bytes[1..9].copy_from_slice(&self.term.to_le_bytes());
        bytes[9..17].copy_from_slice(&self.node.to_le_bytes());
        bytes[17..].copy_from_slice(&self.index.to_le_bytes());
        write_checked(out, &bytes)
    }
}
impl Decode for StoredLogId {
    fn decode<R: Read>(input: R) -> io::Result<Self> {
        let bytes: [u8; 25] = read_checked(input, LOG_ID_MARK, "a log id")?;
        Self {
            term: number(&bytes, 1),
            node: number(&bytes, 9),
            index: number(&bytes, 17),
        }
        .checked()
        .map_err(invalid)
    }
}

impl Encode for StoredVote {
    fn encode<W: Write>(&self, out: W) -> io::Result<usize> {
        let mut bytes = [VOTE_MARK; 18];
        bytes[1..9].copy_from_slice(&self.term.to_le_bytes());
        bytes[9..17].copy_from_slice(&self.node.to_le_bytes());
        bytes[17] = u8::from(self.committed);
        write_checked(out, &bytes)
    }
}
impl Decode for StoredVote {
    fn decode<R: Read>(input: R) -> io::Result<Self> {
        let bytes: [u8; 18] = read_checked(input, VOTE_MARK, "a vote")?;
        Ok(Self {
            term: number(&bytes, 1),
            node: number(&bytes, 9),
            committed: bytes[17] != 0,
        })
    }
}

impl Encode for RecordedPayload {
    fn encode<W: Write>(&self, mut out: W) -> io::Result<usize> {
        let length = u32::try_from(self.0.len())
            .map_err(|_| invalid("a payload above 4 GiB".into()))?
            .to_le_bytes();
        out.write_all(&length)?;
        out.write_all(&crc32c::crc32c(&length).to_le_bytes())?;
        out.write_all(&self.0)?;
        Ok(8 + self.0.len())
    }
}
impl Decode for RecordedPayload {
    fn decode<R: Read>(mut input: R) -> io::Result<Self> {
        let mut head = [0; 8];
        input.read_exact(&mut head)?;
        let (length, checksum) = head.split_at(4);
        if crc32c::crc32c(length).to_le_bytes() != *checksum {
            return Err(invalid("the length of a payload does not match its checksum".into()));
        }
        let length = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
        if length > ENTRY_LIMIT {
            return Err(invalid(format!(
                "a payload of {length} bytes, but the limit is {ENTRY_LIMIT}"
            )));
        }
        let mut bytes = vec![0; length];
        input.read_exact(&mut bytes)?;
        Ok(Self(bytes.into()))
    }
}

impl Encode for NoUserData {
    fn encode<W: Write>(&self, mut out: W) -> io::Result<usize> {
        out.write_all(&[USER_DATA_MARK])?;
        Ok(1)
    }
}
impl Decode for NoUserData {
    fn decode<R: Read>(mut input: R) -> io::Result<Self> {
        read_mark(&mut input, USER_DATA_MARK, "user data").map(|()| Self)
    }
}

fn write_checked(mut out: impl Write, bytes: &[u8]) -> io::Result<usize> {
    out.write_all(bytes)?;
    out.write_all(&crc32c::crc32c(bytes).to_le_bytes())?;
    Ok(bytes.len() + 4)
}

fn read_checked<const N: usize>(mut input: impl Read, mark: u8, what: &str) -> io::Result<[u8; N]> {
    // Check the value's first byte, which marks its kind, before reading the rest. If the record's type is damaged, the
    // stored value may be shorter than expected. Reading past the end of the file would then look like a torn write.
    read_mark(&mut input, mark, what)?;
    let mut bytes = [mark; N];
    input.read_exact(&mut bytes[1..])?;
    let mut checksum = [0; 4];
    input.read_exact(&mut checksum)?;
    if crc32c::crc32c(&bytes).to_le_bytes() == checksum {
        Ok(bytes)
    } else {
        Err(invalid(format!("{what} does not match its checksum")))
    }
}

fn read_mark(input: &mut impl Read, mark: u8, what: &str) -> io::Result<()> {
    let mut found = [0];
    input.read_exact(&mut found)?;
    if found[0] == mark {
        Ok(())
    } else {
        Err(invalid(format!(
            "{what} begins with {:#04x}, expected {mark:#04x}",
            found[0]
        )))
    }
}

fn number(bytes: &[u8], at: usize) -> u64 {
    let mut number = [0; 8];
    number.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(number)
}

fn invalid(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use raft_log::RaftLogAction::{Append, Commit, PurgeUpto, SaveVote, TruncateAfter};
    use raft_log::RaftLogRecord;

    use super::*;

    #[test]
    fn every_record_keeps_its_bytes() {
        let id = StoredLogId {
            term: 3,
            node: 7,
            index: 0x0102,
        };
        let vote = StoredVote {
            term: 3,
            node: 7,
            committed: true,
        };
        let id_bytes = "a5 0300000000000000 0700000000000000 0201000000000000 464e0ee6";
        let golden = [
            (
                SaveVote(vote),
                "00000000 c3 0300000000000000 0700000000000000 01 25a6c874 0000000036684acc".to_owned(),
            ),
            (
                Append(id, RecordedPayload(Bytes::from_static(b"\x01\x00"))),
                format!("00000001 {id_bytes} 02000000 466800f7 0100 00000000957f13d4"),
            ),
            (Commit(id), format!("00000002 {id_bytes} 00000000d0e80b8e")),
            (
                TruncateAfter(Some(id)),
                format!("00000003 01 {id_bytes} 00000000bc6c4142"),
            ),
            (PurgeUpto(id), format!("00000004 {id_bytes} 0000000059aa41be")),
        ];
        for (action, bytes) in golden {
            let mut written = vec![];
            RaftLogRecord::<Records>::Action(action).encode(&mut written).unwrap();
            let hex: String = written.iter().map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(hex, bytes.replace(' ', ""));
        }
    }
}
