//! The appendix of a body of version 2. It holds the added fields that do not have their default value.
//!
//! ```text
//!   body    = 2 | value as in version 1 | column… | length of the columns (u32, little endian)
//!   column  = number of the field | is a demand | length | cell…             in ascending order of number
//!   cell    = occurrence | length | body of the field's value                in ascending order of occurrence
//! ```
//!
//! A field can occur many times in one value, for example once in each row of a list. Occurrences count from 0.

use bincode::error::{DecodeError, EncodeError};
use bincode::{BorrowDecode, Encode};
use serde::de::Error;

use super::{CodecError, EXTENDED_VERSION, LENGTH_BYTES, VERSION, config};
use crate::added::{self, Field, Kind};

/// The appendix of a value that is being written.
#[derive(Default)]
pub(super) struct NewAppendix(Vec<Column<Vec<u8>>>);

/// The appendix of a value that is being read. It has only the fields that this build knows.
#[derive(Default)]
pub(super) struct Appendix<'de>(Vec<Column<&'de [u8]>>);

struct Column<Cells> {
    field: Field,
    /// How often the field has occurred so far.
    occurred: u64,
    cells: Cells,
}

impl NewAppendix {
    /// Notes the next occurrence of a field. `body` is `None` for the default value.
    pub(super) fn push(&mut self, field: Field, body: Option<&[u8]>) -> Result<(), EncodeError> {
        let at = self.0.binary_search_by_key(&field.number, |column| column.field.number).unwrap_or_else(|at| {
            self.0.insert(at, Column { field, occurred: 0, cells: Vec::new() });
            at
        });
        let column = &mut self.0[at];
        column.occurred += 1;
        body.map_or(Ok(()), |body| put((column.occurred - 1, body), &mut column.cells))
    }

    /// The bytes that follow the value. There are none if all added fields have their default value.
    pub(super) fn into_bytes(self) -> Result<Vec<u8>, EncodeError> {
        let mut bytes = Vec::new();
        for Column { field, cells, .. } in self.0.into_iter().filter(|column| !column.cells.is_empty()) {
            put((field.number, field.kind == Kind::Demand, cells), &mut bytes)?;
        }
        if !bytes.is_empty() {
            let length = u32::try_from(bytes.len()).map_err(|_| EncodeError::Other("the added fields exceed 4 GiB"))?;
            bytes.extend(length.to_le_bytes());
        }
        Ok(bytes)
    }
}

impl<'de> Appendix<'de> {
    /// Splits a body into the bytes of its value and its appendix.
    pub(super) fn split(body: &'de [u8]) -> Result<(&'de [u8], Self), CodecError> {
        let bytes = match body.split_first() {
            Some((&VERSION, value)) => return Ok((value, Self::default())),
            Some((&EXTENDED_VERSION, bytes)) => bytes,
            _ => return Err(CodecError::Version { found: body.first().copied() }),
        };
        let parts = bytes.split_last_chunk::<LENGTH_BYTES>().and_then(|(both, length)| {
            Some(both.split_at(both.len().checked_sub(u32::from_le_bytes(*length) as usize)?))
        });
        let (value, mut rest) = parts.ok_or_else(|| CodecError::malformed("the added fields are cut off"))?;
        let (mut columns, mut last) = (Vec::new(), None);
        while !rest.is_empty() {
            let (number, is_demand, cells) = take(&mut rest).map_err(CodecError::malformed)?;
            if last.replace(number) >= Some(number) {
                return Err(CodecError::malformed("the added fields are out of order"));
            }
            match added::field(number) {
                Some(field) => columns.push(Column { field, occurred: 0, cells }),
                None if is_demand => return Err(CodecError::UnknownField(number)),
                None => {}
            }
        }
        Ok((value, Self(columns)))
    }

    /// The body of the next occurrence of a field. It is `None` for the default value.
    pub(super) fn next(&mut self, number: usize) -> Result<Option<&'de [u8]>, DecodeError> {
        let is_wanted =
            |column: &&mut Column<&[u8]>| column.field.number as usize == number && !column.cells.is_empty();
        let Some(column) = self.0.iter_mut().find(is_wanted) else { return Ok(None) };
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
        self.0.iter().filter(|column| !column.cells.is_empty()).map(|column| column.field)
    }

    /// Checks that each cell belonged to an occurrence.
    pub(super) fn finish(&self) -> Result<(), DecodeError> {
        let stray = |field: Field| DecodeError::custom(format_args!("added field {} belongs to nothing", field.number));
        self.unread().next().map(stray).map_or(Ok(()), Err)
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
