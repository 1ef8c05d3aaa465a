//! Simulates the programs of children. The first word of a command says what the program does.

use std::collections::VecDeque;
use std::ffi::OsStr;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use pando_node_guard::messages::{EndedHow, RunEnding, StartOrder};
use pando_protocol::ids::{Incarnation, SessionId};
use pando_protocol::spec::Signal;
use pando_supervision::Cluster;
use serde_json::{Value, json};

use crate::clients::{CRASHER, MAILBOX};
use crate::ground_truth::{Crash, GroundTruth};
use crate::keys::ECHO;
use crate::parts::{
    BORROWER, BROKEN_WORKER, BYSTANDER, FRAGILE, JOB, KEPT, MEMBER, NEEDY, NEEDY_JOB, PATIENT, PINNED, SIBLING,
    STAGE_WORKER, STAYING, TASK_WORKER, WEB,
};
use crate::surroundings::trace;
use crate::triggers::{self, Trigger};
use crate::worker_socket::WorkerSocket;
use crate::workload::pipeline::worker::StageWorker;
use crate::workload::task_worker::{TaskEvent, TaskWorker};
use crate::workload::unique::{EDIT, EDIT_MS};
use crate::workload::{ProgramEvent, Report};

/// How long a program takes to obey its stop signal.
const STOP_MS: u64 = 30;
/// How long a message takes whose name begins with `slow`.
pub const SLOW_MS: u64 = 1_200;

/// A running program.
pub struct Child {
    pub path: String,
    pub incarnation: Incarnation,
    pub program: String,
    session: SessionId,
    began: u64,
    ready_at: u64,
    /// When and how it will end, and whether that is by our SIGKILL.
    end: Option<(u64, EndedHow, bool)>,
    worker: Option<Worker>,
    tasks: Option<TaskWorker>,
    stage: Option<StageWorker>,
    /// How the program `fragile` ends without its database.
    failure: Option<EndedHow>,
    _output: Vec<OwnedFd>,
}

/// A worker that handles one message at a time.
struct Worker {
    socket: WorkerSocket,
    /// The line and the name of each message that it holds.
    waiting: VecDeque<(Value, String)>,
    /// When it will be done with the first of them.
    busy_until: Option<u64>,
    /// Whether it has read the line `stop`.
    is_stopping: bool,
    /// The name of the edit that it has just begun.
    new_edit: Option<String>,
}

impl Child {
    pub fn start(
        order: &StartOrder,
        output: Vec<OwnedFd>,
        now: u64,
        backoff_left: u64,
        truth: &mut GroundTruth,
    ) -> Self {
        let path = order
            .environment
            .iter()
            .find_map(|variable| variable.strip_prefix(b"PANDO_PATH="));
        let path = String::from_utf8_lossy(path.expect("every child gets its path")).into_owned();
        let program = order.command[0].clone();
        // The argument is in milliseconds. After that time, `crasher` crashes, `job` succeeds and `web` becomes ready.
        // For `fragile`, it chooses the ending instead.
        let after = order
            .command
            .get(1)
            .map_or(0, |word| word.parse::<u64>().expect("a number"));
        let mut child = Self {
            path,
            incarnation: order.run.incarnation,
            session: order.session,
            began: now,
            ready_at: if program == WEB { now + after } else { now },
            end: match program.as_str() {
                CRASHER | BROKEN_WORKER => Some((now + after, EndedHow::Code(1), false)),
                JOB | NEEDY_JOB => Some((now + after, EndedHow::Code(0), false)),
                _ => None,
            },
            failure: (program == FRAGILE).then_some(match after {
                0 => EndedHow::Code(0),
                1 => EndedHow::Code(1),
                _ => EndedHow::Signal(Signal::KILL),
            }),
            program,
            worker: None,
            tasks: None,
            stage: None,
            _output: output,
        };
        let socket = order
            .confinement
            .worker_socket
            .as_deref()
            .filter(|_| child.program != BROKEN_WORKER)
            .and_then(WorkerSocket::connect);
        match child.program.as_str() {
            TASK_WORKER => child.tasks = socket.map(|socket| TaskWorker::start(socket, &order.command)),
            STAGE_WORKER => child.stage = socket.map(|socket| StageWorker::start(socket, &child.path)),
            FRAGILE => child.report(ProgramEvent::Started(now + backoff_left), truth),
            _ => child.worker = socket.map(Worker::start),
        }
        if child.path == STAYING {
            truth
                .stored
                .open(Path::new(OsStr::from_bytes(&order.folder)), child.incarnation);
        }
        child
    }

