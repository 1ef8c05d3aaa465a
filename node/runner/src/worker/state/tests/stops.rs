//! Tests of a worker that finishes its messages, and of the timeouts in its grace period.

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const WITHIN: Duration = Duration::from_secs(600);

/// The worker has started delivery 1 and holds delivery 2. Delivery 3 was in the node's buffer.
fn finishing(ready_line: &str) -> Scene {
    let mut scene = ready(ready_line, &[1, 2, 3]);
    assert_eq!(scene.lines(), ["m1", "m2"]);
    scene.of("started", 1);
    let mut outputs = Outputs::default();
    scene.state.finish(scene.now + WITHIN, scene.now, &mut outputs);
    assert_eq!(outputs.settlements, [untouched(3)]);
    assert_eq!(scene.lines(), ["stop"]);
    scene
}

fn plain() -> Scene {
    finishing(r#"{"type":"ready","starts":true,"prefetch":2}"#)
}

fn untouched(hand: u64) -> Settlement {
    Settlement {
        hand,
        word: WorkerResult::Untouched,
    }
}

fn gets_signal(scene: &mut Scene) -> bool {
    scene.state.end_finishing(scene.now)
}

#[test]
fn the_signal_is_due_when_a_finishing_worker_holds_nothing() {
    let mut scene = plain();
    scene.of("returned", 2);
    assert!(!gets_signal(&mut scene));
    assert_eq!(scene.of("done", 1).settlements, [done(1)]);
    assert!(gets_signal(&mut scene) && !gets_signal(&mut scene));
    scene.state.stop();
    assert!(scene.lines().is_empty(), "it gets one stop line");
}

#[test]
fn the_signal_is_due_when_the_time_is_over_however_the_handler_progresses() {
    let mut scene = plain();
    for _ in 0..59 {
        assert_eq!(scene.after(SECOND * 10), None);
        scene.of("progress", 1);
        assert!(!gets_signal(&mut scene));
    }
    assert_eq!(scene.state.deadline(), Some(scene.now + SECOND * 10));
    assert_eq!(scene.after(SECOND * 10), None);
    assert!(gets_signal(&mut scene));
}

#[test]
fn a_finishing_worker_that_starts_nothing_or_closes_its_socket_gets_the_signal() {
    let mut scene = plain();
    scene.of("done", 1);
    assert_eq!(scene.after(LIMIT), None);
    assert!(gets_signal(&mut scene));
    let mut scene = plain();
    scene.state.closed(scene.now);
    assert!(gets_signal(&mut scene));
}

#[test]
fn a_message_that_reaches_a_finishing_worker_late_returns_to_the_mailbox() {
    let mut scene = plain();
    scene.of("returned", 2);
    scene.hand(&[4]);
    assert!(scene.lines().is_empty());
    let mut outputs = Outputs::default();
    scene.state.check_timeouts(scene.now, &mut outputs);
    assert_eq!(outputs.settlements, [untouched(4)]);
}

#[test]
fn the_handling_timeout_applies_while_a_worker_finishes() {
    let mut scene = plain();
    assert!(matches!(scene.after(LIMIT), Some(KillReason::Hung { .. })));

    let mut scene = finishing(r#"{"type":"ready","starts":true,"prefetch":2,"reports_hangs":true}"#);
    scene.of("returned", 2);
    assert_eq!(scene.after(LIMIT), None);
    assert_eq!(scene.lines(), ["cancel m1"]);
    let outputs = scene.send(r#"{"type":"failed","id":"m1","error":"line 7"}"#);
    assert!(matches!(outputs.verdict, Some(KillReason::Hung { .. })));
}

#[test]
fn in_the_grace_period_only_a_started_message_times_out_and_only_with_an_endless_shutdown() {
    for (has_endless_grace, is_started) in [(true, true), (true, false), (false, true)] {
        let mut scene = starting(&[1]);
        scene.state.change(WorkerLimits {
            has_endless_grace,
            ..LIMITS
        });
        scene.lines();
        if is_started {
            scene.of("started", 1);
        }
        scene.state.stop();
        let is_killed = matches!(scene.after(LIMIT), Some(KillReason::Hung { .. }));
        assert_eq!(is_killed, has_endless_grace && is_started);
        assert_eq!(scene.state.deadline(), None);
    }
}
