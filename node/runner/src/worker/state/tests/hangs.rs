//! Tests of the end of a worker that reports its hangs.

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// The worker hangs on delivery 1. It has started delivery 2 a second ago, and holds delivery 3.
fn hanging() -> Scene {
    let mut scene = ready(r#"{"type":"ready","starts":true,"reports_hangs":true}"#, &[1, 2, 3]);
    scene.lines();
    scene.of("started", 1);
    assert_eq!(scene.after(LIMIT - SECOND), None);
    scene.of("started", 2);
    scene.now += SECOND;
    let outputs = check(&mut scene);
    assert_eq!((outputs.verdict, outputs.ready.unwrap().prefetch), (None, 1));
    assert_eq!(scene.lines(), ["cancel m1", "stop"]);
    scene
}

fn check(scene: &mut Scene) -> Outputs {
    let mut outputs = Outputs::default();
    scene.state.check_timeouts(scene.now, &mut outputs);
    outputs
}

fn report_hang(scene: &mut Scene) {
    let outputs = scene.send(r#"{"type":"failed","id":"m1","error":"line 7"}"#);
    assert_eq!(outputs, Outputs::default());
}

/// The blamed deliveries, and the errors for the report of the exit.
fn blame(scene: &Scene) -> (Vec<u64>, Vec<(u64, String)>) {
    let remains = scene.state.remains();
    (remains.blamed, remains.hang.unwrap().errors)
}

#[test]
fn a_worker_that_reports_a_hang_is_killed_once_its_other_messages_are_settled() {
    let mut scene = hanging();
    report_hang(&mut scene);
    assert_eq!(scene.of("returned", 3).verdict, None);
    let outputs = scene.of("done", 2);
    assert_eq!(outputs.settlements, [done(2)]);
    assert!(matches!(outputs.verdict, Some(KillReason::Hung { .. })));
    assert_eq!(blame(&scene), (vec![1], vec![(1, "line 7".into())]));
}

#[test]
fn after_a_reported_hang_the_other_messages_get_one_more_timeout_and_are_not_blamed() {
    for reports_progress in [false, true] {
        let mut scene = hanging();
        report_hang(&mut scene);
        assert_eq!(scene.after(LIMIT - SECOND / 2), None);
        if reports_progress {
            scene.of("progress", 2);
        }
        assert!(matches!(scene.after(SECOND / 2), Some(KillReason::Hung { .. })));
        assert_eq!(blame(&scene), (vec![1], vec![(1, "line 7".into())]));
        assert_eq!(scene.state.remains().unstarted, [0; 0]);
    }
}

#[test]
fn messages_that_arrive_after_the_hang_return_to_the_mailbox() {
    let mut scene = hanging();
    scene.hand(&[4]);
    assert!(scene.lines().is_empty());
    let untouched = Settlement {
        hand: 4,
        word: WorkerResult::Untouched,
    };
    assert_eq!(check(&mut scene).settlements, [untouched]);
    assert_eq!(scene.state.deadline(), Some(scene.now + LIMIT));
}

#[test]
fn if_the_worker_does_not_answer_all_its_started_messages_are_suspected() {
    let mut scene = hanging();
    assert!(matches!(scene.after(LIMIT), Some(KillReason::Hung { .. })));
    assert_eq!(blame(&scene), (vec![1, 2], vec![]));
}

#[test]
fn a_done_result_that_arrives_after_the_handling_timeout_is_accepted_and_no_message_is_blamed() {
    let mut scene = hanging();
    assert_eq!(scene.of("done", 1).settlements, [done(1)]);
    assert_eq!(blame(&scene), (vec![], vec![]));
}

#[test]
fn cancelling_a_message_by_id_kills_no_worker_and_does_not_clear_an_earlier_hang() {
    let mut scene = ready(r#"{"type":"ready","starts":true,"reports_hangs":true}"#, &[1]);
    scene.lines();
    scene.of("started", 1);
    scene.state.withdraw(1, scene.now, &mut Outputs::default());
    assert_eq!(scene.lines(), ["cancel m1"]);
    let outputs = scene.of("failed", 1);
    assert_eq!((outputs.settlements.len(), outputs.verdict), (1, None));

    let mut scene = hanging();
    scene.state.withdraw(1, scene.now, &mut Outputs::default());
    report_hang(&mut scene);
}

#[test]
fn the_error_texts_of_many_hung_messages_are_limited_in_total_size() {
    let numbers = Vec::from_iter(1..=100);
    let mut scene = ready(r#"{"type":"ready","starts":true,"reports_hangs":true}"#, &numbers);
    scene.state.change(WorkerLimits {
        prefetch: 100,
        ..LIMITS
    });
    scene.lines();
    numbers.iter().for_each(|number| _ = scene.of("started", *number));
    scene.after(LIMIT);
    let error = "x".repeat(MAX_FAILURE);
    for number in &numbers {
        scene.send(&format!(r#"{{"type":"failed","id":"m{number}","error":"{error}"}}"#));
    }
    let (blamed, errors) = blame(&scene);
    assert_eq!((blamed, errors.len()), (numbers, 100));
    assert_eq!(errors.iter().map(|(_, error)| error.len()).sum::<usize>(), 256 << 10);
}