    /// Whether its policy is drawn, so that `workload` decides whether it must run.
    pub fn has_drawn_policy(&self) -> bool {
        [
            TASK_WORKER,
            FRAGILE,
            BYSTANDER,
            SIBLING,
            PINNED,
            BROKEN_WORKER,
            BORROWER,
        ]
        .contains(&self.program.as_str())
    }

    /// Whether it is ready, even if it will end.
    pub fn is_ready(&self, now: u64) -> bool {
        now >= self.ready_at
    }

    /// Whether it has `on_disconnect = "continue"`, and so may run twice.
    pub fn continues(&self) -> bool {
        self.program == WEB
    }

    /// Whether its `on_disconnect` lets it outlive the lease.
    pub fn outlives_lease(&self) -> bool {
        self.continues() || self.program == PATIENT || self.path == KEPT
    }

    /// Whether the cluster knows it as the run of its child.
    pub fn is_current_in(&self, cluster: &Cluster) -> bool {
        cluster
            .run(&self.path.parse().expect("a path"))
            .is_some_and(|run| run.incarnation == self.incarnation)
    }

    /// Whether it is ready, and goes on.
    pub fn serves(&self, now: u64) -> bool {
        self.is_steady() && now >= self.ready_at
    }

    /// Whether nobody has told it to end, and it does not plan to.
    pub fn is_steady(&self) -> bool {
        self.end.is_none()
    }

    /// The key of the message that it is handling.
    pub fn running_key(&self) -> Option<&str> {
        self.worker
            .as_ref()
            .filter(|worker| worker.busy_until.is_some())?
            .waiting
            .front()?
            .0["key"]
            .as_str()
    }

    /// Whether it may be ended on a healthy node, because it restarts with its group or its tree, gets a new version,
    /// or hangs.
    pub fn may_be_interrupted(&self) -> bool {
        [MEMBER, NEEDY, NEEDY_JOB, SIBLING].contains(&self.program.as_str())
            || self.tasks.as_ref().is_some_and(TaskWorker::deserves_kill)
    }

    pub fn stop(&mut self, signal: Signal, grace: Option<Duration>, now: u64) {
        if let Some(tasks) = &mut self.tasks {
            tasks.get_signal(now);
        }
        match grace.filter(|_| self.program == PATIENT) {
            Some(grace) => self.kill(now + grace.as_millis() as u64),
            None => self.end_at(now + STOP_MS, EndedHow::Signal(signal), false),
        }
    }

    pub fn kill(&mut self, at: u64) {
        self.end_at(at, EndedHow::Signal(Signal::KILL), true);
    }

    fn end_at(&mut self, at: u64, how: EndedHow, is_killed: bool) {
        if self.end.as_ref().is_none_or(|(planned, ..)| at < *planned) {
            self.end = Some((at, how, is_killed));
        }
    }

    fn report(&self, event: ProgramEvent, truth: &mut GroundTruth) {
        truth.reports.push(Report {
            path: self.path.clone(),
            session: self.session,
            is_ending: !self.is_steady() || self.tasks.as_ref().is_some_and(TaskWorker::is_stopping),
            event,
        });
    }

    fn play_drawn_work(&mut self, now: u64, truth: &mut GroundTruth) {
        if truth.is_database_away
            && now >= self.began + STOP_MS
            && let Some(how) = self.failure.take()
        {
            self.report(ProgramEvent::Crashed, truth);
            self.end_at(now, how, false);
        }
        let Some(tasks) = &mut self.tasks else { return };
        tasks.work(now, truth.is_database_away);
        let has_crashed = tasks.has_crashed;
        for (id, event) in std::mem::take(&mut tasks.events) {
            self.report(ProgramEvent::Task(id, event), truth);
        }
        if has_crashed {
            self.end_at(now, EndedHow::Code(1), false);
        }
    }

    fn play_stage(&mut self, now: u64, truth: &mut GroundTruth) {
        let Some(stage) = &mut self.stage else { return };
        stage.work(now);
        let has_crashed = stage.has_crashed;
        for event in std::mem::take(&mut stage.events) {
            self.report(ProgramEvent::Stage(event), truth);
        }
        if has_crashed {
            self.end_at(now, EndedHow::Code(1), false);
        }
    }

