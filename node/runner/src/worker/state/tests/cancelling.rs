//! Tests of messages that hang, or that are cancelled by their ids.

use super::*;

const CANCELS: &str = r#"{"type":"ready","starts":true,"cancels":true}"#;

impl Scene {
    /// Cancels a message by its id.
    fn withdraw(&mut self, number: u64) -> Vec<Settlement> {
        let mut outputs = Outputs::default();
        self.state.withdraw(number, self.now, &mut outputs);
        outputs.settlements
    }
}

#[test]
fn a_cancelled_message_that_waits_on_the_node_never_reaches_the_worker() {
    let mut scene = starting(&[1]);
    assert_eq!(
        scene.withdraw(1),
        [Settlement {
            hand: 1,
            word: WorkerResult::Untouched
        }]
    );
    assert!(scene.lines().is_empty());
    assert_eq!(scene.after(LIMIT), None);
}

#[test]
fn a_worker_gets_cancel_and_withdraw_lines_only_if_its_ready_line_asks_for_them_and_each_only_once() {
    for (fields, at_once, after_start) in [
        ("", "", ""),
        (r#","cancels":true"#, "cancel m1", "cancel m2"),
        (r#","withdraws":true"#, "withdraw m1, withdraw m2", ""),
        (
            r#","cancels":true,"withdraws":true"#,
            "withdraw m1, cancel m1, withdraw m2",
            "cancel m2",
        ),
    ] {
        let mut scene = ready(&format!(r#"{{"type":"ready","starts":true{fields}}}"#), &[1, 2]);
        scene.lines();
        scene.of("started", 1);
        for number in [1, 2, 1, 2, 3] {
            assert_eq!(scene.withdraw(number), []);
        }
        assert_eq!(scene.lines().join(", "), at_once);
        scene.of("started", 2);
        assert_eq!(scene.lines().join(", "), after_start);
    }
}

#[test]
fn cancelled_messages_are_no_hangs_and_do_not_slow_their_worker() {
    let mut scene = ready(CANCELS, &[1, 2, 3, 4, 5]);
    scene.lines();
    for number in 1..=5 {
        scene.of("started", number);
        scene.withdraw(number);
        scene.lines();
        let results = scene.of("failed", number).settlements;
        assert!(matches!(results[0].word, WorkerResult::Failed { .. }), "{results:?}");
    }
    scene.hand(&[11, 12]);
    assert_eq!(scene.lines(), ["m11", "m12"]);
}

#[test]
fn progress_does_not_save_a_handler_that_ignores_its_cancellation() {
    for kind in ["progress", "started"] {
        let mut scene = ready(CANCELS, &[1]);
        scene.lines();
        scene.of("started", 1);
        scene.withdraw(1);
        assert_eq!(scene.after(LIMIT / 2), None);
        scene.of(kind, 1);
        assert!(matches!(scene.after(LIMIT / 2), Some(KillReason::Hung { .. })));
    }
}

#[test]
fn a_hang_counts_even_if_the_worker_asks_for_a_delay_or_returns_the_message() {
    let mut scene = ready(CANCELS, &[1, 2]);
    scene.lines();
    scene.of("started", 1);
    scene.of("started", 2);
    scene.after(LIMIT);
    assert!(matches!(
        scene.of("returned", 2).settlements[0].word,
        WorkerResult::Hung { .. }
    ));
    let failed = scene.send(r#"{"type":"failed","id":"m1","error":"late","retry_after_ms":50}"#);
    assert_eq!(failed.settlements[0].word, WorkerResult::Hung { error: "late".into() });
}

#[test]
fn a_message_that_reuses_the_id_of_a_cancelled_one_waits_for_its_result_without_blocking_others() {
    let mut scene = starting(&[1]);
    scene.lines();
    scene.of("started", 1);
    scene.withdraw(1);
    scene
        .state
        .deliver(vec![DeliveredMessage { number: 2, ..hand(1) }, hand(3)], scene.now);
    assert_eq!(scene.lines(), ["m3"]);
    assert_eq!(scene.of("done", 1).settlements, [done(1)]);
    assert_eq!(scene.lines(), ["m1"]);
    assert_eq!(scene.of("done", 1).settlements, [done(2)]);
}
