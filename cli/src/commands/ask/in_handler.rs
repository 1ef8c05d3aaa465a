//! Keeps `pando ask` inside a handler of `pando work` from waiting until the handler is killed as hung.

use std::time::{Duration, SystemTime};
use std::{env, fs};

use anyhow::anyhow;
use pando_protocol::ids::Path;
use pando_protocol::mail::NewMessage;
use pando_protocol::worker::TIMEOUT_VARIABLE;
use tokio::time::{Instant, sleep};

use crate::exit::{Code, Failure};

const USUAL_TIMEOUT: Duration = Duration::from_secs(30);
/// The time for the handler to react to a timeout. It gets at most a fifth of what is left. The Python library has the
/// same rule.
const REACTION: Duration = Duration::from_millis(500);
/// A wait of this length is not extended by progress. The node can then end it, and say what became of the message.
const ALMOST_USUAL: Duration = Duration::from_secs(29);

/// Runs an `ask` that has no `--timeout`. In a handler, it ends just before that handler's deadline.
pub async fn with_default_timeout(
    to: &Path,
    ask: impl AsyncFnOnce(Duration) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let Some(deadline) = HandlerDeadline::of_process() else {
        return ask(USUAL_TIMEOUT).await;
    };
    let wait = deadline.longest_wait();
    if wait >= ALMOST_USUAL {
        return ask(wait).await;
    }
    // A message without an id cannot be asked for again, so the node gets the whole time at once.
    tokio::select! {
        biased;
        result = ask(USUAL_TIMEOUT) => result,
        () = deadline.until_near() => Err(Failure::coded(Code::NoReply, anyhow!(
            "no reply of {to} came within the handling_timeout of this handler: `pando mailbox ls {to}` shows whether \
             the message waits there"
        ))),
    }
}

/// The time at which the handler around this command counts as hung.
struct HandlerDeadline {
    handling_timeout: Option<Duration>,
    /// The start of this command, which counts if the time of the last progress is unknown.
    begun: Instant,
}

impl HandlerDeadline {
    fn of_process() -> Option<Self> {
        env::var_os("PANDO_MESSAGE_ID")?;
        let millis = env::var(TIMEOUT_VARIABLE).ok().and_then(|text| text.parse().ok());
        Some(Self {
            handling_timeout: millis.map(Duration::from_millis),
            begun: Instant::now(),
        })
    }

    fn longest_wait(&self) -> Duration {
        let Some(limit) = self.handling_timeout else {
            return USUAL_TIMEOUT - REACTION;
        };
        let spent = last_progress()
            .and_then(|at| at.elapsed().ok())
            .unwrap_or_else(|| self.begun.elapsed());
        match limit.checked_sub(spent) {
            Some(left) => USUAL_TIMEOUT.min(left - REACTION.min(left / 5)),
            // If the time is over and the handler still lives, an update has raised the limit.
            None => USUAL_TIMEOUT,
        }
    }

    async fn until_near(&self) {
        loop {
            let before = last_progress();
            sleep(self.longest_wait()).await;
            match (before, last_progress()) {
                // The handler has ended, and has left this command in the background.
                (Some(_), None) => return std::future::pending().await,
                (before, after) if before == after => return,
                _ => {}
            }
        }
    }
}

/// When the handler started, or last reported progress.
fn last_progress() -> Option<SystemTime> {
    let file = fs::metadata(env::var_os("PANDO_PROGRESS")?).ok()?;
    file.modified().ok()
}

/// Refuses a message that could run only after the message of this handler.
pub fn refuse_own_key(to: &Path, message: &NewMessage) -> Result<(), Failure> {
    let worker = env::var("PANDO_PATH").ok().and_then(|path| path.parse::<Path>().ok());
    let is_own_mailbox = worker
        .is_some_and(|worker| worker == *to || (worker.index().is_some() && worker.parent().as_ref() == Some(to)));
    match message
        .key()
        .filter(|key| is_own_mailbox && env::var("PANDO_KEY").is_ok_and(|own| own == *key))
    {
        Some(key) => Err(Failure::refused(anyhow!(
            "a handler cannot ask its own key {key:?}, because that message would wait for the handler: use \
             $PANDO_STATE or a follow-up; nothing was sent"
        ))),
        None => Ok(()),
    }
}
