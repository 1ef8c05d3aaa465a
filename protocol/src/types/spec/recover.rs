//! Defines the spec key `recover`, which starts a failed tree or held child again. See `docs/supervision.md#recovery`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::check::Written;
use super::{Backoff, MAX_BACKOFF, MIN_BACKOFF};
use crate::types::codec::table as added;

/// A pause is shortened by up to this percentage, so that the members that failed together do not return together.
const JITTER: u8 = 20;

/// Whether a failed tree or held child is started again without an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recover {
    /// The member stays down.
    Never,
    /// The member is tried again after a growing pause.
    After(RecoverPace),
}

/// The times of a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoverPace {
    /// The first pause. Each failed try doubles it.
    pub base: Duration,
    /// The longest pause.
    pub cap: Duration,
    /// A try has succeeded once the process that caused the failure has been healthy for this long. Default 30 s.
    pub healthy_for: Duration,
    /// Whether the try of a held process is one start instead of a fresh budget. The pauses then begin at `base` again
    /// once a run has been ready for `backoff.reset_after`.
    #[serde(default, with = "added::OneStartKey")]
    pub one_start: bool,
}

impl Default for RecoverPace {
    fn default() -> Self {
        Self {
            base: Duration::from_secs(5),
            cap: Duration::from_secs(60),
            healthy_for: Duration::from_secs(30),
            one_start: false,
        }
    }
}

impl RecoverPace {
    /// The pauses between the tries.
    pub fn pauses(&self) -> Backoff {
        Backoff {
            base: self.base,
            cap: self.cap,
            factor: 2,
            jitter: JITTER,
            reset_after: self.healthy_for,
        }
    }

    /// The key that has a wrong value, and why.
    pub(super) fn mistake(&self) -> Option<(&'static str, String)> {
        let times = [
            ("recover.base", self.base),
            ("recover.cap", self.cap),
            ("recover.healthy_for", self.healthy_for),
        ];
        for (key, time) in times {
            if !(MIN_BACKOFF..=MAX_BACKOFF).contains(&time) {
                let [time, least, most] = [time, MIN_BACKOFF, MAX_BACKOFF].map(Written);
                return Some((
                    key,
                    format!("{time} is out of range: choose a time from {least} to {most}"),
                ));
            }
        }
        if self.cap < self.base {
            let [cap, base] = [self.cap, self.base].map(Written);
            let what = format!("{cap} is shorter than the first pause of {base}: raise cap or lower base");
            return Some(("recover.cap", what));
        }
        None
    }
}
