//! Builds samples of scheduled messages and cron schedules.

use std::sync::Arc;
use std::time::Duration;

use pando_protocol::ids::Path;
use pando_protocol::mail::NewMessage;
use pando_protocol::message::Change;
use pando_protocol::schedule::{ScheduleRow, SendTime};
use pando_protocol::spec::{Missed, ScheduleSpec};
use pando_supervision::Command;
use pando_supervision::mail::{Chore, ChoreProgress, Content, Mailbox, MessageLabel};
use pando_supervision::parts::Part;
use pando_supervision::state::schedules::{NextTime, Schedule, ScheduleId, SchedulePosition, ScheduleStep, StepReason};

use super::path;

pub fn changes() -> [Change; 4] {
    let send = |when| Change::SendLater {
        to: path(),
        messages: vec![NewMessage::of("hello")],
        when,
    };
    let cancel = |ids| Change::CancelScheduled { from: path(), ids };
    [
        send(SendTime::After(Duration::from_secs(600))),
        send(SendTime::At(300)),
        cancel(None),
        cancel(Some(vec!["#7".into()])),
    ]
}

pub fn command() -> Command {
    let (from, to) = (position(NextTime::Unplanned), position(NextTime::Failed("why".into())));
    let reasons = [
        StepReason::Planned,
        StepReason::Due(1),
        StepReason::Missed(2),
        StepReason::ClockCorrected,
    ];
    let steps = reasons.map(|reason| ScheduleStep {
        id: id(1),
        from: from.clone(),
        to: to.clone(),
        reason,
        later: None,
    });
    Command::SendDue {
        steps: steps.into(),
        is_memory_short: true,
    }
}

pub fn parts(mailbox: Path) -> [Part; 4] {
    let chores = [Chore::CancelScheduled, Chore::SetAsideScheduled]
        .map(|chore| (chore, ChoreProgress::default()))
        .into();
    let schedule = |missed, last| {
        Arc::new(Schedule {
            last,
            lacks_room: true,
            ..Schedule::new(spec(missed), position(NextTime::At(301)))
        })
    };
    [
        Part::Mailbox(
            mailbox.clone(),
            Box::new(Mailbox {
                chores,
                ..Mailbox::default()
            }),
        ),
        Part::Scheduled(
            mailbox,
            7,
            300,
            Content::new("hello".into(), MessageLabel::default(), Duration::from_secs(1), 2),
        ),
        Part::Schedule(id(0), schedule(Missed::Once, None)),
        Part::Schedule(id(1), schedule(Missed::Skip, Some((300, 7)))),
    ]
}

pub fn spec(missed: Missed) -> ScheduleSpec {
    ScheduleSpec {
        cron: "0 3 * * *".into(),
        payload: "hello".into(),
        missed,
        ..ScheduleSpec::default()
    }
}

pub fn row() -> ScheduleRow {
    let [cron, zone, payload, problem] = ["0 3 * * *", "UTC", "hello", "why"].map(String::from);
    ScheduleRow {
        mailbox: path(),
        cron,
        zone,
        payload,
        missed: Missed::Skip,
        next: Some(2),
        last: Some(1),
        problem: Some(problem),
    }
}

fn id(twin: u32) -> ScheduleId {
    ScheduleId {
        mailbox: path(),
        cron: "0 3 * * *".into(),
        zone: "UTC".into(),
        twin,
        is_of_job: false,
    }
}

fn position(next: NextTime) -> SchedulePosition {
    SchedulePosition {
        handled: 300,
        next,
        failed_at: 0,
    }
}
