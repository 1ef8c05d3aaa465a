//! Defines scheduled messages and cron schedules.
//! Their times are wall-clock milliseconds since the Unix epoch, not cluster time.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use pando_protocol::added;
use pando_protocol::ids::Path;
use pando_protocol::spec::ScheduleSpec;
use serde::{Deserialize, Serialize};

use crate::state::mailbox::{Content, Mailbox};

/// The messages of one mailbox that are not due yet. They are kept apart, so ordinary messages need no due time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScheduledMail {
    /// The due time and the content of each message, by number.
    pub messages: OrdMap<u64, (u64, Content)>,
    /// The due time and the number of each message.
    pub by_time: OrdSet<(u64, u64)>,
    /// The due time under which [`Timetable::mailboxes`] currently lists this mailbox. It is stored here so that the
    /// old entry can be found and removed when that time changes.
    pub(crate) timer: Option<u64>,
}

impl ScheduledMail {
    /// The number of messages.
    pub fn count(&self) -> u64 {
        self.messages.len() as u64
    }

    pub(crate) fn insert(&mut self, number: u64, due: u64, content: Content) {
        self.by_time.insert((due, number));
        self.messages.insert(number, (due, content));
    }

    pub(crate) fn remove(&mut self, number: u64) -> Option<Content> {
        let (due, content) = self.messages.remove(&number)?;
        self.by_time.remove(&(due, number));
        Some(content)
    }
}

/// Identifies a cron schedule across changes of the spec. A schedule keeps its id if only its payload or its position
/// in the spec's list changes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ScheduleId {
    /// The path of the mailbox or job that the schedule belongs to.
    pub mailbox: Path,
    /// The cron expression.
    pub cron: Arc<str>,
    /// The time zone.
    pub zone: Arc<str>,
    /// Tells apart schedules with the same mailbox, cron expression and time zone. The first has 0, the second 1, and
    /// so on.
    pub twin: u32,
    /// Whether the schedule starts a job instead of sending messages. The path alone cannot tell, because the mailbox
    /// of a removed worker may remain at the path of a new job.
    #[serde(default, with = "added::JobSchedule")]
    pub is_of_job: bool,
}

/// A cron schedule and its progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The settings of the schedule.
    pub spec: ScheduleSpec,
    /// The times that have been handled, and the next one.
    pub position: SchedulePosition,
    /// The time and the number of the last message that the schedule sent.
    pub last: Option<(u64, u64)>,
    /// Whether the last scheduled time was skipped because the mailbox was full.
    pub lacks_room: bool,
    /// When a run that this schedule has asked for is missed, unless it has started by then.
    #[serde(default, with = "added::MissedAt")]
    pub missed_at: Option<u64>,
    /// Whether an operator has paused the job. A new member for it, as on a node that joins, then begins paused.
    #[serde(default, with = "added::PausedSchedule")]
    pub is_paused: bool,
}

impl Schedule {
    /// A schedule that has not fired yet.
    pub fn new(spec: ScheduleSpec, position: SchedulePosition) -> Self {
        Self {
            spec,
            position,
            last: None,
            lacks_room: false,
            missed_at: None,
            is_paused: false,
        }
    }
}

/// The progress of a schedule: the times that have been handled, and the next one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchedulePosition {
    /// The wall-clock time up to which all scheduled times have been fired or skipped.
    pub handled: u64,
    /// The first scheduled time after `handled`.
    pub next: NextTime,
    /// When the leader last failed to compute the schedule's next time, or 0 if it has not failed. A failure does not
    /// advance `handled`, so the scheduled times after `handled` are not forgotten.
    #[serde(default, with = "added::PlanFailedAt")]
    pub failed_at: u64,
}

/// The next time of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NextTime {
    /// The leader has yet to compute the time.
    Unplanned,
    /// The schedule is next due at this time.
    At(u64),
    /// The leader could not compute the time, for this reason. It tries again after [`RETRY_MILLIS`].
    Failed(String),
}

/// How long the leader waits after it has failed to compute the next time of a cron schedule. A retry can succeed,
/// because another node may be the leader by then, and may know a time zone that this one lacks.
pub const RETRY_MILLIS: u64 = 60_000;

impl SchedulePosition {
    /// The latest wall-clock time at which a leader has advanced this schedule or failed to compute its next time.
    pub fn latest(&self) -> u64 {
        self.handled.max(self.failed_at)
    }

    /// When the leader has to check the schedule next.
    fn due(&self) -> u64 {
        match self.next {
            NextTime::Unplanned => 0,
            NextTime::At(at) => at,
            NextTime::Failed(_) => self.latest().saturating_add(RETRY_MILLIS),
        }
    }
}

/// Everything in the cluster that waits for the wall clock. Only `schedules` is stored, and the rest is derived.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timetable {
    /// All cron schedules.
    pub schedules: OrdMap<ScheduleId, Arc<Schedule>>,
    /// The schedules, ordered by when the leader has to check them next.
    pub by_due: OrdSet<(u64, ScheduleId)>,
    /// The schedules, ordered by when a leader last worked on them ([`SchedulePosition::latest`]). If that time is far
    /// in the future, the leader's clock was wrong, and the schedule has to be set back.
    pub by_handled: OrdSet<(u64, ScheduleId)>,
    /// The mailboxes, ordered by the due time of their first scheduled message.
    pub mailboxes: OrdSet<(u64, Path)>,
    /// The schedules that have a [`Schedule::missed_at`], ordered by it.
    #[serde(skip)]
    pub by_missed: OrdSet<(u64, ScheduleId)>,
}

