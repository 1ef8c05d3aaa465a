//! Defines the checksum by which a spec names a file.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The SHA-256 of a file. As text it has 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Checksum(pub [u8; 32]);

#[cfg(feature = "hashes")]
impl Checksum {
    /// The checksum of this content.
    pub fn of(content: &[u8]) -> Self {
        ring::digest::digest(&ring::digest::SHA256, content).into()
    }
}

#[cfg(feature = "hashes")]
impl From<ring::digest::Digest> for Checksum {
    fn from(sha256: ring::digest::Digest) -> Self {
        Self(std::array::from_fn(|index| sha256.as_ref()[index]))
    }
}

impl FromStr for Checksum {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digits = text.trim().trim_start_matches("sha256:").chars();
        let digits: Option<Vec<u8>> = digits
            .map(|digit| digit.to_digit(16).map(|value| value as u8))
            .collect();
        let digits = digits.filter(|digits| digits.len() == 64);
        let digits = digits.ok_or("expected 64 hexadecimal digits, as `sha256sum FILE` prints them")?;
        Ok(Self(std::array::from_fn(|index| {
            digits[2 * index] << 4 | digits[2 * index + 1]
        })))
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // One write instead of 32, because a node lists a checksum for each sent file.
        let digit = |half: u8| b"0123456789abcdef"[usize::from(half)];
        let digits = self.0.map(|byte| [digit(byte >> 4), digit(byte & 15)]);
        f.write_str(str::from_utf8(digits.as_flattened()).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
