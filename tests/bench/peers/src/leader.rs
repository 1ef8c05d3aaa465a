//! Finds the leader of a compared system, and makes it fail while clients are busy.

use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{sleep, sleep_until};

use crate::Seen;

/// How long clients are busy before.
const BEFORE: Duration = Duration::from_secs(3);

/// A leader that dies or hangs.
#[derive(Debug, Args)]
pub struct Fate {
    /// What the leader gets: `kill`, or `stop`, with which it hangs and its sockets stay open.
    #[arg(long, value_parser = signal)]
    signal: Signal,
    /// For how many seconds the others are watched then.
    #[arg(long)]
    seconds: u64,
    /// All three.
    #[arg(required = true, value_name = "URL=PID")]
    pub daemons: Vec<Daemon>,
}

fn signal(name: &str) -> Result<Signal> {
    match name {
        "kill" => Ok(Signal::KILL),
        "stop" => Ok(Signal::STOP),
        _ => bail!("expected kill or stop"),
    }
}

/// A daemon of a peer.
#[derive(Debug, Clone)]
pub struct Daemon {
    /// Where it answers.
    pub url: String,
    pid: Pid,
}

impl FromStr for Daemon {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (url, pid) = text.rsplit_once('=').context("expected URL=PID")?;
        let pid = pid
            .parse()
            .ok()
            .and_then(Pid::from_raw)
            .with_context(|| format!("{pid:?} is no process"))?;
        Ok(Self {
            url: url.to_owned(),
            pid,
        })
    }
}

impl Fate {
    /// When nobody is watched any more, where clients begin now.
    pub fn ends(&self) -> Instant {
        Instant::now() + BEFORE + Duration::from_secs(self.seconds)
    }

    /// Lets it meet the leader, and returns at the end. Since when the leader is gone.
    ///
    /// # Errors
    /// Clients had `seen` nothing until then, or there is no such process. The leader is as it was: it may be tried again.
    pub async fn meets(&self, leader: &Daemon, seen: &Seen, ends: Instant) -> Result<Instant> {
        sleep(BEFORE).await;
        ensure!(!seen.is_empty(), "clients were not served within {BEFORE:?}");
        kill_process(leader.pid, self.signal)
            .with_context(|| format!("the leader at {} gets no signal", leader.url))?;
        let gone = Instant::now();
        sleep_until(ends.into()).await;
        Ok(gone)
    }
}
