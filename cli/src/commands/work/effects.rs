//! Provides the files through which a handler gets its state and returns a new state, follow-ups and a retry delay.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

use pando_protocol::human::parse_duration;
use pando_protocol::keyed::{Effects, MAX_STATE, StateChange};
use pando_protocol::mail::Payload;
use pando_protocol::worker::{MAX_LINE, parse_follow_ups};

use super::memory_file::MemoryFile;

const STATE: &str = "PANDO_STATE";
const SEND: &str = "PANDO_SEND";
const RETRY_AFTER: &str = "PANDO_RETRY_AFTER";
/// No duration is written with more bytes.
const MAX_DURATION: usize = 64;

/// The files for one message.
pub struct EffectFiles {
    state_before: Payload,
    state: MemoryFile,
    send: MemoryFile,
    retry_after: MemoryFile,
}

impl EffectFiles {
    /// Creates the files. That of the state is empty if there is none.
    pub fn new(state_before: Option<Payload>) -> io::Result<Self> {
        let state_before = state_before.unwrap_or_default();
        let state = MemoryFile::new("pando-state")?;
        state.0.write_all_at(state_before.bytes(), 0)?;
        let send = MemoryFile::new("pando-send")?;
        let retry_after = MemoryFile::new("pando-retry-after")?;
        Ok(Self {
            state_before,
            state,
            send,
            retry_after,
        })
    }

    /// The variables that name the files.
    pub fn variables(&self) -> [(&'static str, PathBuf); 3] {
        [
            (STATE, self.state.path()),
            (SEND, self.send.path()),
            (RETRY_AFTER, self.retry_after.path()),
        ]
    }

    /// The effects of a handler that has succeeded.
    ///
    /// The error names the file and its mistake.
    pub fn effects(&self, reply: Vec<u8>) -> Result<Effects, String> {
        let state = self.state.read(MAX_STATE).map_err(|why| unusable(STATE, why))?;
        let send = self.send.read(MAX_LINE).map_err(|why| unusable(SEND, why))?;
        let mut effects = Effects::default();
        effects.reply = (!reply.is_empty()).then(|| reply.into());
        effects.follow_ups = parse_follow_ups(&send).map_err(|why| unusable(SEND, why))?;
        if state != self.state_before.bytes() {
            effects.state = if state.is_empty() {
                StateChange::Delete
            } else {
                StateChange::Replace(state.into())
            };
        }
        Ok(effects)
    }

    /// The delay that a handler has chosen before it failed.
    ///
    /// The error names the file and its mistake.
    pub fn retry_after(&self) -> Result<Option<Duration>, String> {
        let text = self
            .retry_after
            .read(MAX_DURATION)
            .map_err(|why| unusable(RETRY_AFTER, why))?;
        match String::from_utf8_lossy(&text).trim() {
            "" => Ok(None),
            text => parse_duration(text).map(Some).map_err(|why| unusable(RETRY_AFTER, why)),
        }
    }
}

fn unusable(variable: &str, why: impl std::fmt::Display) -> String {
    format!("the file in {variable} cannot be used: {why}")
}
