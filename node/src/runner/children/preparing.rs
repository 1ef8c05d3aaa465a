//! Holds back the start of a run until its files are in its folder.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::time::Duration;

use pando_protocol::cause::{Exit, ExitHow};
use pando_protocol::ids::Incarnation;
use pando_protocol::session::Observation;
use pando_protocol::spec::OnDisconnect;
use tokio::task::{AbortHandle, JoinSet};

use crate::files::NodeFiles;
use crate::runner::messages::{ChildEvent, ChildOrder, RunStart};
use crate::runner::own_folder;
use crate::threads::Pool;

/// The runs that wait for their files.
pub struct PreparingRuns {
    files: NodeFiles,
    work: PathBuf,
    waiting: BTreeMap<Incarnation, (RunStart, AbortHandle)>,
    tasks: JoinSet<(Incarnation, Result<(), String>)>,
}

impl PreparingRuns {
    pub fn new(files: NodeFiles, work: PathBuf) -> Self {
        Self { files, work, waiting: BTreeMap::new(), tasks: JoinSet::new() }
    }

    /// Applies an order to the waiting runs. Returns the order unless it is a start that has to wait.
    pub fn filter(&mut self, order: ChildOrder, events: &mut VecDeque<ChildEvent>) -> Option<ChildOrder> {
        let cancelled: Vec<_> = match &order {
            ChildOrder::Start(start) if !start.spec.files.is_empty() => {
                self.begin(start.clone());
                return None;
            }
            ChildOrder::Adapt(run, spec) => {
                self.waiting.entry(*run).and_modify(|(start, _)| start.spec = spec.clone());
                Vec::new()
            }
            ChildOrder::Stop(run) | ChildOrder::Kill(run) => self.waiting.remove_entry(run).into_iter().collect(),
            ChildOrder::EndSession(over) => {
                let ends = |start: &RunStart| start.session == *over && start.spec.on_disconnect == OnDisconnect::Stop;
                self.waiting.extract_if(.., |_, (start, _)| ends(start)).collect()
            }
            ChildOrder::Shutdown { .. } => std::mem::take(&mut self.waiting).into_iter().collect(),
            _ => Vec::new(),
        };
        for (incarnation, (RunStart { path, spec, .. }, task)) in cancelled {
            task.abort();
            own_folder::discard(&self.work, incarnation, &spec);
            events.push_back(ChildEvent::Observed(Observation::NeverStarted { path, incarnation }));
        }
        Some(order)
    }

    /// The next run that can start, or the event of its failure. It is `None` if no run waits. This is cancel-safe.
    pub async fn next(&mut self) -> Option<Result<RunStart, Box<ChildEvent>>> {
        loop {
            let Ok((run, result)) = self.tasks.join_next().await? else { continue };
            let Some((start, _)) = self.waiting.remove(&run) else { continue };
            let Err(why) = result else { return Some(Ok(start)) };
            own_folder::discard(&self.work, run, &start.spec);
            return Some(Err(Box::new(ChildEvent::Exited {
                path: start.path,
                incarnation: run,
                exit: Exit { stderr: Some(String::new()), ..Exit::new(ExitHow::StartFailed(why), Duration::ZERO) },
                started: Vec::new(),
                age: Duration::ZERO,
                may_be_service_stop: false,
            })));
        }
    }

    fn begin(&mut self, start: RunStart) {
        let (files, RunStart { path, incarnation, spec, .. }) = (self.files.clone(), start.clone());
        let install =
            async move { (incarnation, files.install(&own_folder::name(&path, incarnation, &spec), spec).await) };
        self.waiting.insert(incarnation, (start, self.tasks.spawn_on(install, &Pool::Work.handle())));
    }
}
