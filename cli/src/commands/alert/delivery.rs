//! Runs the user's command for each notice, until it succeeds.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::time::Duration;

use pando_protocol::problem::Problem;
use pando_protocol::safe_text::{escape_line_ends, one_line};
use serde::Serialize;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::memory::Memory;
use super::notices::NoticeState;
use super::{CHECK_EVERY, process};
use crate::{human, stderr};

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
            NoticeState::Ended => format!("[{cluster}] ended: {}", one_line(&problem.cause)),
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

    /// Runs one command at a time, for ever. The memory keeps a problem until the call about its end has succeeded.
    pub async fn deliver(&self, command: &[String], memory: &Memory) -> Infallible {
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
            } else if notice.state == NoticeState::Ended && !self.has_notice_of(&notice.problem.id) {
                memory.forget(&notice.problem.id);
            }
        }
    }

    /// Whether all calls have succeeded.
    pub fn is_empty(&self) -> bool {
        !self.is_calling.get() && self.waiting.borrow().is_empty()
    }

    fn has_notice_of(&self, id: &str) -> bool {
        self.waiting.borrow().iter().any(|one| one.notice.problem.id == id)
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
    let json = escape_line_ends(serde_json::to_string(notice)?) + "\n";
    let mut program = Command::new(&command[0]);
    program.args(&command[1..]).env("PANDO_PROBLEM", &notice.text);
    process::run(&mut program, &json).await
}
