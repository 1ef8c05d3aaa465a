//! Handles the ways to ask a node to shut down: SIGTERM, SIGINT, an upgrade, and optionally the end of standard input.

use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::stream::{BoxStream, StreamExt};
use pando_node_api::handlers::program_switch::Upgrade;
use tokio::io::{AsyncReadExt, Stdin};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::resources::Resources;

/// Requests within this time count as one. Wrappers such as `timeout` signal both the process and its group.
const SAME_REQUEST: Duration = Duration::from_millis(250);

/// The requests to shut down.
pub struct StopRequests {
    requests: mpsc::Receiver<&'static str>,
    has_been_asked: bool,
    _listener: AbortOnDropHandle<()>,
}

impl StopRequests {
    /// Begins to listen for the requests to this node.
    pub fn of(resources: &Resources) -> Result<Self> {
        let signals = resources.host.stop_signals().context("cannot listen for signals")?;
        Ok(Self::listen(
            signals,
            resources.config.exit_with_stdin,
            resources.upgrade.clone(),
        ))
    }

    /// Listens in a task of its own, so that each request is timed when it arrives.
    pub fn listen(mut signals: BoxStream<'static, &'static str>, with_stdin: bool, upgrade: Upgrade) -> Self {
        let mut stdin = with_stdin.then(tokio::io::stdin);
        // The second request ends the node, so a third one may be dropped.
        let (sender, requests) = mpsc::channel(2);
        let listener = tokio::spawn(async move {
            let mut last: Option<Instant> = None;
            loop {
                let (why, is_upgrade) = tokio::select! {
                    biased;
                    Some(signal) = signals.next() => (signal, false),
                    () = closed(&mut stdin) => ("standard input was closed", false),
                    () = upgrade.requested(), if last.is_none() => ("an upgrade", true),
                };
                upgrade.announce().confirm();
                // A signal during an upgrade lets the orderly shutdown finish, and the node then exits.
                if !is_upgrade && upgrade.cancel() {
                    last = Some(Instant::now());
                }
                if last.is_none_or(|last| last.elapsed() >= SAME_REQUEST) {
                    last = Some(Instant::now());
                    _ = sender.try_send(why);
                }
            }
        });
        Self {
            requests,
            has_been_asked: false,
            _listener: AbortOnDropHandle::new(listener),
        }
    }

    /// Whether a request waits.
    pub fn is_pending(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Waits for the next request, and says where it came from.
    pub async fn next(&mut self) -> &'static str {
        let why = self.requests.recv().await;
        self.has_been_asked = true;
        why.unwrap_or("the listener for signals has ended")
    }

    /// Waits for a request that is not the first one. A node that ends by itself has got none yet.
    pub async fn repeated(&mut self) {
        if !self.has_been_asked {
            self.next().await;
        }
        self.next().await;
    }
}

async fn closed(stdin: &mut Option<Stdin>) {
    let Some(input) = stdin else {
        return std::future::pending().await;
    };
    let mut ignored = [0; 64];
    while !matches!(input.read(&mut ignored).await, Ok(0) | Err(_)) {}
    *stdin = None;
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn signals_in_quick_succession_are_one_request_and_a_later_one_is_another() {
        let pauses = [
            (Duration::ZERO, "first"),
            (Duration::from_millis(20), "repeated"),
            (SAME_REQUEST, "later"),
        ];
        let signals = futures_util::stream::iter(pauses).then(|(pause, name)| async move {
            sleep(pause).await;
            name
        });
        let mut requests = StopRequests::listen(signals.boxed(), false, Upgrade::default());
        assert_eq!(requests.next().await, "first");
        assert_eq!(timeout(SAME_REQUEST * 2, requests.next()).await, Ok("later"));
    }
}
