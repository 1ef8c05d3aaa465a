//! Pings an outside monitor while this process sees a leader and has no undelivered alert.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::time::Duration;

use pando_protocol::problem::{NO_LEADER, Problem, Severity};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::delivery::Outbox;
use super::http::{self, Url};
use super::receiver::CallError;
use super::{CHECK_EVERY, process};
use crate::{human, stderr};

/// An older list says nothing about the leader, because the node may hang.
const FRESH_FOR: Duration = Duration::from_secs(5);
/// A failed ping is repeated this soon, so that one failure makes no gap that the outside service would report.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// How the outside monitor is reached.
pub enum Monitor {
    Script(String),
    Url(Url),
}

impl Monitor {
    pub async fn ping(&self) -> Result<(), CallError> {
        match self {
            Self::Script(script) => Ok(process::run(Command::new("sh").args(["-c", script]), "").await?),
            Self::Url(url) => http::get(url).await,
        }
    }
}

/// What the pings depend on, and how the last one has ended.
#[derive(Default)]
pub struct Pinger {
    saw_leader_at: Cell<Option<Instant>>,
    failure: RefCell<Option<Problem>>,
}

impl Pinger {
    /// Takes the list that the node has just given.
    pub fn observe(&self, problems: &[Problem]) {
        let has_leader = problems.iter().all(|problem| problem.kind != NO_LEADER);
        self.saw_leader_at.set(has_leader.then(Instant::now));
    }

    /// The problem that the last ping has failed. An outside service that has never got a ping may not miss them.
    pub fn failure(&self) -> Option<Problem> {
        self.failure.borrow().clone()
    }

    /// Pings for ever, if there is a monitor. A ping that is held back leaves as soon as it may.
    pub async fn run(&self, monitor: Option<&Monitor>, every: Duration, outbox: &Outbox) -> Infallible {
        let Some(monitor) = monitor else {
            match std::future::pending::<Infallible>().await {}
        };
        loop {
            while !self.sees_leader() || !outbox.is_empty() {
                sleep(CHECK_EVERY).await;
            }
            let began = Instant::now();
            match monitor.ping().await {
                Ok(()) => {
                    self.failure.take();
                    sleep(every.saturating_sub(began.elapsed())).await;
                }
                Err(error) => {
                    self.note_failure(&error.why);
                    sleep(every.min(RETRY_AFTER).max(error.retry_after)).await;
                }
            }
        }
    }

    fn sees_leader(&self) -> bool {
        self.saw_leader_at.get().is_some_and(|at| at.elapsed() < FRESH_FOR)
    }

    fn note_failure(&self, why: &str) {
        stderr::eprint_message(format_args!("pando: the ping has failed, and is tried again: {why}"));
        let since = self.failure().map_or_else(human::now, |earlier| earlier.since);
        let problem = Problem::new("ping_failed", "cluster", Severity::Warning, "The ping fails".into())
            .because(why)
            .advising("read the log of the child that runs `pando alert`, and check its --ping or --ping-url")
            .began(Some(since));
        self.failure.replace(Some(problem));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_ping_is_allowed_only_after_a_recent_problem_list_that_shows_a_leader() {
        let pinger = Pinger::default();
        assert!(!pinger.sees_leader());
        pinger.observe(&[]);
        assert!(pinger.sees_leader());
        pinger.observe(&[Problem::no_leader("two voters are silent")]);
        assert!(!pinger.sees_leader());
        pinger.observe(&[]);
        sleep(FRESH_FOR).await;
        assert!(!pinger.sees_leader());
    }
}