    /// Lets it run for a millisecond. Returns its ending if it is over.
    pub fn step(&mut self, now: u64, truth: &mut GroundTruth) -> Option<RunEnding> {
        if let Some(poison) = self.worker.as_mut().and_then(|worker| worker.work(now, truth)) {
            let is_during_stop = !self.is_steady() || self.worker.as_ref().is_some_and(|worker| worker.is_stopping);
            truth.new_crashes.push(Crash {
                message: Some(poison),
                session: self.session,
                is_during_stop,
            });
            self.end_at(now, EndedHow::Code(1), false);
        }
        if let Some(name) = self.worker.as_mut().and_then(|worker| worker.new_edit.take()) {
            self.report(ProgramEvent::BeganEdit(name), truth);
        }
        self.play_drawn_work(now, truth);
        self.play_stage(now, truth);
        if [NEEDY, NEEDY_JOB].contains(&self.program.as_str()) && truth.is_dependency_away {
            self.end_at(now + STOP_MS, EndedHow::Code(1), false);
        }
        let (_, how, is_killed) = self.end.take_if(|(at, ..)| *at <= now)?;
        for id in self.tasks.iter().flat_map(|tasks| &tasks.leaked) {
            self.report(ProgramEvent::Task(id.clone(), TaskEvent::LeakEnded), truth);
        }
        if self.program == BORROWER && !is_killed && self.worker.as_ref().is_some_and(|one| one.busy_until.is_some()) {
            self.report(ProgramEvent::LeftMessage, truth);
        }
        if self.program == CRASHER && how == EndedHow::Code(1) {
            truth.crashes += 1;
            truth.new_crashes.push(Crash {
                message: None,
                session: self.session,
                is_during_stop: false,
            });
        }
        if how == EndedHow::Code(0) {
            truth.succeeded.insert(self.path.clone());
        }
        Some(RunEnding {
            ran: Duration::from_millis(now - self.began),
            ..RunEnding::without_details(how, is_killed)
        })
    }
}

impl Worker {
    fn start(mut socket: WorkerSocket) -> Self {
        socket.send(&json!({"type": "ready", "starts": true, "prefetch": 3}));
        Self {
            socket,
            waiting: VecDeque::new(),
            busy_until: None,
            is_stopping: false,
            new_edit: None,
        }
    }

    /// Works for a millisecond. If a poison message ends the process, this returns its name.
    fn work(&mut self, now: u64, truth: &mut GroundTruth) -> Option<String> {
        self.read();
        if self.busy_until.is_some_and(|until| now < until) {
            return None;
        }
        let (line, name) = self.waiting.front().cloned()?;
        let id = &line["id"];
        match self.busy_until {
            None => {
                self.socket.send(&json!({"type": "started", "id": id}));
                let takes = match name.split('-').next() {
                    Some("slow") => SLOW_MS,
                    Some(EDIT) => EDIT_MS,
                    _ => 15,
                };
                self.busy_until = Some(now + takes);
                self.new_edit = name.starts_with(EDIT).then_some(name);
            }
            Some(_) if name.starts_with("poison") => {
                trace(format!("{name} crashes its worker"));
                *truth.poisonings.entry(name.clone()).or_default() += 1;
                return Some(name);
            }
            Some(_) => {
                triggers::note(Trigger::Result);
                self.socket.send(&done(&line, &name));
                if name.starts_with("large") {
                    trace("a large message is handled");
                }
                truth.handled.insert(name);
                (self.busy_until, _) = (None, self.waiting.pop_front());
            }
        }
        None
    }

    fn read(&mut self) {
        for mut line in self.socket.receive() {
            self.is_stopping |= line["type"] == "stop";
            if let Some(name) = line["payload"].as_str().and_then(|payload| payload.split(' ').next()) {
                let name = name.to_owned();
                line["payload"].take();
                triggers::note(Trigger::Delivery);
                self.waiting.push_back((line, name));
            }
        }
    }
}

/// The result of a message. `keys` explains its state and its follow-up.
fn done(message: &Value, name: &str) -> Value {
    let mut done = json!({"type": "done", "id": message["id"]});
    if let Some(key) = message["key"].as_str().filter(|_| !name.starts_with(EDIT)) {
        done["state"] = format!("{} {name}", message["state"].as_str().unwrap_or_default()).into();
        if key != ECHO {
            done["send"] = json!([{"to": MAILBOX, "key": ECHO, "payload": format!("{ECHO}-{name}")}]);
        }
    }
    done
}
