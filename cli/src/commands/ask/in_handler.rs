//! Keeps an `ask` of a command under `pando work` from waiting until that command is killed as hung.

use std::env;
use std::time::Duration;

use anyhow::anyhow;
use pando_protocol::ids::Path;
use pando_protocol::mail::NewMessage;
use pando_protocol::worker::TIMEOUT_VARIABLE;

use crate::exit::Failure;

const USUAL_TIMEOUT: Duration = Duration::from_secs(30);

/// How long an `ask` without `--timeout` waits.
pub fn default_timeout() -> Duration {
    let millis = env::var("PANDO_MESSAGE_ID").and(env::var(TIMEOUT_VARIABLE)).ok().and_then(|text| text.parse().ok());
    millis.map_or(USUAL_TIMEOUT, |millis| USUAL_TIMEOUT.min(Duration::from_millis(millis) / 2))
}

/// Refuses a message that could run only after the message of this handler.
pub fn refuse_own_key(to: &Path, message: &NewMessage) -> Result<(), Failure> {
    let worker = env::var("PANDO_PATH").ok().and_then(|path| path.parse::<Path>().ok());
    let is_own_mailbox = worker
        .is_some_and(|worker| worker == *to || (worker.index().is_some() && worker.parent().as_ref() == Some(to)));
    match message.key().filter(|key| is_own_mailbox && env::var("PANDO_KEY").is_ok_and(|own| own == *key)) {
        Some(key) => Err(Failure::refused(anyhow!(
            "a handler cannot ask its own key {key:?}, because that message would wait for the handler: use \
             $PANDO_STATE or a follow-up; nothing was sent"
        ))),
        None => Ok(()),
    }
}
