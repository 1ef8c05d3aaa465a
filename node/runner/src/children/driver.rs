//! Runs the task behind [`ChildProcesses`](super::ChildProcesses).
//! It turns orders into messages for the guard, and the guard's messages into events.

mod handover;

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use pando_node_guard::GuardLock;
use pando_node_guard::messages::{Configuration, FromGuard, ToGuard};
use pando_node_guard::socket::{self, Parcel};
use pando_node_host::threads::DiskThreads;
use pando_protocol::ids::Incarnation;
use tokio::sync::mpsc;
use tokio::time::timeout;

pub use self::handover::{FreezeReply, FrozenChildren, SavedChildren};
use super::guard_link::{Buffer, GuardLink};
use super::guard_queue::GuardQueue;
use super::preparing::{Preparations, PreparedRun, PreparingRuns};
use super::reloads::Reloads;
use super::table::RunTable;
use super::{ChildOptions, ChildrenError, GuardProcess};
use crate::messages::{ChildEvent, ChildOrder, FenceScope, RunReport};
use crate::own_folder;
use crate::worker::socket::SocketFolder;

/// How long the guard may take to start.
const GUARD_START_LIMIT: Duration = Duration::from_secs(10);

enum DriverInput {
    Guard(io::Result<Option<FromGuard>>),
    Order(Option<ChildOrder>),
    Report(Incarnation, RunReport),
    Sent(io::Result<()>),
    Prepared(Result<PreparedRun, Box<ChildEvent>>),
    Reloaded(Incarnation, bool),
    Published,
    NobodyListens,
}

enum DriverEnd {
    Goes,
    GuardGone,
    NodeGone,
    Frozen(FreezeReply),
}

/// The state of the task that talks to the guard.
pub struct ChildDriver {
    link: GuardLink,
    guard: Box<dyn GuardProcess>,
    lock: Option<GuardLock>,
    orders: mpsc::UnboundedReceiver<ChildOrder>,
    renewals: mpsc::UnboundedReceiver<ChildOrder>,
    events: mpsc::Sender<ChildEvent>,
    reports: mpsc::UnboundedReceiver<(Incarnation, RunReport)>,
    table: RunTable,
    preparing: PreparingRuns,
    reloads: Reloads,
    outbox: GuardQueue,
    configuration: Configuration,
    is_leaving: bool,
    /// The fences that were ordered with the last input.
    fences: Vec<FenceScope>,
    left: bool,
    killed_guard: bool,
}

impl ChildDriver {
    /// Starts the guard and waits until it is up. After a handover, this takes over the guard and its runs instead.
    pub async fn launch(
        mut options: ChildOptions,
        orders: mpsc::UnboundedReceiver<ChildOrder>,
        renewals: mpsc::UnboundedReceiver<ChildOrder>,
        events: mpsc::Sender<ChildEvent>,
    ) -> Result<Self, ChildrenError> {
        let cannot = |what| move |source| ChildrenError::Io { what, source };
        let sockets = clear_folders(&options)
            .await
            .map_err(cannot("make the folder of the sockets of workers"))?;
        let mut handed_over = options.handed_over.take();
        let (ours, guard) = match &mut handed_over {
            Some((saved, inherited)) => saved
                .adopt_guard(&options, inherited)
                .map_err(cannot("take over the guard"))?,
            None => {
                let (ours, theirs) = socket::pair().map_err(cannot("make a socket for the guard"))?;
                (ours, options.machine.start_guard(&options, theirs)?)
            }
        };
        let (report, reports) = mpsc::unbounded_channel();
        let configuration = configuration(&options);
        let lock = options.lock.share().map_err(cannot("share the lock with the guard"))?;
        let table = RunTable::new(&options, report)?;
        let mut runs = Self {
            link: GuardLink::new(ours).map_err(cannot("watch the socket of the guard"))?,
            guard,
            orders,
            renewals,
            events,
            reports,
            reloads: Reloads::new(options.files.clone(), options.board.clone()),
            preparing: PreparingRuns::new(
                options.files,
                sockets,
                options.disk,
                table.folders.clone(),
                options.confining,
            ),
            table,
            lock: Some(options.lock),
            outbox: GuardQueue::default(),
            configuration,
            is_leaving: false,
            fences: Vec::new(),
            left: false,
            killed_guard: false,
        };
        match handed_over {
            Some((saved, inherited)) => runs
                .resume(saved, inherited)
                .map_err(cannot("take over the children"))?,
            None => runs.introduce(lock).await?,
        }
        Ok(runs)
    }

    async fn introduce(&mut self, lock: OwnedFd) -> Result<(), ChildrenError> {
        let message = ToGuard::Configure(self.configuration.clone());
        let parcel = Parcel::with(&message, vec![lock]).map_err(|error| ChildrenError::Io {
            what: "write to the guard",
            source: io::Error::other(error),
        })?;
        let mut buffer = Buffer::default();
        let answer = timeout(GUARD_START_LIMIT, async {
            self.link.send(Some(&parcel)).await?;
            self.link.receive(&mut buffer).await
        });
        match answer.await {
            Ok(Ok(Some(FromGuard::Configured))) => Ok(()),
            _ => Err(ChildrenError::Silent(GUARD_START_LIMIT)),
        }
    }

