//! Extracts the error of a dead letter from its worker's output, and groups the letters that have the same error.

use pando_protocol::cause::CauseClass;
use pando_protocol::mail::{AttemptEnd, DeathKind};
use pando_supervision::mail::{Attempt, DeadLetter, main_line};

/// A group is decided by this many bytes of an error.
const COMPARED: usize = 200;

/// One line that says why the last attempt failed.
pub fn error_of(letter: &DeadLetter) -> &str {
    let last = letter
        .failure_record
        .attempts
        .iter()
        .rev()
        .find(|attempt| attempt.how != AttemptEnd::Returned);
    let last = if matches!(letter.kind, DeathKind::Attempts | DeathKind::Rejected) {
        last
    } else {
        None
    };
    last.and_then(|attempt| error_of_attempt(attempt))
        .unwrap_or(&letter.why)
}

/// One line that says why an attempt failed.
pub fn error_of_attempt(attempt: &Attempt) -> Option<&str> {
    match attempt.how {
        // Pando has killed the worker, so its last output is no error.
        AttemptEnd::Crashed if attempt.class == Some(CauseClass::Unhealthy) => main_line(&attempt.why),
        AttemptEnd::Crashed => main_line(&attempt.stderr).or_else(|| main_line(&attempt.why)),
        // The Python library puts the exception before its traceback, which may end with notes.
        _ if let Some((first, rest)) = attempt.why.split_once('\n')
            && !first.is_empty()
            && rest.lines().any(|line| line.ends_with(first)) =>
        {
            Some(first)
        }
        _ => main_line(&attempt.why),
    }
}

/// Errors that differ only in their numbers form one group. All voters give it the same number.
pub fn group_of(error: &str) -> u32 {
    let bytes = &error.as_bytes()[..error.len().min(COMPARED)];
    bytes.split(u8::is_ascii_digit).fold(0, crc32c::crc32c_append)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_that_differ_only_in_numbers_are_in_the_same_group() {
        assert_eq!(
            group_of("order 7 has no address"),
            group_of("order 1234 has no address")
        );
        assert_ne!(group_of("order 7 has no address"), group_of("order 7 has no price"));
    }
}
