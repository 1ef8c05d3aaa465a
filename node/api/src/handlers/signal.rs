//! Sends signals to children.

use std::time::Duration;

use pando_node_host::peer::{PeerAnswer, PeerCall};
use pando_protocol::fixed_texts::is_unhandled_reload;
use pando_protocol::ids::Path;
use pando_protocol::message::{Answer, Found, Freshness, Query, Reply};
use pando_protocol::rejection::Rejection;
use pando_protocol::spec::Signal;
use pando_protocol::view::Kind;
use tokio::time::Instant;

use crate::Api;
use crate::routing::forward::no_leader;

/// A signal has this long to reach the node that runs the child.
const SIGNAL_LIMIT: Duration = Duration::from_secs(3);

impl Api {
    /// Sends a signal to the process that runs at `path`, on whichever node that is by this node's state.
    /// Without a signal, the child gets its reload signal.
    pub(crate) async fn kill(&self, path: Path, signal: Option<Signal>) -> Answer {
        let Some(control) = &self.control else {
            return Err(no_leader(SIGNAL_LIMIT, "an agent holds no state"));
        };
        // Prefer the leader's state, because this node may not yet have applied what the client saw there.
        let asked = Instant::now();
        let (row, confirmed) = match self
            .read_state(Query::Tree(Some(path.clone())), Freshness::Linearizable)
            .await?
        {
            Reply::Found {
                found: Found::Tree(rows),
                view,
            } => (rows.into_iter().find(|row| row.path == path), view.confirmed),
            _ => (None, false),
        };
        let refuse = |path: Path, why: String| {
            if confirmed {
                return Rejection::WrongState { path, why };
            }
            // The last known state may be outdated, and the child may run elsewhere by now.
            no_leader(
                asked.elapsed(),
                &format!("it is not known where {path} runs now: in the last known state it {why}"),
            )
        };
        let is_supervisor = row.as_ref().is_some_and(|row| row.kind == Kind::Supervisor);
        let Some(node) = row.and_then(|row| row.node) else {
            let why = if is_supervisor {
                format!(
                    "is a supervisor, and a supervisor has no process: name a child; `pando tree {path}` shows them"
                )
            } else if control.cluster().retry_pause(&path).is_some() {
                format!("has no process, because it waits for a retry: `pando stop {path}` ends the retries")
            } else if control.cluster().is_asleep(&path) {
                format!("has no process, because it is asleep: `pando start {path}` wakes it")
            } else {
                format!("has no process that runs now: `pando explain {path}` says why")
            };
            return Err(refuse(path, why));
        };
        let cluster = control.cluster();
        let signal = signal.or_else(|| cluster.process(&path)?.spec.reload_signal);
        let sent = if node == self.own {
            let sent = match signal {
                Some(signal) => self.children.signal(path.clone(), signal).await,
                None => self.children.reload(path.clone()).await,
            };
            sent.map(|sent| (sent.incarnation, sent.pid)).map_err(|e| e.to_string())
        } else {
            let known = cluster.nodes.get(&node).map(|node| node.address.clone());
            let address = known
                .or_else(|| self.directory.voters().remove(&node))
                .unwrap_or_default();
            let question = signal.map_or(PeerCall::Reload(path.clone()), |signal| PeerCall::Signal {
                path: path.clone(),
                signal,
            });
            match self.peers.ask(&node, &address, &question, SIGNAL_LIMIT).await {
                Ok(PeerAnswer::Signalled { incarnation, pid }) => Ok((incarnation, pid)),
                Ok(PeerAnswer::NotSignalled(why)) => Err(why),
                Ok(other) => Err(format!("it answered {other:?}")),
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => Err(error.to_string()),
                // The node may have got the request before the connection broke.
                Err(_) => return Err(Rejection::Unknown),
            }
        };
        match sent {
            Ok((incarnation, pid)) => Ok(Reply::Killed { incarnation, node, pid }),
            Err(why) if is_unhandled_reload(&why) => Err(refuse(path, why)),
            Err(why) => {
                let why = format!("was not signalled on {node}: {why}; `pando tree` shows where it runs now");
                Err(refuse(path, why))
            }
        }
    }
}