    /// Runs until the node shuts down or the guard is lost. Returns whether all processes are known to be gone.
    pub async fn run(mut self) -> bool {
        match self.work().await {
            DriverEnd::Goes => {
                self.guard.ended().await;
                true
            }
            DriverEnd::Frozen(reply) => {
                self.freeze(reply);
                false
            }
            DriverEnd::GuardGone => self.lose_guard().await,
            // Dropping the driver closes the guard's socket. The guard then kills the children and reports the node as
            // dead.
            DriverEnd::NodeGone => false,
        }
    }

    async fn work(&mut self) -> DriverEnd {
        let mut buffer = Buffer::default();
        loop {
            let front = self.outbox.front();
            let waiting = !self.table.events.is_empty();
            let input = tokio::select! {
                biased;
                Some(renewal) = self.renewals.recv() => DriverInput::Order(Some(renewal)),
                message = self.link.receive(&mut buffer) => DriverInput::Guard(message),
                sent = self.link.send(front) => DriverInput::Sent(sent),
                // Publish events before taking new orders. Otherwise news from the guard, such as an exit, would wait
                // while hundreds of starts are prepared.
                permit = self.events.reserve(), if waiting => match (permit, self.table.events.pop_front()) {
                    (Ok(permit), Some(event)) => {
                        permit.send(event);
                        DriverInput::Published
                    }
                    _ => DriverInput::NobodyListens,
                },
                order = self.orders.recv() => DriverInput::Order(order),
                Some((incarnation, report)) = self.reports.recv() => DriverInput::Report(incarnation, report),
                Some(prepared) = self.preparing.next() => DriverInput::Prepared(prepared),
                Some((run, has_files)) = self.reloads.next() => DriverInput::Reloaded(run, has_files),
            };
            if let Some(ending) = self.take(input) {
                return ending;
            }
            while let Some(scope) = self.fences.pop() {
                self.fence(scope).await;
            }
        }
    }

    /// Kills processes in the place of a late guard. Nothing else is handled meanwhile, so that no run of a later
    /// session can be hit.
    async fn fence(&mut self, scope: FenceScope) {
        let Some(victims) = self.table.victims(scope) else {
            return;
        };
        if let Err(error) = self.guard.kill_below(victims).await {
            tracing::error!(%error, "the node cannot kill the children of its late guard, so it kills the guard");
            self.handle_order(ChildOrder::KillGuard);
        }
    }

    fn take(&mut self, input: DriverInput) -> Option<DriverEnd> {
        match input {
            DriverInput::Guard(Ok(Some(message))) => self.table.handle_guard_message(message, &mut self.outbox),
            DriverInput::Guard(Ok(None) | Err(_)) => {
                return Some(if self.left && !self.killed_guard {
                    DriverEnd::Goes
                } else {
                    DriverEnd::GuardGone
                });
            }
            DriverInput::Sent(Ok(())) => self.outbox.sent(),
            // The guard is gone. The next read from its socket reports that.
            DriverInput::Sent(Err(_)) => self.outbox.clear(),
            DriverInput::Order(Some(renewal @ ChildOrder::Renew(..))) => self.handle_order(renewal),
            DriverInput::Order(Some(ChildOrder::Freeze(reply))) if self.can_hand_over() => {
                return Some(DriverEnd::Frozen(reply));
            }
            DriverInput::Order(Some(order)) => {
                // Lease renewals have their own queue. Handle the waiting ones first, because this order may depend on
                // one: the guard refuses a start under a session that was not renewed yet.
                while let Ok(renewal) = self.renewals.try_recv() {
                    self.handle_order(renewal);
                }
                self.handle_order(order);
            }
            // The runner ends before the order to shut down arrives. The remaining runs must still get their grace period.
            DriverInput::NobodyListens => self.table.events.clear(),
            DriverInput::Order(None) => return Some(DriverEnd::NodeGone),
            DriverInput::Report(incarnation, report) => self.table.take_report(incarnation, report, &mut self.outbox),
            DriverInput::Prepared(Ok((start, prepared))) => self.table.start(start, prepared, &mut self.outbox),
            DriverInput::Prepared(Err(failure)) => self.table.events.push_back(*failure),
            DriverInput::Reloaded(run, has_files) => self.finish_reload(run, has_files),
            DriverInput::Published => {}
        }
        if self.is_leaving && !self.left && self.table.is_empty() {
            self.left = true;
            self.outbox.push_small(&ToGuard::Leave);
        }
        None
    }

