//! Lists the problems of the cluster for a child.

use std::sync::Arc;

use pando_node_runner::children::KnownRun;
use pando_protocol::child::{ErrorKind, Response, SendError};
use pando_protocol::message::{Call, Found, Freshness, Query, Reply};
use pando_protocol::problem::{NO_LEADER, Problem};
use pando_protocol::rejection::Rejection;
use pando_protocol::{human, sentences};

use crate::{Api, mismatch};

/// The node checks the right itself, so that a child can also learn that the cluster has no leader.
#[derive(Clone)]
pub(super) struct ProblemReader {
    api: Arc<Api>,
    run: KnownRun,
}

impl ProblemReader {
    pub fn new(api: Arc<Api>, run: &KnownRun) -> Self {
        Self { api, run: run.clone() }
    }

    pub async fn read(self) -> Result<Response, SendError> {
        if !self.run.reads_problems {
            let why = format!(
                "{} may not read the problems of the cluster: add reads_problems = true to its spec",
                self.run.path
            );
            return Err(ErrorKind::Forbidden.because(why));
        }
        let call = Call::Read {
            query: Query::Problems(None),
            freshness: Freshness::Linearizable,
        };
        let (mut problems, doubt) = match self.api.own_reply(call).await {
            Ok(Reply::Found {
                found: Found::Problems(problems),
                view,
            }) => (problems, (!view.confirmed).then(|| sentences::unconfirmed(&view))),
            Ok(_) => return Err(mismatch().into()),
            Err(refusal @ Rejection::Busy { .. }) => {
                let mut problem =
                    Problem::no_leader(refusal.to_string()).advising("give the voters more memory or less load");
                problem.title = "The cluster is too busy to list its problems".into();
                (vec![problem.began(Some(human::now()))], None)
            }
            Err(refusal) => (Vec::new(), Some(refusal.to_string())),
        };
        if let Some(why) = doubt
            && problems.iter().all(|problem| problem.kind != NO_LEADER)
        {
            problems.insert(0, Problem::no_leader(why).began(Some(human::now())));
        }
        Ok(Response::Problems {
            cluster: self.api.cluster.clone(),
            problems,
        })
    }
}
