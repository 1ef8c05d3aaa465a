//! Implements the codec that turns values into bytes and back, for the network and the disk.
//! Nothing else in Pando uses bincode.
//!
//! ```text
//!   frame = length (u32, little endian) | body          body = version byte | bincode(value) | appendix, in version 2
//! ```
//!
//! Decoding untrusted bytes cannot panic, and cannot allocate more than [`MEMORY_FACTOR`] times the size limit of the
//! body. Leftover bytes are an error.
//!
//! The encoding has no names and relies on order, so a new enum variant must go at the end. A new field of a released
//! struct must be declared in [`crate::added`]. It is stored after the value, in the appendix, so that the bytes of the
//! older fields stay the same. If all such fields have their default, the body has no appendix and keeps version 1.

use std::fmt::Display;

use serde::Serialize;
use serde::de::DeserializeOwned;

use self::appendix::Appendix;
use self::table::Feature;

mod appendix;
mod field;
mod reader;
pub(crate) mod table;
mod writer;

/// The first byte of an encoded value in the original format, which every release can read. It is used if all fields
/// that later releases added (see [`crate::added`]) have their default.
pub const VERSION: u8 = 1;
/// The first byte of an encoded value that sets a field that a later release added (see [`crate::added`]). Such fields
/// are stored in an appendix after the rest of the value.
pub const EXTENDED_VERSION: u8 = 2;
/// The size of the length prefix of a frame, in bytes.
pub const LENGTH_BYTES: usize = 4;
/// The most bytes in the body of a frame between processes. A spec of 1 MiB fits with a wide margin.
pub const FRAME_LIMIT: usize = 4 << 20;
/// The most bytes in an answer that is split over several frames. A listing of 100,000 members fits, even with the
/// longest paths.
pub const ANSWER_LIMIT: usize = 256 << 20;
/// The most bytes in one Raft log entry on disk. The leader keeps each batch of commands well below this.
pub const ENTRY_LIMIT: usize = 16 << 20;
/// The most bytes in one section of a snapshot file. A section normally ends at about 1 MiB, but its last value may
/// make it larger.
pub const SECTION_LIMIT: usize = 8 << 20;
/// The initial capacity of an output buffer. Most commands and answers fit without a reallocation.
const USUAL: usize = 256;
/// A decoded value may use this many times the size limit of its encoding as memory. Decoding fails as soon as it would
/// use more. Without this bound, small input could exhaust memory, because one byte can encode a large element of a
/// vector. Real values need a factor of up to about eight.
pub const MEMORY_FACTOR: usize = 16;

/// Why bytes could not be read, or a value could not be written.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The value is larger than the size limit.
    #[error("value is larger than the limit of {limit} bytes")]
    TooLarge {
        /// The size limit, in bytes.
        limit: usize,
    },
    /// The body is empty, or this build does not know its version byte.
    #[error("bytes begin with version {found:?}, expected 1 or 2: the other side runs another version of pando")]
    Version {
        /// The first byte, if there was one.
        found: Option<u8>,
    },
    /// The bytes are not a value of the expected type.
    #[error("malformed bytes: {0}")]
    Malformed(String),
    /// Bytes were left over after the value.
    #[error("{0} bytes left over after the value")]
    Trailing(usize),
    /// The bytes contain a field with this number. It is newer than this build, and is marked as one that must not be
    /// ignored.
    #[error("this build of pando is too old for feature {0}: upgrade it")]
    UnknownField(u32),
    /// The value cannot be encoded for an older receiver, because it uses this feature, which that receiver lacks.
    #[error("{} needs version {} of the rules, which the other side does not know: upgrade it", .0.name, .0.since)]
    TooNew(Feature),
}

impl CodecError {
    fn malformed(why: impl Display) -> Self {
        Self::Malformed(why.to_string())
    }
}

/// Encodes `value` as a body of at most `LIMIT` bytes, which begins with the version byte.
pub fn encode<const LIMIT: usize>(value: &impl Serialize) -> Result<Vec<u8>, CodecError> {
    let mut body = Vec::with_capacity(USUAL);
    encode_behind::<LIMIT>(&mut body, value)?;
    Ok(body)
}

/// Encodes `value` with its version byte, appends the result to `bytes`, and returns the number of bytes appended.
/// After an error, `bytes` may end with an incomplete encoding.
pub fn encode_behind<const LIMIT: usize>(bytes: &mut Vec<u8>, value: &impl Serialize) -> Result<usize, CodecError> {
    encode_under::<LIMIT>(u32::MAX, bytes, value)
}

