//! What a mailbox stores: messages, attempts, workers and dead letters. The rules for them are in `mail/`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use pando_protocol::added;
use pando_protocol::cause::{CauseChain, CauseClass};
use pando_protocol::ids::{Incarnation, NodeName, Path, SessionId};
use pando_protocol::mail::{AttemptEnd, DeathKind, Leftover, Payload, Readiness};
use pando_protocol::spec::MailboxSpec;
use serde::{Deserialize, Serialize};

use crate::state::cluster::{Cluster, Supervisor};
use crate::state::intensity::Rate;
use crate::state::numbered::{NumberMap, NumberSet};
use crate::state::schedules::ScheduledMail;

mod content;
mod keys;
mod pace;
mod suspicion;
mod worker_index;

pub use content::{Content, MessageLabel};
pub use keys::{KeyLine, Keys};
pub use pace::{MOST_AHEAD, Pace};
pub use suspicion::{Quiet, Setbacks, Suspicion};
pub use worker_index::WorkerIndex;

/// The version of the rules that brought mailboxes and pools.
pub const MAIL_RULES: u32 = 2;
/// Attempts that are kept of each message, over all its lives.
pub const ATTEMPTS_KEPT: usize = 50;
/// Attempts that are kept of each of its lives.
pub const LIFE_KEPT: usize = 20;
/// Of those that are kept, the first that are never left out for newer ones: what began it tells most.
pub const FIRST_KEPT: usize = 3;
/// Most bytes that an attempt says why in a mailbox that is full: what it keeps cannot be refused, only be short.
pub const SHORT_WHY: usize = 128;
/// Most bytes of standard error that an attempt keeps.
pub const ATTEMPT_STDERR: usize = 1 << 10;
/// Cluster time for which the id of a message that is done is still known. See `docs/mailboxes.md`.
pub const IDS_KNOWN_FOR: Duration = Duration::from_secs(600);
/// Ids of messages that are done that a mailbox still knows in any case, the newest.
pub const IDS_KEPT: usize = 100_000;
/// Beyond them all mailboxes together know ids that weigh so much: some 700,000. Those of ten minutes at 60,000 a second would take
/// more than 6 GB.
pub const IDS_BYTES: u64 = 128 << 20;
/// What an id weighs beyond its text, in the two maps that have it: measured.
pub const ID_OVERHEAD: u64 = 160;
/// Cluster time for which the reply to a message is kept for whoever asks.
pub const REPLIES_KEPT_FOR: Duration = Duration::from_secs(60);
/// Replies that a mailbox keeps, the newest.
pub const MAIL_REPLIES_KEPT: usize = 1_000;

