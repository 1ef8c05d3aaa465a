//! Keeps the announced problems in the state of a mailbox, so that a later process can announce their ends.
//!
//! A worker must stop without a leader, and the process that calls must not. So the worker is a second child. No call
//! ever waits for it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use pando_protocol::child::{NodeClient, SendError, json};
use pando_protocol::ids::Path;
use pando_protocol::keyed::MAX_STATE;
use pando_protocol::mail::NewMessage;
use pando_protocol::problem::Problem;
use pando_protocol::worker::{Failure, Incoming};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::CHECK_EVERY;
use crate::stderr;

const RETRY_AFTER: Duration = Duration::from_secs(5);
/// This is long, because each question that times out stays in the mailbox.
const RECALL_LIMIT: Duration = Duration::from_secs(600);
/// If the mailbox is away for so long that this many changes wait, those of further problems are dropped.
const MOST_UNSENT: usize = 10_000;

/// A message to the worker. These messages and the state are stored, so later versions must read their JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    Recall,
    Remember(Box<Problem>),
    Forget(String),
}

/// The side of the process that calls. Without a mailbox, it does nothing.
pub struct Memory {
    mailbox: Option<String>,
    /// The path of this child, so that several children can share the mailbox.
    key: String,
    /// The last change of each problem that the mailbox has not accepted yet.
    unsent: RefCell<BTreeMap<String, Request>>,
}

impl Memory {
    pub fn new(mailbox: Option<&Path>) -> Self {
        Self {
            mailbox: mailbox.map(Path::to_string),
            key: std::env::var("PANDO_PATH").unwrap_or_default(),
            unsent: RefCell::default(),
        }
    }

    /// Stores a problem without its long texts, which the call about its end does not need.
    pub fn remember(&self, problem: &Problem) {
        let mut short = problem.clone().because(&problem.title).advising("");
        short.stderr.clear();
        short.affects.clear();
        self.queue(&problem.id, Request::Remember(Box::new(short)));
    }

    pub fn forget(&self, id: &str) {
        self.queue(id, Request::Forget(id.into()));
    }

    pub fn is_saved(&self) -> bool {
        self.unsent.borrow().is_empty()
    }

    /// The problems whose ends have not been announced. This tries until the worker answers.
    pub async fn recall(&self, node: &NodeClient) -> Vec<Problem> {
        let Some(mailbox) = &self.mailbox else {
            return Vec::new();
        };
        let ask = async || {
            node.ask_json(mailbox, self.message(&Request::Recall)?, RECALL_LIMIT)
                .await
        };
        until_done(mailbox, ask).await
    }

    /// Sends the changes to the mailbox, for ever.
    pub async fn save(&self, node: &NodeClient) -> Infallible {
        let Some(mailbox) = &self.mailbox else {
            match std::future::pending::<Infallible>().await {}
        };
        loop {
            let changes = self.unsent.borrow().clone();
            for (id, request) in changes {
                until_done(mailbox, async || node.send(mailbox, self.message(&request)?).await).await;
                let is_last_change = self.unsent.borrow().get(&id) == Some(&request);
                if is_last_change {
                    self.unsent.borrow_mut().remove(&id);
                }
            }
            sleep(CHECK_EVERY).await;
        }
    }

    fn queue(&self, id: &str, request: Request) {
        let mut unsent = self.unsent.borrow_mut();
        let has_room = unsent.len() < MOST_UNSENT || unsent.contains_key(id);
        if self.mailbox.is_some() && has_room {
            unsent.insert(id.into(), request);
        }
    }

    fn message(&self, request: &Request) -> Result<NewMessage, SendError> {
        Ok(json(request)?.with_key(self.key.clone()))
    }
}

/// The handler of the worker.
pub fn handle(message: &mut Incoming<Request, Vec<Problem>>) -> Result<Vec<Problem>, Failure> {
    match &message.body {
        Request::Recall => return Ok(message.state.clone()),
        Request::Forget(id) => message.state.retain(|known| known.id != *id),
        Request::Remember(problem) => {
            let mut all = message.state.clone();
            all.retain(|known| known.id != problem.id);
            all.push(Problem::clone(problem));
            if serde_json::to_vec(&all)?.len() <= MAX_STATE {
                message.state = all;
            } else {
                let id = &problem.id;
                stderr::eprint_message(format_args!("pando: too many problems are open, so {id} is not stored"));
            }
        }
    }
    if message.state.is_empty() {
        message.delete_state();
    }
    Ok(Vec::new())
}

/// Repeats a request until it succeeds. A lasting error is logged once.
async fn until_done<T>(mailbox: &str, request: impl AsyncFn() -> Result<T, SendError>) -> T {
    let mut logged = None;
    loop {
        let error = match request().await {
            Ok(answer) => return answer,
            Err(error) => error,
        };
        if logged.as_ref() != Some(&error.kind) {
            stderr::eprint_message(format_args!(
                "pando: the memory {mailbox} cannot be used, and is tried again: {error}"
            ));
            logged = Some(error.kind);
        }
        sleep(RETRY_AFTER).await;
    }
}

#[cfg(test)]
mod tests {
    use pando_protocol::worker::TestMessage;

    use super::*;

    async fn state_after(state: Vec<Problem>, request: Request) -> Option<Vec<Problem>> {
        let message = TestMessage::new(request).key("/alerts/a").state(state);
        message.run(async |message| handle(message)).await.unwrap().state
    }

    #[tokio::test]
    async fn the_stored_list_of_announced_problems_has_no_duplicates_and_stays_within_its_size_limit() {
        let problem = Problem::no_leader("two voters are silent");
        let one = vec![problem.clone()];
        let again = Request::Remember(Box::new(problem.clone()));
        assert_eq!(state_after(one.clone(), again).await, Some(one.clone()));
        let huge = Request::Remember(Box::new(Problem::no_leader("x".repeat(MAX_STATE))));
        assert_eq!(state_after(one.clone(), huge).await, Some(one.clone()));
        assert_eq!(state_after(one, Request::Forget(problem.id)).await, None);
    }
}