    fn handle_order(&mut self, order: ChildOrder) {
        let is_new_here = matches!(&order, ChildOrder::Start(start) if !self.table.knows(&start.path));
        let Some(order) = self.preparing.filter(order, is_new_here, &mut self.table.events) else {
            return;
        };
        match order {
            ChildOrder::Start(start) => self.table.start(start, Preparations::default(), &mut self.outbox),
            ChildOrder::Adapt(incarnation, spec) => {
                if let Some((path, _)) = self
                    .table
                    .running(incarnation)
                    .filter(|(_, old)| old.files != spec.files)
                {
                    self.reloads.begin(path.clone(), incarnation, spec.clone());
                }
                self.table.adapt(incarnation, spec, &mut self.outbox);
            }
            ChildOrder::Stop(incarnation) => {
                self.reloads.cancel(incarnation);
                self.table.stop(incarnation, None, &mut self.outbox);
            }
            ChildOrder::Finish(incarnation, limit) => {
                self.reloads.cancel(incarnation);
                self.table.finish(incarnation, limit, &mut self.outbox);
            }
            ChildOrder::EndFinishing(incarnation) => {
                self.table
                    .take_report(incarnation, RunReport::Finished, &mut self.outbox);
            }
            ChildOrder::Withdraw(incarnation) => self.table.withdraw(incarnation, &mut self.outbox),
            ChildOrder::Fence(scope) => self.fences.push(scope),
            ChildOrder::Deliver(deliveries) => self.table.deliver(deliveries),
            ChildOrder::Cancel(session, deliveries) => self.table.cancel(session, deliveries),
            ChildOrder::HoldWorkers(holds) => self.table.hold_workers(holds),
            ChildOrder::Kill(incarnation) => self.table.kill(incarnation, &mut self.outbox),
            ChildOrder::Signal(incarnation, signal, reply) => {
                // The caller may have stopped waiting for the reply.
                let _ = reply.send(self.table.signal(incarnation, signal, &mut self.outbox));
            }
            ChildOrder::Renew(session, renewal) => {
                self.outbox.push_small(&ToGuard::Renew { session, renewal });
            }
            ChildOrder::EndSession(session) => self.outbox.push_small(&ToGuard::EndSession { session }),
            ChildOrder::SetVoters(voters) => {
                self.configuration.voters = voters;
                self.outbox.push_small(&ToGuard::Configure(self.configuration.clone()));
            }
            ChildOrder::SendToGuard(message) => self.outbox.push_small(&message),
            ChildOrder::PingGuard(number) => self.outbox.push_small(&ToGuard::Call { number }),
            ChildOrder::KillGuard => {
                // Remember the kill, so that the end of the guard does not count as a clean exit. The node must then
                // find and kill the processes that the guard leaves.
                self.killed_guard = true;
                self.guard.kill();
            }
            // The runs cannot be handed over at this moment. The dropped reply says so.
            ChildOrder::Freeze(_) => {}
            ChildOrder::Shutdown { grace } => {
                self.is_leaving = true;
                self.table.stop_all(grace, &mut self.outbox);
            }
        }
    }

    /// Handles the end of an attempt to update the files of a running child. If the new files were installed, this
    /// sends the spec's `reload_signal`, if any. Otherwise it tries the installation again.
    fn finish_reload(&mut self, run: Incarnation, has_files: bool) {
        let Some((path, spec)) = self.table.running(run) else {
            return;
        };
        let reload_signal = if has_files { spec.reload_signal } else { None };
        match reload_signal {
            Some(signal) => _ = self.table.signal(run, signal, &mut self.outbox),
            None if has_files => {}
            None => self.reloads.begin(path.clone(), run, spec.clone()),
        }
    }

    /// Returns whether all processes are known to be gone.
    async fn lose_guard(mut self) -> bool {
        tracing::error!("the guard is gone: its reapers end all children, and this node must exit");
        if let Some(lock) = self.lock.take() {
            self.lock = self.guard.clean_up(lock, self.table.reapers()).await;
        }
        self.table.abandon();
        let nothing_left = self.lock.is_some();
        // The send fails if the node is already shutting down.
        let _ = self.events.send(ChildEvent::GuardLost { nothing_left }).await;
        // Hold the lock until this process exits, so that no other node can use the data folder before that.
        std::mem::forget(self.lock);
        nothing_left
    }
}

/// Removes the per-run folders and the worker sockets that an earlier process of this node has left. Returns the folder
/// for new worker sockets.
#[expect(clippy::disallowed_methods, reason = "on the disk threads")]
async fn clear_folders(options: &ChildOptions) -> io::Result<SocketFolder> {
    let data = options.data.clone();
    let mark = options.mark.clone();
    let has_runs = options.handed_over.is_some();
    let clear = move || {
        if !has_runs {
            own_folder::discard_leftovers(&data.join("work"), &mark);
        }
        SocketFolder::open(&data, &mark)
    };
    DiskThreads::Bulk.run(clear).await
}

fn configuration(options: &ChildOptions) -> Configuration {
    use std::os::unix::ffi::OsStrExt;
    Configuration {
        node: options.node.clone(),
        identity: options.identity.as_os_str().as_bytes().to_vec(),
        voters: options.voters.clone(),
        obituary_limit: options.obituary_limit,
    }
}
