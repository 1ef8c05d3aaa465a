//! Runs the user's command for each notice, until it succeeds.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use pando_protocol::problem::Problem;
use pando_protocol::safe_text::one_line;
use rustix::process::{Pid, Signal, kill_process_group};
use serde::Serialize;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use super::notices::NoticeState;
use crate::{human, stderr};

const CHECK_EVERY: Duration = Duration::from_millis(250);
/// A command that takes longer is killed, and counts as failed.
const COMMAND_LIMIT: Duration = Duration::from_secs(30);
/// The pause after a failure doubles from the first of these to the second.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// If the command fails for so long that this many notices wait, the oldest is dropped.
const MOST_WAITING: usize = 10_000;

/// The notices that wait for the command, the oldest first.
#[derive(Default)]
pub struct Outbox {
    waiting: RefCell<VecDeque<Waiting>>,
    is_calling: Cell<bool>,
}

struct Waiting {
    notice: Notice,
    due: Instant,
    pause: Duration,
}

/// The JSON that the command gets.
#[derive(Serialize)]
struct Notice {
    state: NoticeState,
    cluster: String,
    text: String,
    #[serde(flatten)]
    problem: Problem,
}

impl Outbox {
    pub fn push(&self, cluster: &str, state: NoticeState, problem: Problem) {
        let text = match state {
            NoticeState::Open => {
                let severity = problem.severity.as_str();
                let action = one_line(&problem.action);
                format!("[{cluster}] {severity}: {}. To do: {action}", problem.summary())
            }
            NoticeState::Ended => format!("[{cluster}] ended: {}", problem.summary()),
        };
        stderr::eprint_message(&text);
        let mut waiting = self.waiting.borrow_mut();
        if waiting.len() >= MOST_WAITING
            && let Some(oldest) = waiting.pop_front()
        {
            stderr::eprint_message(format_args!(
                "pando: too many calls wait, so this one is dropped: {}",
                oldest.notice.text
            ));
        }
        let notice = Notice {
            state,
            cluster: cluster.into(),
            text,
            problem,
        };
        waiting.push_back(Waiting {
            notice,
            due: Instant::now(),
            pause: FIRST_PAUSE,
        });
    }

    /// Runs one command at a time, for ever.
    pub async fn deliver(&self, command: &[String]) -> Infallible {
        loop {
            let due = self.take_due();
            self.is_calling.set(due.is_some());
            let Some(Waiting { notice, pause, .. }) = due else {
                sleep(CHECK_EVERY).await;
                continue;
            };
            if let Err(error) = call(command, &notice).await {
                let id = &notice.problem.id;
                let wait = human::duration(pause);
                stderr::eprint_message(format_args!(
                    "pando: the call for {id} has failed, and is tried again in {wait}: {error:#}"
                ));
                let again = Waiting {
                    notice,
                    due: Instant::now() + pause,
                    pause: (pause * 2).min(LONGEST_PAUSE),
                };
                self.waiting.borrow_mut().push_front(again);
            }
        }
    }

    /// Waits until all calls have succeeded.
    pub async fn until_empty(&self) {
        while self.is_calling.get() || !self.waiting.borrow().is_empty() {
            sleep(CHECK_EVERY).await;
        }
    }

    /// The notices of one problem keep their order. One that fails does not hold up those of other problems.
    fn take_due(&self) -> Option<Waiting> {
        let mut waiting = self.waiting.borrow_mut();
        let mut seen = BTreeSet::new();
        let firsts = waiting
            .iter()
            .enumerate()
            .filter(|(_, one)| seen.insert(&one.notice.problem.id));
        let (index, _) = firsts
            .min_by_key(|(_, one)| one.due)
            .filter(|(_, one)| one.due <= Instant::now())?;
        waiting.remove(index)
    }
}

async fn call(command: &[String], notice: &Notice) -> anyhow::Result<()> {
    let json = serde_json::to_string(notice)? + "\n";
    let mut process = Command::new(&command[0]);
    process
        .args(&command[1..])
        .env("PANDO_PROBLEM", &notice.text)
        .stdin(Stdio::piped())
        .process_group(0);
    let mut process = process
        .spawn()
        .with_context(|| format!("cannot start {:?}", command[0]))?;
    let group = process.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let ending = async {
        if let Some(mut input) = process.stdin.take() {
            // The command need not read its input.
            _ = input.write_all(json.as_bytes()).await;
        }
        process.wait().await
    };
    let Ok(status) = timeout(COMMAND_LIMIT, ending).await else {
        _ = group.map(|group| kill_process_group(group, Signal::KILL));
        bail!("the command did not end within {}", human::duration(COMMAND_LIMIT));
    };
    match status? {
        status if status.success() => Ok(()),
        status => bail!("the command has ended with {status}"),
    }
}