impl Timetable {
    /// When the first message or schedule is due.
    pub fn first_due(&self) -> Option<u64> {
        let message = self.mailboxes.get_min().map(|(due, _)| *due);
        self.by_due
            .get_min()
            .map(|(due, _)| *due)
            .into_iter()
            .chain(message)
            .min()
    }

    /// The schedules of one mailbox.
    pub fn of<'t>(&'t self, mailbox: &'t Path) -> impl Iterator<Item = (&'t ScheduleId, &'t Arc<Schedule>)> {
        self.from(mailbox)
            .take_while(move |(id, _)| id.mailbox == *mailbox)
            .filter(|(id, _)| !id.is_of_job)
    }

    /// The schedule of one job.
    pub fn of_job(&self, job: &Path) -> Option<&Schedule> {
        self.id_of_job(job).map(|id| self.schedules[id].as_ref())
    }

    pub(crate) fn id_of_job(&self, job: &Path) -> Option<&ScheduleId> {
        self.from(job)
            .map(|(id, _)| id)
            .take_while(|id| id.mailbox == *job)
            .find(|id| id.is_of_job)
    }

    /// The schedules of the jobs below a supervisor.
    pub(crate) fn of_jobs<'t>(&'t self, top: &'t Path) -> impl Iterator<Item = (&'t ScheduleId, &'t Arc<Schedule>)> {
        let near = self
            .from(top)
            .take_while(|(id, _)| id.mailbox.as_str().starts_with(top.as_str()));
        near.filter(|(id, _)| id.is_of_job && id.mailbox.is_within(top))
    }

    fn from<'t>(&'t self, path: &Path) -> impl Iterator<Item = (&'t ScheduleId, &'t Arc<Schedule>)> + use<'t> {
        let (cron, zone) = Default::default();
        self.schedules.range(
            ScheduleId {
                mailbox: path.clone(),
                cron,
                zone,
                twin: 0,
                is_of_job: false,
            }..,
        )
    }

    pub(crate) fn insert(&mut self, id: ScheduleId, schedule: Arc<Schedule>) {
        self.remove(&id);
        self.by_due.insert((schedule.position.due(), id.clone()));
        self.by_handled.insert((schedule.position.latest(), id.clone()));
        self.by_missed.extend(schedule.missed_at.map(|at| (at, id.clone())));
        self.schedules.insert(id, schedule);
    }

    pub(crate) fn remove(&mut self, id: &ScheduleId) {
        let Some(old) = self.schedules.remove(id) else { return };
        self.by_due.remove(&(old.position.due(), id.clone()));
        self.by_handled.remove(&(old.position.latest(), id.clone()));
        if let Some(at) = old.missed_at {
            self.by_missed.remove(&(at, id.clone()));
        }
    }

    pub(crate) fn edit(&mut self, id: &ScheduleId, edit: impl FnOnce(&mut Schedule)) {
        let mut schedule = self.schedules[id].clone();
        edit(Arc::make_mut(&mut schedule));
        self.insert(id.clone(), schedule);
    }

    /// Sets the timer of a mailbox to the due time of its first scheduled message.
    ///
    /// The mailbox gets no timer while a bulk operation runs, so that no scheduled message moves into its queue
    /// meanwhile. A cancellation of scheduled messages would miss such a message, and a purge of the queue could delete
    /// it by mistake.
    pub(crate) fn follow(&mut self, path: &Path, mailbox: &mut Mailbox) {
        let new = if mailbox.chores.is_empty() {
            mailbox.scheduled.by_time.get_min().map(|(due, _)| *due)
        } else {
            None
        };
        let old = std::mem::replace(&mut mailbox.scheduled.timer, new);
        if old == new {
            return;
        }
        if let Some(old) = old {
            self.mailboxes.remove(&(old, path.clone()));
        }
        self.mailboxes.extend(new.map(|due| (due, path.clone())));
    }
}

/// The leader's decision to advance a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleStep {
    /// The schedule to advance.
    pub id: ScheduleId,
    /// The schedule's progress as the leader saw it when it decided to advance the schedule. The decision is ignored if
    /// the progress has changed since, so applying it twice cannot fire the same scheduled time twice.
    pub from: SchedulePosition,
    /// The position after the step.
    pub to: SchedulePosition,
    /// Why the schedule advances.
    pub reason: StepReason,
    /// The times that a job skips after the one in [`StepReason::Missed`].
    #[serde(default, with = "added::LaterMissedTimes")]
    pub later: Option<LaterTimes>,
}

/// The times that a job has missed after the first one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaterTimes {
    /// The number of these times.
    pub count: u64,
    /// The last two missed times that the leader has computed, the older one first.
    pub last: [u64; 2],
}

/// Why a schedule advances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepReason {
    /// The schedule had no next time, so the leader has tried to compute one.
    Planned,
    /// This time has come.
    Due(u64),
    /// This time was missed, and perhaps later ones too.
    Missed(u64),
    /// The clock was set back by hours.
    ClockCorrected,
}