/// The mailbox of a worker or pool.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mailbox {
    /// What the spec says of it.
    pub spec: MailboxSpec,
    /// An operator paused it: nothing is delivered.
    pub paused: bool,
    /// Its worker is gone from the tree, and this becomes of what is in it.
    pub closed: Option<Leftover>,
    /// What is still to be done with all that is in it. Nothing is delivered before.
    pub sweeps: BTreeMap<Chore, Sweep>,
    /// No message of this mailbox has a higher number.
    pub named: u64,
    /// Accusations that were made so far.
    pub accused: u64,
    /// What became of messages.
    pub counters: MailboxCounters,
    /// What counts against its bound of bytes.
    pub bytes: u64,
    /// What of that is in the sum of the cluster; between two commands, all of it.
    pub summed: u64,
    /// Messages that wait or are held, by number.
    pub messages: NumberMap<Message>,
    /// Where those that wait stand.
    pub queues: Queues,
    /// Dead letters, by number.
    pub dead: OrdMap<u64, Arc<DeadLetter>>,
    /// Producers' ids that are known, with the number of each.
    pub ids: OrdMap<Arc<str>, u64>,
    /// Those of messages that are done, by when.
    pub ended_ids: OrdMap<(Duration, u64), Arc<str>>,
    /// What these weigh.
    pub id_bytes: u64,
    /// What of that is in the sum of the cluster; between two commands, all of it.
    pub ids_summed: u64,
    /// What became of messages whose senders wait for a reply, by when and number.
    pub replies: OrdMap<(Duration, u64), Arc<StoredReply>>,
    /// When the newest of these became so, by number.
    pub replied: OrdMap<u64, Duration>,
    /// Everyone who works on it or did, by path.
    pub workers: OrdMap<Path, Arc<Worker>>,
    /// Workers that can take a message more, by how many they hold.
    pub free: OrdSet<(u64, Path)>,
    /// Before version 7 of the rules: workers with a streak of crashes.
    pub streaks: OrdSet<Path>,
    /// How many workers are [well](Worker::is_well).
    pub well: u64,
    /// Before version 7 of the rules: crashes on several messages at once that are not explained yet.
    pub accusations: OrdMap<u64, Arc<Accusation>>,
    /// Held messages that are tried alone on a node, with that node: see [`Queues::risky`].
    pub risky: OrdMap<u64, NodeName>,
    /// When something of it is due, as it stands in the timers.
    pub wake: Option<Duration>,
    /// Messages taken in of late.
    pub enqueue_rate: Rate,
    /// Messages done of late.
    pub done_rate: Rate,
    /// Limits the number of its events.
    #[serde(default, with = "added::MailThrottle")]
    pub throttle: EventThrottle,
    /// The worker that searches for the culprit among the suspects.
    #[serde(default, with = "added::Searcher")]
    pub searcher: Option<Path>,
    /// Before this time, no sick worker gets a message for its last attempt.
    #[serde(default, with = "added::NextLastAttempt")]
    pub next_last_attempt: Duration,
    /// The mailboxes that its results have filled beyond twice a limit. It delivers nothing until they have room again.
    #[serde(default, with = "added::OverfullTargets")]
    pub overfull_targets: BTreeSet<Path>,
    /// The order and the state of its keys.
    #[serde(skip)]
    pub keys: Keys,
    /// Workers that are sick or get no messages for a second.
    #[serde(skip)]
    pub watched: OrdSet<Path>,
    /// Further lists of workers.
    #[serde(skip)]
    pub worker_index: WorkerIndex,
    /// Before version 7 of the rules: workers that are sick because of their failures.
    #[serde(skip)]
    pub failing: OrdSet<Path>,
    /// Messages that are not due yet. Snapshots store them in parts of their own.
    #[serde(skip)]
    pub scheduled: ScheduledMail,
}

/// What became of messages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MailboxCounters {
    /// Taken in.
    pub enqueued: u64,
    /// Handled.
    pub done: u64,
    /// Purged by operators.
    pub purged: u64,
    /// Charged attempts, of all messages there ever were.
    pub charged: u64,
    /// Deliveries.
    pub delivered: u64,
    /// Deliveries beyond the first of each life.
    pub redelivered: u64,
    /// Messages that became dead letters, by cause.
    pub died: BTreeMap<DeathKind, u64>,
    /// Attempts that only the restart budget of the worker paid for.
    pub worker_paid: u64,
    /// Attempts that the loss of a node ended.
    pub node_losses: u64,
    /// Attempts that nobody paid for: given back, rejected, crashed by a worker that was sick or was replaced, or of a message that was
    /// gone before there was a verdict on its worker.
    pub unpaid: u64,
    /// Over the first deliveries of all messages: the time that the message was in the mailbox before, in cluster time.
    pub waited: Duration,
    /// Over all messages done: the time that the worker held the message, in cluster time.
    pub worked: Duration,
    /// Attempts that ended in a crash on several messages at once: who did it shows by the attempts after it.
    pub several: u64,
    /// Ids of messages that were forgotten before their time, for want of room: a message that is sent again with one is a new one.
    pub ids_forgotten: u64,
}

