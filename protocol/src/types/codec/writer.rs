//! Encodes values as bincode. Fields that later releases added are moved into an appendix after the value.

use bincode::Encode;
use bincode::enc::write::{SizeWriter, Writer};
use bincode::error::EncodeError;
use serde::ser::{self, Serialize, Serializer};

use super::appendix::NewAppendix;
use super::table::{self as added, Feature, Field, FieldKind, MARK};
use super::{EXTENDED_VERSION, VERSION, config};

/// Appends the encoding of `value` to `bytes`, for a receiver that knows Pando's state machine up to version `rules`.
/// Newer fields are left out if they are only informational. Returns the newest feature that the receiver must support
/// to accept the fields that were written.
pub(super) fn write<T: Serialize + ?Sized>(bytes: &mut Vec<u8>, value: &T, rules: u32) -> Written<Option<Feature>> {
    write_body(bytes, &|sink| value.serialize(sink), rules)
}

/// A closure that serializes some value. It hides the value's type, so that the functions that take it are compiled
/// once, and not once for each type.
type WriteValue<'a> = &'a dyn Fn(&mut BodyWriter<Appending<'_>>) -> Written;

fn write_body(bytes: &mut Vec<u8>, value: WriteValue<'_>, rules: u32) -> Written<Option<Feature>> {
    let start = bytes.len();
    bytes.push(VERSION);
    let mut sink = BodyWriter::new(Appending(bytes), rules);
    value(&mut sink)?;
    let BodyWriter { appendix, demand, .. } = sink;
    if appendix.append_to(bytes)? > 0 {
        bytes[start] = EXTENDED_VERSION;
    }
    Ok(demand)
}

/// The length of the body of `value`.
pub(super) fn length(value: &impl Serialize) -> Written<usize> {
    let mut sink = BodyWriter::new(SizeWriter::default(), u32::MAX);
    value.serialize(&mut sink)?;
    Ok(1 + sink.out.bytes_written + sink.appendix.append_to(&mut Vec::new())?)
}

pub(super) fn newest_demand(value: &impl Serialize) -> Written<Option<Feature>> {
    let mut sink = BodyWriter {
        counts_defaults: false,
        ..BodyWriter::new(SizeWriter::default(), u32::MAX)
    };
    value.serialize(&mut sink)?;
    Ok(sink.demand)
}

/// Bytes that are enough for most added fields.
const USUAL_FIELD: usize = 32;

type Written<T = ()> = Result<T, EncodeError>;

struct Appending<'a>(&'a mut Vec<u8>);

impl Writer for Appending<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Written {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

struct BodyWriter<W> {
    out: W,
    appendix: NewAppendix,
    /// Whether to count a field that a later release added even if it has its default value.
    ///
    /// Such fields are stored after the value, and only if they are set. In a list of structs, this count is the index
    /// that tells the decoder which element a stored field belongs to. Without it the indices are wrong, so turn it off
    /// only if the output is discarded.
    counts_defaults: bool,
    rules: u32,
    demand: Option<Feature>,
}

impl<W: Writer> BodyWriter<W> {
    fn new(out: W, rules: u32) -> Self {
        Self {
            out,
            appendix: NewAppendix::default(),
            counts_defaults: true,
            rules,
            demand: None,
        }
    }

    fn put(&mut self, value: impl Encode) -> Written {
        bincode::encode_into_writer(value, &mut self.out, config())
    }

    fn begin(&mut self, head: impl Encode) -> Written<&mut Self> {
        self.put(head)?;
        Ok(self)
    }

    fn divert(&mut self, number: u32, value: WriteValue<'_>) -> Written {
        let field = row(number)?;
        if field.kind == FieldKind::Detail && field.feature.since > self.rules {
            return Ok(());
        }
        let mut body = Vec::with_capacity(USUAL_FIELD);
        let within = write_body(&mut body, value, self.rules)?;
        self.demand = self
            .demand
            .max(within)
            .max((field.kind == FieldKind::Demand).then_some(field.feature));
        self.appendix.push(field, Some(&body))
    }
}

fn row(number: u32) -> Written<Field> {
    added::field(number).ok_or(EncodeError::Other("an added field has no row in the table"))
}

macro_rules! plain {
    ($($method:ident $type:ty,)*) => {$(
        fn $method(self, value: $type) -> Written {
            self.put(value)
        }
    )*};
}

impl<W: Writer> Serializer for &mut BodyWriter<W> {
    type Ok = ();
    type Error = EncodeError;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    plain! {
        serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64, serialize_i128 i128,
        serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64, serialize_u128 u128,
        serialize_bool bool, serialize_f32 f32, serialize_f64 f64,
        serialize_char char, serialize_str &str, serialize_bytes &[u8],
    }

    fn serialize_none(self) -> Written {
        self.put(false)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Written {
        value.serialize(self.begin(true)?)
    }

    fn serialize_unit(self) -> Written {
        Ok(())
    }

    fn serialize_unit_struct(self, _: &str) -> Written {
        Ok(())
    }

    #[inline]
    fn serialize_unit_variant(self, name: &str, index: u32, _: &str) -> Written {
        match name {
            MARK if self.counts_defaults => self.appendix.push(row(index)?, None),
            MARK => Ok(()),
            _ => self.put(index),
        }
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Written {
        value.serialize(self)
    }

    #[inline]
    fn serialize_newtype_variant<T: Serialize + ?Sized>(self, name: &str, index: u32, _: &str, value: &T) -> Written {
        if name == MARK {
            self.divert(index, &|sink| value.serialize(sink))
        } else {
            value.serialize(self.begin(index)?)
        }
    }

    fn serialize_seq(self, length: Option<usize>) -> Written<Self> {
        let Some(length) = length else {
            return Err(EncodeError::Other("a container must know its length"));
        };
        self.begin(length)
    }

    fn serialize_map(self, length: Option<usize>) -> Written<Self> {
        self.serialize_seq(length)
    }

    fn serialize_tuple(self, _: usize) -> Written<Self> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Written<Self> {
        Ok(self)
    }

    fn serialize_struct(self, _: &str, _: usize) -> Written<Self> {
        Ok(self)
    }

    fn serialize_tuple_variant(self, _: &str, index: u32, _: &str, _: usize) -> Written<Self> {
        self.begin(index)
    }

    fn serialize_struct_variant(self, _: &str, index: u32, _: &str, _: usize) -> Written<Self> {
        self.begin(index)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Implements serde's traits for sequences, maps, tuples and structs. Their elements are written one after another,
/// without names or separators.
macro_rules! compounds {
    ($($compound:ident { $($method:ident($($name:ty)?))+ })*) => {$(
        impl<W: Writer> ser::$compound for &mut BodyWriter<W> {
            type Ok = ();
            type Error = EncodeError;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Written {
                value.serialize(&mut **self)
            })+

            fn end(self) -> Written {
                Ok(())
            }
        }
    )*};
}

compounds! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeStruct { serialize_field(&str) }
    SerializeStructVariant { serialize_field(&str) }
}