/// Encodes `value` for a receiver that knows Pando's state machine only up to version `rules`. Appends the result to
/// `bytes`, and returns the number of bytes appended.
///
/// A field that is newer than that version is left out if it is only informational. If any other newer field is set,
/// this fails with [`CodecError::TooNew`].
pub fn encode_under<const LIMIT: usize>(
    rules: u32,
    bytes: &mut Vec<u8>,
    value: &impl Serialize,
) -> Result<usize, CodecError> {
    let before = bytes.len();
    let demand = writer::write(bytes, value, rules).map_err(CodecError::malformed)?;
    if let Some(feature) = demand.filter(|feature| feature.since > rules) {
        return Err(CodecError::TooNew(feature));
    }
    let length = bytes.len() - before;
    if length > LIMIT {
        Err(CodecError::TooLarge { limit: LIMIT })
    } else {
        Ok(length)
    }
}

/// The number of bytes that [`encode`] would produce for `value` if it had no size limit.
pub fn encoded_length(value: &impl Serialize) -> Result<usize, CodecError> {
    writer::length(value).map_err(CodecError::malformed)
}

/// The newest feature that a receiver must support to accept `value`, judged by the fields that it sets. It is `None`
/// if no field requires one. Informational fields do not count, because an older receiver can do without them.
pub fn newest_demand(value: &impl Serialize) -> Option<Feature> {
    writer::newest_demand(value).ok()?
}

/// Reads a value from a whole body.
///
/// This never panics, and allocates at most [`MEMORY_FACTOR`] × `LIMIT` bytes, whatever the input claims. It cannot
/// read a container whose elements are encoded in zero bytes.
pub fn decode<T: DeserializeOwned, const LIMIT: usize>(body: &[u8]) -> Result<T, CodecError> {
    let (bytes, appendix) = Appendix::split(body)?;
    if body.len() > LIMIT {
        return Err(CodecError::TooLarge { limit: LIMIT });
    }
    let memory = LIMIT.saturating_mul(MEMORY_FACTOR);
    let (value, used) = reader::read(bytes, appendix, config(), memory).map_err(CodecError::malformed)?;
    if used == bytes.len() {
        Ok(value)
    } else {
        Err(CodecError::Trailing(bytes.len() - used))
    }
}

/// Encodes `value` as a whole frame, with length and body. The body may have at most [`FRAME_LIMIT`] bytes.
pub fn frame(value: &impl Serialize) -> Result<Vec<u8>, CodecError> {
    frame_behind(value, &[])
}

/// Builds a length-prefixed frame that holds the encoding of `value`, followed by the already encoded bytes `rest`.
///
/// If `rest` is not empty, `value` must not set any field that a later release added to its type (see
/// [`crate::added`]). The decoder expects such fields at the very end of the frame, where it would find `rest` instead.
pub fn frame_behind(value: &impl Serialize, rest: &[u8]) -> Result<Vec<u8>, CodecError> {
    let mut frame = Vec::with_capacity(USUAL + rest.len());
    append_frame(&mut frame, value, rest)?;
    Ok(frame)
}