/// Where messages that wait stand: each in one of these, as its [`State`] says.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queues {
    /// Never accused of anything.
    pub fresh: NumberSet,
    /// Accused before, or redriven.
    pub again: NumberSet,
    /// One more node loss would reach `max_node_losses`: each is tried alone on a node.
    pub risky: NumberSet,
    /// Suspected of a crash that may have come from another message.
    pub suspects: NumberSet,
    /// In a retry delay, or waiting for a redrive's turn.
    pub delayed: OrdSet<(Duration, u64)>,
    /// Waits until it is known whether the message or its worker caused a crash.
    pub undecided: NumberSet,
    /// Its last attempt crashed a worker, so it is retried alone. The first number is that of its charged attempts.
    #[serde(skip)]
    pub culprits: OrdSet<(u32, u64)>,
    /// The messages in `again`, each with the number of its charged attempts in front.
    #[serde(skip)]
    pub again_by_attempts: OrdSet<(u32, u64)>,
    /// The waiting messages that have an expiry, each with its time in front. They also wait in their usual place.
    #[serde(skip)]
    pub expiring: OrdSet<(Duration, u64)>,
}

/// A message that waits or is held.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// What was sent.
    pub content: Content,
    /// What it went through; `None` for one that nothing has happened to.
    pub failure_record: Option<Arc<FailureRecord>>,
    /// Where it is.
    pub state: State,
}

/// Where a message is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// In [`Queues::fresh`].
    Fresh,
    /// In [`Queues::again`].
    Again,
    /// In [`Queues::risky`].
    Risky,
    /// In [`Queues::suspects`].
    Suspect,
    /// In [`Queues::delayed`].
    Delayed(Duration),
    /// In [`Queues::undecided`].
    Undecided,
    /// A worker holds it, under this number of its session.
    Held(u64),
    /// In [`Queues::culprits`].
    Culprit,
    /// It waits for earlier messages of its key, at this place in [`KeyLine::behind`].
    Behind(u64),
}

/// What a message went through.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureRecord {
    /// From 1; one more with each redrive.
    pub life: u32,
    /// Attempts of this life that it was charged with.
    pub charged: u32,
    /// Attempts of this life that it is charged with unless their worker turns out to be what is wrong.
    pub undecided: u32,
    /// Losses of nodes of this life that it is accused of.
    pub node_losses: u32,
    /// Whether it has ever failed, or was accused of a crash or a loss.
    pub accused: bool,
    /// Whether it was delivered in this life.
    pub delivered: bool,
    /// Before version 7 of the rules: it crashed or failed at a worker that was well afterwards.
    pub guilty: bool,
    /// Before version 7 of the rules: the accusation that it is part of.
    pub accusation: Option<u64>,
    /// How often in a row workers gave it back though nobody asked them to.
    pub returns: u32,
    /// Who had it last.
    pub last_worker: Option<Path>,
    /// Its attempts that are kept, the oldest first.
    pub attempts: Vec<Arc<Attempt>>,
    /// Attempts that are not kept any more.
    pub left_out: u32,
    /// In which company it may run.
    #[serde(default, with = "added::MessageSuspicion")]
    pub suspicion: Suspicion,
}

impl Default for FailureRecord {
    fn default() -> Self {
        Self {
            life: 1,
            charged: 0,
            undecided: 0,
            node_losses: 0,
            accused: false,
            delivered: false,
            guilty: false,
            accusation: None,
            returns: 0,
            last_worker: None,
            attempts: Vec::new(),
            left_out: 0,
            suspicion: Suspicion::None,
        }
    }
}

/// One attempt at a message that ended in anything but success.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The life it belongs to.
    pub life: u32,
    /// The worker.
    pub worker: Path,
    /// Where it ran.
    pub node: NodeName,
    /// Its run.
    pub incarnation: Incarnation,
    /// When it was delivered, in milliseconds since the Unix epoch.
    pub began: u64,
    /// When it ended, in milliseconds since the Unix epoch.
    pub ended: u64,
    /// How.
    pub how: AttemptEnd,
    /// The class of the run's ending, where that ended it.
    pub class: Option<CauseClass>,
    /// One sentence.
    pub why: String,
    /// The run's last lines of standard error, where its ending ended the attempt.
    pub stderr: String,
    /// Who pays for it.
    pub payer: Payer,
}

