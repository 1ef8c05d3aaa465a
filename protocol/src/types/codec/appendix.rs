//! Defines the appendix, which follows an encoded value.
//! It holds the fields that later releases added to a struct, if they differ from their default. A body with an
//! appendix has the version byte 2.
//!
//! ```text
//!   body    = 2 | value as in version 1 | column… | length of the columns (u32, little endian)
//!   column  = number of the field | is a demand | length | cell…             in ascending order of number
//!   cell    = occurrence | length | body of the field's value                in ascending order of occurrence
//! ```
//!
//! Each added field has one column. If "is a demand" is set, a reader that does not know the field must refuse the
//! whole value, and otherwise it skips the column.
//!
//! A field can occur many times in one value, for example once in each element of a list. Occurrences count from 0, and
//! each one that differs from the default has a cell.

use bincode::error::{DecodeError, EncodeError};
use bincode::{BorrowDecode, Encode};
use serde::de::Error;

use super::table::{self as added, Field, FieldKind};
use super::{CodecError, EXTENDED_VERSION, LENGTH_BYTES, VERSION, config};

/// Collects the fields that later releases added, while a value is encoded. They are written after the value.
#[derive(Default)]
pub(super) struct NewAppendix(Vec<FieldColumn<Vec<u8>>>);

/// The fields that later releases added, which follow a value that is being decoded. Fields that are newer than this
/// build are left out.
#[derive(Default)]
pub(super) struct Appendix<'de>(Vec<FieldColumn<&'de [u8]>>);

struct FieldColumn<Cells> {
    field: Field,
    /// How often the field has occurred so far.
    occurred: u64,
    cells: Cells,
}

impl NewAppendix {
    /// Records a field that a later release added, each time that the encoder reaches it. In a list of structs, that
    /// happens once per element.
    ///
    /// `body` is the encoded field, which is stored with the index of this occurrence. It is `None` if the field has
    /// its default, and then only the index advances.
    pub(super) fn push(&mut self, field: Field, body: Option<&[u8]>) -> Result<(), EncodeError> {
        let at = self
            .0
            .binary_search_by_key(&field.number, |column| column.field.number)
            .unwrap_or_else(|at| {
                self.0.insert(
                    at,
                    FieldColumn {
                        field,
                        occurred: 0,
                        cells: Vec::new(),
                    },
                );
                at
            });
        let column = &mut self.0[at];
        column.occurred += 1;
        let Some(body) = body else { return Ok(()) };
        column.cells.reserve(body.len() + 2 * size_of::<u64>());
        put((column.occurred - 1, body), &mut column.cells)
    }

    /// Writes the collected fields, which later releases added, after the encoded value in `bytes`. Returns the number
    /// of bytes written, which is 0 if all these fields have their default.
    pub(super) fn append_to(self, bytes: &mut Vec<u8>) -> Result<usize, EncodeError> {
        let start = bytes.len();
        for FieldColumn { field, cells, .. } in self.0.into_iter().filter(|column| !column.cells.is_empty()) {
            put((field.number, field.kind == FieldKind::Demand, cells), bytes)?;
        }
        if bytes.len() > start {
            let length =
                u32::try_from(bytes.len() - start).map_err(|_| EncodeError::Other("the added fields exceed 4 GiB"))?;
            bytes.extend(length.to_le_bytes());
        }
        Ok(bytes.len() - start)
    }
}

impl<'de> Appendix<'de> {
    /// Splits encoded bytes into the value in its original format, and the appendix with the fields that later releases
    /// added.
    pub(super) fn split(body: &'de [u8]) -> Result<(&'de [u8], Self), CodecError> {
        let bytes = match body.split_first() {
            Some((&VERSION, value)) => return Ok((value, Self::default())),
            Some((&EXTENDED_VERSION, bytes)) => bytes,
            _ => {
                return Err(CodecError::Version {
                    found: body.first().copied(),
                });
            }
        };
        let parts = bytes.split_last_chunk::<LENGTH_BYTES>().and_then(|(both, length)| {
            Some(both.split_at(both.len().checked_sub(u32::from_le_bytes(*length) as usize)?))
        });
        let (value, mut rest) = parts.ok_or_else(|| CodecError::malformed("the added fields are cut off"))?;
        let mut columns = Vec::new();
        let mut last = None;
        while !rest.is_empty() {
            let (number, is_demand, cells) = take(&mut rest).map_err(CodecError::malformed)?;
            if last.replace(number) >= Some(number) {
                return Err(CodecError::malformed("the added fields are out of order"));
            }
            match added::field(number) {
                Some(field) => columns.push(FieldColumn {
                    field,
                    occurred: 0,
                    cells,
                }),
                None if is_demand => return Err(CodecError::UnknownField(number)),
                None => {}
            }
        }
        Ok((value, Self(columns)))
    }

