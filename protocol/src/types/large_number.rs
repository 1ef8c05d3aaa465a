//! Writes a number as a string in JSON, because JavaScript and `jq` round those above 2^53. The codec gets the number.
//! Use it with `#[serde(with)]` for each number that may be so large, such as a hash or a random id.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serializer};

pub fn serialize<S: Serializer>(number: &u64, to: S) -> Result<S::Ok, S::Error> {
    if to.is_human_readable() {
        to.collect_str(number)
    } else {
        to.serialize_u64(*number)
    }
}

pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    if from.is_human_readable() {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    } else {
        u64::deserialize(from)
    }
}