/// Who pays for an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payer {
    /// The message: the attempt counts toward `max_attempts`.
    Message,
    /// The message, unless the fault turns out to lie with its worker.
    Undecided,
    /// Nobody: the crash may have come from another message.
    OneOfSeveral,
    /// Only the restart budget of the worker.
    Worker,
    /// Before version 7 of the rules: nobody, because its worker was sick or was replaced.
    Replaced,
    /// Nobody: the loss of a node is counted for itself.
    NodeLoss,
    /// Nobody: it was given back.
    Nobody,
}

/// A message that is set aside until an operator redrives or purges it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    /// What was sent.
    pub content: Content,
    /// What it went through.
    pub failure_record: Arc<FailureRecord>,
    /// Why it is dead.
    pub kind: DeathKind,
    /// The same in a sentence.
    pub why: String,
    /// Since when, in cluster time.
    pub at: Duration,
    /// Since when, in milliseconds since the Unix epoch.
    pub wall: u64,
    /// The state of its key when it died.
    #[serde(default, with = "added::LetterState")]
    pub state: Option<Payload>,
    /// Whether the other messages of its key wait until it is redriven or purged.
    #[serde(default, with = "added::LetterHoldsKey")]
    pub holds_key: bool,
}

/// What became of a message whose sender waits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredReply {
    /// Who gets it.
    pub to: NodeName,
    /// The worker's reply, or why there will be none.
    pub reply: Result<Option<Payload>, String>,
}

/// Who works on a mailbox.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Worker {
    /// Its run, from its *ready* to its end.
    pub run: Option<WorkerRun>,
    /// Messages that it has done, in all its runs.
    pub done: u64,
    /// Before version 7 of the rules: the messages that it crashed on since its last success.
    pub streak: Vec<Strike>,
    /// Before version 7 of the rules: whether these crashes made it sick.
    pub sick: bool,
    /// Before version 7 of the rules: the failures that it has reported since its last success.
    #[serde(default, with = "added::WorkerFailures")]
    pub failures: Option<Arc<Failures>>,
    /// Its failures and crashes since its last success.
    #[serde(default, with = "added::WorkerSetbacks")]
    pub setbacks: Option<Arc<Setbacks>>,
    /// It has died without starting a message, and gets none until a run has lasted a second.
    #[serde(default, with = "added::WorkerQuiet")]
    pub quiet: Option<Arc<Quiet>>,
}

/// A run that is ready for messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerRun {
    /// Its number.
    pub incarnation: Incarnation,
    /// Where it runs.
    pub node: NodeName,
    /// Under which session of that node.
    pub session: SessionId,
    /// What it said that it is ready for.
    pub readiness: Readiness,
    /// It is being stopped, or its node goes: it gets nothing more.
    pub stopping: bool,
    /// It holds suspects, and gets nothing beside them.
    pub alone: bool,
    /// Whether it has done a message.
    pub succeeded: bool,
    /// How quickly it settles.
    pub pace: Pace,
    /// The numbers of the messages that it holds, by the number of the delivery.
    pub held: OrdMap<u64, u64>,
    /// Whether it has reported a message as done or as failed.
    #[serde(default, with = "added::RunHasHandled")]
    pub has_handled: bool,
}

/// A message that a worker crashed on. It stays one where the message is done by another worker, or is dead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Strike {
    /// Its number.
    pub message: u64,
    /// Its life then: a later one owes nothing for it.
    pub life: u32,
    /// How often, less the crashes of which it is said who pays.
    pub crashes: u32,
}

/// A crash on several messages at once: each is delivered alone. Who dies alone did it; if none does, the worker did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accusation {
    /// The worker that crashed.
    pub worker: Path,
    /// Its crash.
    pub cause: Arc<CauseChain>,
    /// The messages that have not been alone with a worker since.
    pub open: BTreeSet<u64>,
    /// Whether one of them is known to have done it, or cannot be tried any more.
    pub explained: bool,
}

