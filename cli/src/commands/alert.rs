//! `pando alert`: runs as a child, and calls a command when a problem has lasted and when it has ended.

mod delivery;
mod memory;
mod notices;
mod ping;
mod process;

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

use clap::Args;
use pando_protocol::child::{ErrorKind, NodeClient};
use pando_protocol::ids::Path;
use pando_protocol::{input, worker};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

use self::delivery::Outbox;
use self::memory::Memory;
use self::notices::{Announcer, NoticeState};
use self::ping::Pinger;
use super::work::program;
use crate::exit::Failure;
use crate::human;

const POLL_EVERY: Duration = Duration::from_secs(2);
/// How often the parts of this process look for work from each other.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// Both steps after SIGTERM fit into the default grace period.
const LAST_STEP_LIMIT: Duration = Duration::from_secs(2);
/// The node answers within seconds, even without a leader.
const ANSWER_LIMIT: Duration = Duration::from_secs(60);

/// Runs as a child, and calls a command when a problem has lasted a minute and when it has ended
///
/// The spec of the child needs `reads_problems = true`. The command gets the problem as JSON on standard input, and as one
/// line of text in $PANDO_PROBLEM. If it fails, it is called again. See docs/problems.md.
#[derive(Debug, Args)]
pub struct AlertCommand {
    /// How long a problem must last before the command is called
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = human::parse_duration)]
    after: Duration,
    /// Calls again at this interval while a problem is open, such as 1d
    #[arg(long, value_name = "DURATION", value_parser = parse_interval)]
    repeat: Option<Duration>,
    /// Runs this shell command regularly, but only while the cluster has a leader and no call waits
    #[arg(long, value_name = "SCRIPT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    ping: Option<String>,
    /// The interval of the pings
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = parse_interval, requires = "ping")]
    ping_every: Duration,
    /// Keeps the open problems in this mailbox, so that their ends are announced even after a reboot
    #[arg(long, value_name = "PATH", value_parser = input::path)]
    memory: Option<Path>,
    /// Runs as the worker of the mailbox that another child names in --memory
    #[arg(long, conflicts_with_all = ["after", "repeat", "ping", "ping_every", "memory", "command"])]
    serve_memory: bool,
    /// The program and its arguments
    #[arg(required_unless_present = "serve_memory", last = true)]
    command: Vec<String>,
}

impl AlertCommand {
    /// Runs until the node stops it.
    pub async fn run(self) -> Result<(), Failure> {
        if self.serve_memory {
            let served = worker::serve(1, async |message| memory::handle(message)).await;
            return served.map_err(Failure::failed);
        }
        let node = NodeClient::connect().await.map_err(Failure::usage)?;
        program::check(&self.command[0]).map_err(Failure::usage)?;
        let alerts = Alerts {
            node,
            announcer: RefCell::new(Announcer::new(self.after, self.repeat)),
            outbox: Outbox::default(),
            pinger: Pinger::default(),
            memory: Memory::new(self.memory.as_ref()),
        };
        tokio::select! {
            outcome = alerts.watch() => outcome,
            never = alerts.inherit() => match never {},
            never = alerts.memory.save(&alerts.node) => match never {},
            never = alerts.outbox.deliver(&self.command, &alerts.memory) => match never {},
            never = alerts.pinger.run(self.ping.as_deref(), self.ping_every, &alerts.outbox) => match never {},
        }
    }
}

/// The parts of this process. They share one task.
struct Alerts {
    node: NodeClient,
    announcer: RefCell<Announcer>,
    outbox: Outbox,
    pinger: Pinger,
    memory: Memory,
}

impl Alerts {
    /// After SIGTERM, this reads the list once more, and waits briefly for the calls and the memory.
    async fn watch(&self) -> Result<(), Failure> {
        let mut stop = signal(SignalKind::terminate()).map_err(Failure::failed)?;
        loop {
            let round = async {
                self.poll().await?;
                sleep(POLL_EVERY).await;
                Ok::<(), Failure>(())
            };
            tokio::select! {
                outcome = round => outcome?,
                _ = stop.recv() => break,
            }
        }
        self.announcer.borrow_mut().hurry();
        _ = timeout(LAST_STEP_LIMIT, self.poll()).await;
        let finished = async {
            while !self.outbox.is_empty() || !self.memory.is_saved() {
                sleep(CHECK_EVERY).await;
            }
        };
        if let Err(error) = timeout(LAST_STEP_LIMIT, finished).await
            && !self.outbox.is_empty()
        {
            return Err(Failure::failed(error).context("this child was stopped before all calls had succeeded"));
        }
        Ok(())
    }

    async fn poll(&self) -> Result<(), Failure> {
        let (cluster, mut problems) = match timeout(ANSWER_LIMIT, self.node.problems()).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) if error.kind == ErrorKind::Forbidden => return Err(Failure::refused(error)),
            Ok(Err(error)) => return Err(Failure::unreached(error).context("the problems cannot be listed")),
            Err(error) => return Err(Failure::unreached(error).context("the node does not answer")),
        };
        self.pinger.observe(&problems);
        problems.extend(self.pinger.failure());
        let calls = self
            .announcer
            .borrow_mut()
            .review(problems, Instant::now(), human::now());
        for (state, problem) in calls {
            if state == NoticeState::Open {
                self.memory.remember(&problem);
            }
            self.outbox.push(&cluster, state, problem);
        }
        Ok(())
    }

    async fn inherit(&self) -> Infallible {
        let problems = self.memory.recall(&self.node).await;
        self.announcer.borrow_mut().inherit(problems);
        std::future::pending().await
    }
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = human::parse_duration(text)?;
    if interval < Duration::from_secs(1) {
        return Err(format!("{text:?} is too short for an interval: use at least 1s"));
    }
    Ok(interval)
}