/// Appends a length-prefixed frame to `frames`. The frame holds the encoding of `value`, followed by the already
/// encoded bytes `rest`. After an error, `frames` ends with an incomplete frame.
pub fn append_frame(frames: &mut Vec<u8>, value: &impl Serialize, rest: &[u8]) -> Result<(), CodecError> {
    let start = frames.len();
    frames.extend_from_slice(&[0; LENGTH_BYTES]);
    writer::write(frames, value, u32::MAX).map_err(CodecError::malformed)?;
    frames.extend_from_slice(rest);
    let body = frames.len() - start - LENGTH_BYTES;
    if body > FRAME_LIMIT {
        return Err(CodecError::TooLarge { limit: FRAME_LIMIT });
    }
    let length = u32::try_from(body).map_err(|_| CodecError::TooLarge { limit: FRAME_LIMIT })?;
    frames[start..][..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
    Ok(())
}

/// Reads the length prefix of a frame. A length above [`FRAME_LIMIT`] is refused before the caller allocates anything.
pub fn frame_length(bytes: [u8; LENGTH_BYTES]) -> Result<usize, CodecError> {
    let length = u32::from_le_bytes(bytes) as usize;
    if length > FRAME_LIMIT {
        Err(CodecError::TooLarge { limit: FRAME_LIMIT })
    } else {
        Ok(length)
    }
}

/// The configuration of bincode, with its size limit turned off. That limit counts a one-byte number as its full size
/// in memory, so it would refuse valid input. Instead, `decode` checks the length of the input, and the module `reader`
/// limits the memory.
fn config() -> impl bincode::config::Config {
    bincode::config::standard()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_value_round_trips_and_trailing_bytes_are_an_error() {
        let mut body = encode::<1024>(&(7u32, "seven")).unwrap();
        assert_eq!(decode::<(u32, String), 1024>(&body).unwrap(), (7, "seven".into()));
        body.push(0);
        assert!(matches!(
            decode::<(u32, String), 1024>(&body),
            Err(CodecError::Trailing(1))
        ));
    }

    #[test]
    fn an_unknown_version_and_an_empty_body_are_errors() {
        assert!(matches!(
            decode::<u8, 64>(&[]),
            Err(CodecError::Version { found: None })
        ));
        assert!(matches!(
            decode::<u8, 64>(&[9, 1]),
            Err(CodecError::Version { found: Some(9) })
        ));
    }

    #[test]
    fn a_claimed_length_beyond_the_limit_is_refused() {
        // A byte vector that claims 2^32 - 1 elements.
        assert!(decode::<Vec<u8>, 1024>(&[VERSION, 252, 255, 255, 255, 255]).is_err());
        assert!(frame_length(u32::MAX.to_le_bytes()).is_err());
    }

    #[test]
    fn a_container_cannot_claim_more_elements_than_there_are_bytes() {
        let error = decode::<Vec<u8>, 1024>(&[VERSION, 3, 1, 2]).unwrap_err().to_string();
        assert!(
            error.contains("3 elements are claimed, but only 2 bytes are left"),
            "{error}"
        );
        assert!(decode::<BTreeMap<u8, u8>, 1024>(&[VERSION, 3, 1, 2]).is_err());
    }

    #[test]
    fn input_that_would_take_far_more_memory_decoded_than_encoded_is_refused() {
        // An empty string takes one byte when encoded, but 24 bytes in memory.
        let texts = |count| encode::<1024>(&vec![String::new(); count]).unwrap();
        assert_eq!(decode::<Vec<String>, 1024>(&texts(100)).unwrap().len(), 100);
        let error = decode::<Vec<String>, 1024>(&texts(1_000)).unwrap_err().to_string();
        assert!(error.contains("more memory than its class allows"), "{error}");
        // Each array of thirty `None`s takes 30 bytes when encoded, but 480 bytes in memory when decoded.
        let boxes = |count| encode::<1024>(&vec![[None::<u64>; 30]; count]).unwrap();
        assert!(decode::<Vec<Box<[Option<u64>; 30]>>, 1024>(&boxes(20)).is_ok());
        assert!(decode::<Vec<Box<[Option<u64>; 30]>>, 1024>(&boxes(33)).is_err());
    }

    #[test]
    fn the_size_limit_counts_the_encoded_bytes_of_small_numbers() {
        // These 961 small numbers are encoded in one byte each, so they must pass a size limit of 1024 bytes. Bincode's
        // own size limit would count eight bytes for each, and refuse them.
        let body = encode::<1024>(&[1u64; 31].map(|n| [n; 31])).unwrap();
        assert_eq!(decode::<[[u64; 31]; 31], 1024>(&body).unwrap()[30][30], 1);
    }

    #[test]
    fn every_serde_data_type_round_trips() {
        #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
        enum Shape {
            Unit,
            Newtype(Box<Shape>),
            Tuple(i8, i16, i32, i64, i128),
            Struct {
                one: Option<Arc<str>>,
                two: BTreeMap<char, (u16, u128)>,
                three: [bool; 3],
            },
        }
        #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
        struct Empty;
        let map = BTreeMap::from([('a', (1, u128::MAX)), ('ß', (2, 0))]);
        let value = (
            vec![
                Shape::Unit,
                Shape::Newtype(Box::new(Shape::Tuple(-1, i16::MIN, 3, i64::MAX, i128::MIN))),
                Shape::Struct {
                    one: Some("text".into()),
                    two: map,
                    three: [true, false, true],
                },
            ],
            Empty,
            (),
            bytes::Bytes::from_static(b"payload"),
        );
        let body = encode::<1024>(&value).unwrap();
        assert_eq!(body[1..], bincode::serde::encode_to_vec(&value, config()).unwrap());
        let back: (Vec<Shape>, Empty, (), bytes::Bytes) = decode::<_, 1024>(&body).unwrap();
        assert_eq!(back, value);
        for length in 0..body.len() {
            assert!(decode::<(Vec<Shape>, Empty, (), bytes::Bytes), 1024>(&body[..length]).is_err());
        }
    }
}