/// A message held by a runner, as its session has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// Its mailbox.
    pub mailbox: Path,
    /// Its number there.
    pub message: u64,
    /// The worker it is for.
    pub worker: Path,
    /// The run it is for.
    pub incarnation: Incarnation,
    /// When it was delivered, in milliseconds since the Unix epoch.
    pub began: u64,
    /// The same in cluster time.
    pub at: Duration,
    /// The node only has to return it, which shows that the node is alive. The real delivery follows.
    #[serde(default, with = "added::DeliveryIsProbe")]
    pub is_probe: bool,
}

impl FailureRecord {
    /// What its evidence counts against bounds of bytes.
    pub fn weight(&self) -> u64 {
        self.attempts.iter().map(|attempt| attempt.weight()).sum()
    }
}

impl Attempt {
    pub(crate) fn weight(&self) -> u64 {
        (self.why.len() + self.stderr.len() + self.worker.as_str().len() + self.node.as_str().len()) as u64
            + pando_protocol::mail::MESSAGE_OVERHEAD
    }
}

impl Message {
    /// What it counts against bounds of bytes.
    pub fn weight(&self) -> u64 {
        self.content.weight() + self.failure_record.as_ref().map_or(0, |failure_record| failure_record.weight())
    }

    /// Its life, from 1.
    pub fn life(&self) -> u32 {
        self.failure_record.as_ref().map_or(1, |failure_record| failure_record.life)
    }

    /// Attempts of this life that it was charged with.
    pub fn charged(&self) -> u32 {
        self.failure_record.as_ref().map_or(0, |failure_record| failure_record.charged)
    }

    /// Attempts of this life, those included that are charged once a worker turns out to be well.
    pub fn counted(&self) -> u32 {
        self.failure_record.as_ref().map_or(0, |failure_record| failure_record.charged + failure_record.undecided)
    }
}

impl DeadLetter {
    /// What it counts against bounds of bytes.
    pub fn weight(&self) -> u64 {
        let state = self.state.as_ref().map_or(0, Payload::len);
        self.content.weight() + self.failure_record.weight() + (self.why.len() + state) as u64
    }
}

impl Mailbox {
    /// Messages that workers hold.
    pub fn in_flight(&self) -> u64 {
        self.messages.len() as u64 - self.waiting()
    }

    /// Messages that wait, those in a delay or for a verdict included.
    pub fn waiting(&self) -> u64 {
        let Queues { fresh, again, risky, suspects, delayed, undecided, culprits, .. } = &self.queues;
        let at_once = fresh.len() + again.len() + risky.len() + suspects.len() + culprits.len();
        (at_once + delayed.len() + undecided.len()) as u64 + self.keys.behind
    }

    /// What counts against `max_messages`.
    pub fn count(&self) -> u64 {
        (self.messages.len() + self.dead.len()) as u64 + self.scheduled.count()
    }

    /// Whether it is closed, and everything in it is to be forgotten.
    pub fn is_being_purged(&self) -> bool {
        self.closed == Some(Leftover::Purge)
    }

    /// Whether nothing is left that anybody could ask for.
    pub fn is_empty(&self) -> bool {
        self.count() == 0 && self.keys.states.is_empty()
    }
}

impl Worker {
    /// The number of different messages on which it has failed or crashed in a row. The count stops once it is sick.
    pub fn different(&self) -> usize {
        let legacy = || self.streak.iter().map(|strike| strike.message).collect::<BTreeSet<_>>().len();
        self.setbacks.as_ref().map_or_else(legacy, |setbacks| setbacks.messages.len())
    }

    /// Whether it has failed or crashed on `suspect_after` different messages in a row.
    pub fn is_sick(&self) -> bool {
        self.setbacks.as_ref().is_some_and(|setbacks| setbacks.is_sick) || self.sick || self.failing().is_some()
    }

