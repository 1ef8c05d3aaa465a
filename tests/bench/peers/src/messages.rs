//! Builds the numbered test messages of 100 B, and chooses the poison messages among them.

/// How many of them are not confirmed yet while more are sent.
pub const IN_FLIGHT: usize = 1_000;
/// Those of a run with poison.
pub const MESSAGES: u64 = 10_000;
/// How many of them cannot be handled.
pub const POISON: u64 = 10;
/// The others.
pub const INNOCENT: u64 = MESSAGES - POISON;
/// Each is tried three times.
pub const POISONED_ATTEMPTS: u64 = 3 * POISON;

/// Message number so many.
pub fn payload(number: u64) -> Vec<u8> {
    let mut payload = vec![b'x'; 100];
    payload[..8].copy_from_slice(&number.to_be_bytes());
    payload
}

/// The number of a message.
///
/// # Panics
/// It is none of [`payload`].
pub fn number_of(payload: &[u8]) -> u64 {
    u64::from_be_bytes(*payload.first_chunk().expect("a message begins with its number"))
}

/// Whether it cannot be handled.
pub fn is_poison(number: u64) -> bool {
    number % (MESSAGES / POISON) == 37
}