    /// Returns the encoded bytes of the field with this `number`, which a later release added, or `None` if it has its
    /// default. Call this each time that the decoder reaches the field. In a list of structs, successive calls return
    /// the field of successive elements.
    pub(super) fn next(&mut self, number: usize) -> Result<Option<&'de [u8]>, DecodeError> {
        let is_wanted =
            |column: &&mut FieldColumn<&[u8]>| column.field.number as usize == number && !column.cells.is_empty();
        let Some(column) = self.0.iter_mut().find(is_wanted) else {
            return Ok(None);
        };
        let mut rest = column.cells;
        let (occurrence, body): (u64, _) = take(&mut rest)?;
        column.occurred += 1;
        if occurrence != column.occurred - 1 {
            return Ok(None);
        }
        column.cells = rest;
        Ok(Some(body))
    }

    /// The fields that have not been read yet.
    pub(super) fn unread(&self) -> impl Iterator<Item = Field> {
        self.0
            .iter()
            .filter(|column| !column.cells.is_empty())
            .map(|column| column.field)
    }

    /// Fails if the appendix has data left over that no field of the decoded value has read.
    pub(super) fn finish(&self) -> Result<(), DecodeError> {
        let unused =
            |field: Field| DecodeError::custom(format_args!("added field {} belongs to nothing", field.number));
        self.unread().next().map(unused).map_or(Ok(()), Err)
    }
}

fn put(value: impl Encode, bytes: &mut Vec<u8>) -> Result<(), EncodeError> {
    bincode::encode_into_std_write(value, bytes, config()).map(drop)
}

fn take<'de, T: BorrowDecode<'de, ()>>(bytes: &mut &'de [u8]) -> Result<T, DecodeError> {
    let (value, used) = bincode::borrow_decode_from_slice(bytes, config())?;
    *bytes = &bytes[used..];
    Ok(value)
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::types::codec::{decode, encode, encode_under, encoded_length, newest_demand};

    const LIMIT: usize = 1 << 16;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Old {
        id: u8,
    }

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    struct New {
        id: u8,
        #[serde(default, with = "added::NodeRules")]
        detail: u32,
        #[serde(default, with = "added::Builds")]
        nested: Vec<New>,
        #[serde(default, with = "added::RedirectStderr")]
        demand: bool,
    }

    fn new(id: u8, detail: u32) -> New {
        New {
            id,
            detail,
            ..New::default()
        }
    }

    fn rows() -> Vec<New> {
        vec![
            new(1, 0),
            New {
                nested: vec![new(8, 0), new(9, 900)],
                ..new(2, 7)
            },
            new(3, 0),
            new(4, 5),
        ]
    }

    #[test]
    fn default_values_take_no_bytes_and_old_data_gets_them() {
        let old = encode::<LIMIT>(&Old { id: 1 }).unwrap();
        assert_eq!(encode::<LIMIT>(&new(1, 0)).unwrap(), old);
        assert_eq!(decode::<New, LIMIT>(&old).unwrap(), new(1, 0));
    }

    #[test]
    fn the_appendix_has_the_documented_byte_layout() {
        let body = encode::<LIMIT>(&vec![new(1, 0), new(2, 7)]).unwrap();
        assert_eq!(
            body,
            [&[2][..], &[2, 1, 2], &[1, 0, 4], &[1, 2, 1, 7], &[7, 0, 0, 0]].concat()
        );
    }

    #[test]
    fn the_added_fields_of_each_row_round_trip() {
        let body = encode::<LIMIT>(&rows()).unwrap();
        assert_eq!(decode::<Vec<New>, LIMIT>(&body).unwrap(), rows());
        assert_eq!(encoded_length(&rows()).unwrap(), body.len());
    }

    #[test]
    fn older_readers_get_the_value_without_its_optional_added_fields() {
        let old = encode::<LIMIT>(&Vec::from([1, 2, 3, 4].map(|id| Old { id }))).unwrap();
        let mut body = Vec::new();
        encode_under::<LIMIT>(3, &mut body, &rows()).unwrap();
        assert_eq!(body, old);
    }

    #[test]
    fn a_required_added_field_is_never_dropped_for_an_older_reader() {
        let value = New {
            demand: true,
            ..new(1, 0)
        };
        assert_eq!(
            (
                newest_demand(&value).map(|feature| feature.since),
                newest_demand(&rows())
            ),
            (Some(4), None)
        );
        assert!(matches!(
            encode_under::<LIMIT>(3, &mut Vec::new(), &value),
            Err(CodecError::TooNew(_))
        ));
    }

    #[test]
    fn an_unknown_optional_field_is_skipped_and_an_unknown_required_one_is_refused() {
        let body = |is_demand| [2, 1, 251, 255, 255, is_demand, 4, 0, 2, 1, 7, 9, 0, 0, 0];
        assert_eq!(decode::<Old, LIMIT>(&body(0)).unwrap(), Old { id: 1 });
        assert!(matches!(
            decode::<Old, LIMIT>(&body(1)),
            Err(CodecError::UnknownField(65_535))
        ));
    }

    #[test]
    fn damaged_bytes_do_not_panic_and_cut_ones_are_refused() {
        let body = encode::<LIMIT>(&rows()).unwrap();
        for at in 0..body.len() {
            assert!(decode::<Vec<New>, LIMIT>(&body[..at]).is_err());
            for byte in 0..=u8::MAX {
                _ = decode::<Vec<New>, LIMIT>(&[&body[..at], &[byte], &body[at + 1..]].concat());
            }
        }
    }
}