    /// Whether it belongs into [`Mailbox::watched`].
    pub fn is_watched(&self) -> bool {
        self.quiet.is_some() || self.setbacks.as_ref().is_some_and(|setbacks| setbacks.is_sick)
    }

    /// Whether it is ready and is not being stopped.
    pub fn is_ready(&self) -> bool {
        self.run.as_ref().is_some_and(|run| !run.stopping)
    }

    /// Whether it must get no message right now, because of its failures or crashes.
    pub fn is_paused(&self) -> bool {
        self.quiet.is_some()
            || self.setbacks.as_ref().is_some_and(|setbacks| setbacks.paused_until.is_some())
            || self.failing().is_some_and(|failures| failures.paused_until.is_some())
    }

    /// How often it crashed on a message without anybody who paid, since it last succeeded; `None` where it never did.
    pub fn crashes_on(&self, message: u64, life: u32) -> Option<u32> {
        let strike = self.streak.iter().find(|strike| (strike.message, strike.life) == (message, life));
        strike.map(|strike| strike.crashes)
    }

    /// Whether it is ready, not being stopped, and under no suspicion.
    pub fn is_well(&self) -> bool {
        let is_in_doubt = self.setbacks.is_some() || self.quiet.is_some();
        self.is_ready() && !is_in_doubt && self.streak.is_empty() && self.failing().is_none()
    }

    /// Messages that it holds.
    pub fn held(&self) -> u64 {
        self.run.as_ref().map_or(0, |run| run.held.len() as u64)
    }
}

impl Cluster {
    /// The mailbox at `path`.
    pub fn mailbox(&self, path: &Path) -> Option<&Mailbox> {
        self.mail.get(path).map(Arc::as_ref)
    }

    /// The mailbox that the worker at `path` is fed from: its pool's, or its own.
    pub fn mailbox_of(&self, worker: &Path) -> Option<Path> {
        self.process(worker)?.spec.mailbox.as_ref()?;
        match worker.parent() {
            Some(pool) if self.supervisor(&pool).is_some_and(|Supervisor { is_pool, .. }| *is_pool) => Some(pool),
            _ => Some(worker.clone()),
        }
    }
}

/// What a sweep does, in the order in which they are done where there are several.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Chore {
    /// Messages that wait are purged.
    PurgeWaiting,
    /// A limit of attempts or losses is another one: messages that wait are looked at again.
    Review,
    /// The mailbox is closed, and what waits is kept as dead letters.
    SetAside,
    /// Dead letters are purged, with their mailbox.
    PurgeDead,
    /// Scheduled messages are deleted.
    CancelScheduled,
    /// The mailbox is closed, and its scheduled messages are kept as dead letters.
    SetAsideScheduled,
    /// The states of all keys are deleted.
    DeleteStates,
}

/// How far a sweep is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sweep {
    /// Messages up to this number were looked at.
    pub after: u64,
    /// The last number that is looked at.
    pub upto: u64,
    /// Messages to which something was done.
    pub count: u64,
}

/// The failures of a worker since its last success.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failures {
    /// The messages that failed, except those that were already known to be bad.
    pub messages: BTreeSet<u64>,
    /// The message that failed last.
    pub last: u64,
    /// Whether they were so many that the worker is sick.
    pub sick: bool,
    /// Whether an event has said so.
    pub announced: bool,
    /// The number of pauses so far.
    pub pauses: u32,
    /// The end of the current pause.
    pub paused_until: Option<Duration>,
}

/// What a mailbox has reported lately.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventThrottle {
    /// The number of events about dead letters since the last reset.
    pub events: u32,
    /// The earliest time for the next one.
    pub next: Duration,
    /// Dead letters that no event has reported yet.
    pub unreported: u64,
    /// The description of the last of them.
    pub last: String,
    /// The earliest time for the next event about a worker that may be sick only for a moment.
    pub next_sick: Duration,
}
