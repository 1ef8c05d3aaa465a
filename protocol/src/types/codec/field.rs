//! Provides the serde support for fields that later releases added to a struct.
//! The codec stores such a field in an appendix after the value, so that the encoding of the older fields stays the
//! same.

use std::fmt;
use std::marker::PhantomData;

use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A capability that older builds do not know. Features are ordered by their version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Feature {
    /// The version of the replicated state machine (the rules) that introduced the feature.
    pub since: u32,
    /// The name of the feature in error messages.
    pub name: &'static str,
}

/// What happens to a newer field if the receiver is too old to know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldKind {
    /// The field is only informational, so an older receiver gets the value without it.
    Detail,
    /// The field changes what a request does. If the receiver is too old for it, the whole request is refused.
    Demand,
}

/// One added field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Field {
    /// The number that identifies the field in the encoding.
    pub number: u32,
    /// Whether the field may be left out.
    pub kind: FieldKind,
    /// The version that introduced the field, and its name.
    pub feature: Feature,
}

/// A fake type name with which a field identifies itself to the codec through serde. It means that the field was added
/// in a later release, so the codec stores it after the rest of the value. No Rust type can have this name.
pub(crate) const MARK: &str = "+";

/// Expands the table of fields that later releases added. Each entry becomes a type to name in `#[serde(with)]`. The
/// macro also generates the function `field`, which looks up an entry by its number.
macro_rules! fields {
    ($($number:literal $row:ident: $kind:ident since $since:literal, $name:literal;)*) => {
        $(
            #[doc = concat!("Writes and reads ", $name, ".")]
            #[derive(Debug)]
            pub struct $row;

            impl $row {
                #[doc(hidden)]
                pub fn serialize<T, S>(value: &T, to: S) -> Result<S::Ok, S::Error>
                where
                    T: serde::Serialize + Default + PartialEq,
                    S: serde::Serializer,
                {
                    Field::write($number, value, to)
                }

                #[doc(hidden)]
                pub fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
                where
                    T: serde::Deserialize<'de> + Default,
                    D: serde::Deserializer<'de>,
                {
                    Field::read($number, from)
                }
            }
        )*

        /// Looks up a field that a later release added to a struct, by the number under which it is encoded. Returns
        /// `None` if the field is newer than this build.
        #[deny(unreachable_patterns, reason = "two rows must not share a number")]
        pub fn field(number: u32) -> Option<Field> {
            let (kind, since, name) = match number {
                $($number => (FieldKind::$kind, $since, $name),)*
                _ => return None,
            };
            Some(Field { number, kind, feature: Feature { since, name } })
        }
    };
}
pub(super) use fields;

impl Field {
    /// Serializes a field that a later release added. Formats such as JSON get the plain value. The binary codec also
    /// gets the field's `number`, passed as the variant index of a fake enum.
    pub(super) fn write<T, S>(number: u32, value: &T, to: S) -> Result<S::Ok, S::Error>
    where
        T: Serialize + Default + PartialEq,
        S: Serializer,
    {
        if to.is_human_readable() {
            value.serialize(to)
        } else if *value == T::default() {
            to.serialize_unit_variant(MARK, number, "")
        } else {
            to.serialize_newtype_variant(MARK, number, "", value)
        }
    }

    /// Deserializes a field that a later release added. The binary codec needs the field's `number` to find its value.
    /// Serde has no parameter for that, so the number is passed as the length of a fake tuple struct.
    pub(super) fn read<'de, T, D>(number: u32, from: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + Default,
        D: Deserializer<'de>,
    {
        if from.is_human_readable() {
            T::deserialize(from)
        } else {
            from.deserialize_tuple_struct(MARK, number as usize, OrDefault(PhantomData))
        }
    }
}

struct OrDefault<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de> + Default> Visitor<'de> for OrDefault<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an added field")
    }

    fn visit_none<E>(self) -> Result<T, E> {
        Ok(T::default())
    }

    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<T, D::Error> {
        T::deserialize(from)
    }
}
