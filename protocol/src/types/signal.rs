//! Defines signals by number and name.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A signal by number, 1 to 64.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
#[cfg_attr(feature = "json", derive(utoipa::ToSchema))]
pub struct Signal(pub u8);

/// The signals that are displayed by name. Texts in the replicated state contain these names, and all releases must
/// produce the same texts, so the list must not change.
const SIGNALS: [(&str, u8); 18] = [
    ("SIGHUP", 1),
    ("SIGINT", 2),
    ("SIGQUIT", 3),
    ("SIGILL", 4),
    ("SIGTRAP", 5),
    ("SIGABRT", 6),
    ("SIGBUS", 7),
    ("SIGFPE", 8),
    ("SIGKILL", 9),
    ("SIGUSR1", 10),
    ("SIGSEGV", 11),
    ("SIGUSR2", 12),
    ("SIGPIPE", 13),
    ("SIGALRM", 14),
    ("SIGTERM", 15),
    ("SIGCONT", 18),
    ("SIGSTOP", 19),
    ("SIGWINCH", 28),
];

/// The names of the Linux signals that Pando displays only by number. Users may still give these names as input.
const OTHER_NAMES: [(&str, u8); 17] = [
    ("SIGIOT", 6),
    ("SIGSTKFLT", 16),
    ("SIGCHLD", 17),
    ("SIGTSTP", 20),
    ("SIGTTIN", 21),
    ("SIGTTOU", 22),
    ("SIGURG", 23),
    ("SIGXCPU", 24),
    ("SIGXFSZ", 25),
    ("SIGVTALRM", 26),
    ("SIGPROF", 27),
    ("SIGIO", 29),
    ("SIGPOLL", 29),
    ("SIGPWR", 30),
    ("SIGSYS", 31),
    ("SIGRTMIN", RTMIN),
    ("SIGRTMAX", RTMAX),
];

/// The first and last real-time signal, as glibc, systemd and Docker number them.
const RTMIN: u8 = 34;
const RTMAX: u8 = 64;

impl Signal {
    /// SIGTERM, which asks a process to end.
    pub const TERM: Self = Self(15);
    /// SIGKILL, which ends a process at once.
    pub const KILL: Self = Self(9);

    /// The signal of this name (`SIGTERM`, `TERM`, `term`, `SIGRTMIN+3` or `15`), or `None` if there is none.
    pub fn named(text: &str) -> Option<Self> {
        if let Ok(number) = text.parse::<u8>() {
            return Self::try_from(number).ok();
        }
        let upper = text.to_ascii_uppercase();
        let full = if upper.starts_with("SIG") {
            upper
        } else {
            format!("SIG{upper}")
        };
        let offset = |base| {
            full.strip_prefix(base)?
                .parse::<u8>()
                .ok()
                .filter(|offset| *offset <= RTMAX - RTMIN)
        };
        if let Some(number) = offset("SIGRTMIN+")
            .map(|n| RTMIN + n)
            .or(offset("SIGRTMAX-").map(|n| RTMAX - n))
        {
            return Some(Self(number));
        }
        SIGNALS
            .iter()
            .chain(&OTHER_NAMES)
            .find(|(name, _)| *name == full)
            .map(|(_, number)| Self(*number))
    }

    /// The names that [`Signal::named`] knows.
    pub fn names() -> impl Iterator<Item = &'static str> {
        SIGNALS.iter().chain(&OTHER_NAMES).map(|(name, _)| *name)
    }
}

impl TryFrom<u8> for Signal {
    type Error = String;
    /// Accepts 1 to 64. The number 0 only tests whether a process exists, and higher numbers are not signals.
    fn try_from(number: u8) -> Result<Self, String> {
        if (1..=64).contains(&number) {
            Ok(Self(number))
        } else {
            Err(format!("{number} is not a signal: expected 1 to 64"))
        }
    }
}

impl From<Signal> for u8 {
    fn from(signal: Signal) -> Self {
        signal.0
    }
}

impl fmt::Display for Signal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match SIGNALS.iter().find(|(_, number)| *number == self.0) {
            Some((name, _)) => f.write_str(name),
            None => write!(f, "signal {}", self.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::codec::{VERSION, decode};

    #[test]
    fn a_signal_goes_by_its_name_with_or_without_sig_and_by_number() {
        for text in ["SIGTERM", "TERM", "term", "15"] {
            assert_eq!(Signal::named(text), Some(Signal::TERM), "{text}");
        }
        for text in ["", "SIG", "SIGNAL", "0", "65", "-1", "256"] {
            assert_eq!(Signal::named(text), None, "{text}");
        }
    }

    #[test]
    fn a_number_from_the_wire_that_is_no_signal_is_refused() {
        assert_eq!(decode::<Signal, 64>(&[VERSION, 9]).unwrap(), Signal::KILL);
        assert!(decode::<Signal, 64>(&[VERSION, 0]).is_err());
        assert!(decode::<Signal, 64>(&[VERSION, 65]).is_err());
    }
}
