//! Passes a request about the input or output of a task on to the node that runs it.

use std::time::Duration;

use pando_node_host::peer::{PeerAnswer, PeerCall};
use pando_protocol::message::{Answer, Reply};
use pando_protocol::rejection::Rejection;
use pando_protocol::task_streams::TaskCall;

use crate::Api;

/// The other node has this long for one chunk, which is enough for a thin link. The client repeats a request that fails.
const CHUNK_LIMIT: Duration = Duration::from_secs(30);

impl Api {
    /// This needs no leader, so the streams of a task go on during an election.
    pub(crate) async fn task_call(&self, call: TaskCall) -> Answer {
        if call.node == self.own {
            return self.task_call_here(call).await;
        }
        let path = call.path.clone();
        let node = call.node.clone();
        let address = self
            .control
            .as_ref()
            .and_then(|control| Some(control.cluster().nodes.get(&node)?.address.clone()));
        let why = match self
            .peers
            .ask(&node, &address.unwrap_or_default(), &PeerCall::Task(call), CHUNK_LIMIT)
            .await
        {
            Ok(PeerAnswer::Led(answer)) => return answer,
            Ok(_) => "it answered another question".into(),
            Err(error) => error.to_string(),
        };
        Err(Rejection::WrongState {
            path,
            why: format!("cannot be reached on {node}: {why}"),
        })
    }

    pub(crate) async fn task_call_here(&self, call: TaskCall) -> Answer {
        Ok(Reply::Task(self.children.board().tasks.answer(call).await))
    }
}
