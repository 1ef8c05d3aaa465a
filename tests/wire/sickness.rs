//! Defines the golden bytes of the state with which the rules slow, restart and judge failing workers.

use std::time::Duration;

use pando_protocol::golden::Golden;
use pando_supervision::cluster::StopReason;
use pando_supervision::mail::{
    Chore, CrashRation, Doubts, FailureRecord, Faults, Mailbox, Series, Slowed, State, Worker, WorkerRun,
};

use super::added::line;

pub fn compare(golden: &mut Golden) {
    let series = Series {
        slowed: Slowed::Retries,
        crashed: [300_u64].into_iter().collect(),
        last_at: Duration::from_secs(400),
        retry: Some(7),
        sick_since: Some(Duration::from_secs(300)),
        restarts: 2,
        failing_since: None,
    };
    let doubts = Doubts {
        failed: 300,
        rejected: 2,
        has_crashed: true,
    };
    golden.bytes(
        "FieldsOfFailingWorkers",
        &[
            line(1010, |of: Faults| of.series, Some(series)),
            line(1011, |of: Mailbox| of.failed_in_a_row, [300_u64].into_iter().collect()),
            line(1012, |of: FailureRecord| of.has_requested_delay, true),
            line(1013, |of: Worker| of.doubts, doubts),
            line(1014, |of: Mailbox| of.awaits_new_version, true),
        ],
    );
    golden.values("Slowed", &[Slowed::Nothing, Slowed::Retries, Slowed::Everything]);
    golden.values("VariantsOfFailingWorkers", &[(StopReason::Sick, Chore::EndDelays)]);
    let time = Duration::from_secs(300);
    golden.bytes(
        "FieldsOfLastAttempts",
        &[
            line(1060, |of: FailureRecord| of.crashed_at, Some(time)),
            line(1061, |of: WorkerRun| of.worked_at, time),
            line(
                1062,
                |of: Mailbox| of.crash_ration,
                CrashRation { given: 2, next: time },
            ),
            line(1063, |of: Series| of.failing_since, Some(time)),
        ],
    );
    golden.values("VariantsOfLastAttempts", &[State::LastAttempt]);
}
