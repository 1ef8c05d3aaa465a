//! Tests of how a runner gets, holds and loses a session.

use super::*;

#[test]
fn a_fenced_session_ends_at_once_and_the_next_session_request_reports_its_processes_as_gone() {
    simulate(Guard::Works, async |world| {
        world.grant(FIRST).await;
        world.pass(BEAT * 3).await;
        world
            .happens(ChildEvent::Guard(FromGuard::Fenced { session: FIRST }))
            .await;
        world.happens(gone(FIRST)).await;
        let request = world.grant(SECOND).await;
        assert_eq!(request.proven_over, [FIRST]);
        assert_eq!(world.orders(), [Order::EndSession(FIRST)]);
        // The guard confirms the renewals of the second session, so the runner keeps running.
        world.pass(LEASE * 3).await;
        world.desire(SECOND, 9, vec![wanted(5)], vec![]).await;
        world.pass(BEAT).await;
        assert_eq!(world.orders(), [Order::Start(5)]);
    });
}

#[test]
fn no_run_is_started_or_reported_under_an_expired_session() {
    simulate(Guard::Works, async |world| {
        world.grant(FIRST).await;
        world.desire(FIRST, 5, vec![wanted(1)], vec![]).await;
        world.answers = false;
        let messages = world.pass(LEASE + BEAT).await;
        assert!(only_asks(&messages), "{messages:?}");
        assert_eq!(world.orders(), [Order::Start(1), Order::EndSession(FIRST)]);
        world.desire(FIRST, 6, vec![wanted(2)], vec![]).await;
        world.happens(exited(1)).await;
        let messages = world.pass(LEASE * 2).await;
        assert!(only_asks(&messages), "{messages:?}");
        assert_eq!(world.orders(), []);
    });
}

#[test]
fn if_old_processes_linger_a_node_requests_a_new_session_without_reporting_them_as_gone() {
    simulate(Guard::Works, async |world| {
        world.grant(FIRST).await;
        world.over(FIRST).await;
        assert_eq!(world.pass(LINGER_LIMIT - BEAT).await, []);
        assert_eq!(world.grant(SECOND).await.proven_over, []);
    });
}

#[test]
fn a_session_granted_after_a_long_wait_starts_no_run_until_a_beat_is_answered() {
    simulate(Guard::Works, async |world| {
        let request = world.asked().await;
        world.pass(LEASE * 3).await;
        world.answers = false;
        world.granted(&request, FIRST).await;
        world.desire(FIRST, 5, vec![wanted(1)], vec![]).await;
        world.pass(LEASE / 2).await;
        assert_eq!(world.orders(), []);
        world.answers = true;
        world.pass(LEASE * 2).await;
        assert_eq!(world.orders(), [Order::Start(1)]);
    });
}

#[test]
fn a_session_granted_after_a_long_wait_is_declined_if_no_beat_is_answered_and_it_has_not_begun() {
    simulate(Guard::Works, async |world| {
        let first = world.asked().await;
        let asked = world.pass(LEASE * 3).await;
        let is_newer =
            |message: &RunnerMessage| matches!(message, RunnerMessage::Ask(later) if later.nonce != first.nonce);
        assert!(asked.iter().any(is_newer), "{asked:?}");
        world.answers = false;
        world.granted(&first, FIRST).await;
        let messages = world.pass(LEASE + BEAT * 2).await;
        world.answers = true;
        let left = RunnerMessage::Observe {
            session: FIRST,
            number: 1,
            observation: Observation::Left,
        };
        assert_eq!(
            messages.iter().filter(|message| **message == left).count(),
            1,
            "{messages:?}"
        );
        // The declined session never begins, even if a desired state arrives for it.
        world.desire(FIRST, 5, vec![wanted(1)], vec![]).await;
        let request = world.grant(SECOND).await;
        assert_eq!(request.proven_over, []);
        world.granted(&request, SECOND).await;
        assert_eq!(world.pass(BEAT).await, []);
        world.over(SECOND).await;
        world.granted(&request, SECOND).await;
        let messages = world.pass(LINGER_LIMIT + BEAT * 2).await;
        assert!(only_asks(&messages), "its processes may be there: {messages:?}");
        assert_eq!(world.orders(), [Order::EndSession(SECOND)]);
    });
}

#[test]
fn a_late_session_that_was_declined_gets_no_beat_if_it_is_granted_again() {
    simulate(Guard::Works, async |world| {
        let first = world.asked().await;
        let newer = |message| {
            if let RunnerMessage::Ask(later) = message {
                (later.nonce != first.nonce).then_some(later)
            } else {
                None
            }
        };
        let second = world
            .pass(LEASE * 2)
            .await
            .into_iter()
            .find_map(newer)
            .expect("a second request");
        world.answers = false;
        world.granted(&first, FIRST).await;
        world.granted(&second, SECOND).await;
        world.over(FIRST).await;
        world.granted(&second, SECOND).await;
        let messages = world.pass(LEASE).await;
        assert!(messages.contains(&RunnerMessage::Observe {
            session: SECOND,
            number: 1,
            observation: Observation::Left
        }));
        assert!(
            !messages
                .iter()
                .any(|message| matches!(message, RunnerMessage::Beat { session: SECOND, .. })),
            "{messages:?}"
        );
    });
}

#[test]
fn an_observation_is_repeated_until_it_is_applied() {
    simulate(Guard::Works, async |world| {
        world.runs(&[1]).await;
        world.happens(exited(1)).await;
        for _ in 0..3 {
            let (session, number, observation) = world.observed().await;
            assert!(session == FIRST && number == 1 && matches!(observation, Observation::Exited { .. }));
        }
        world.applied(FIRST, 1).await;
        assert_eq!(world.pass(LEASE).await, []);
    });
}

#[test]
fn the_other_voters_get_few_beats_until_the_leader_falls_silent() {
    simulate(Guard::Works, async |world| {
        world.runs(&[1]).await;
        let mut pass = async |beats: u32| {
            while world.at_follower.try_recv().is_ok() {}
            world.pass(BEAT * beats).await;
            let mut received = 0;
            while let Ok(message) = world.at_follower.try_recv() {
                received += u32::from(matches!(message, RunnerMessage::Beat { .. }));
            }
            world.answers = false;
            received
        };
        assert_eq!(pass(50).await, 2);
        assert!(pass(8).await >= 5, "another one may lead");
    });
}

#[test]
fn a_restart_is_reported_with_the_next_observation_or_after_a_quarter_of_its_delay() {
    simulate(Guard::Works, async |world| {
        const DELAY: Duration = BEAT;
        world.grant(FIRST).await;
        for (number, index) in [(1, 5), (2, 6)] {
            world
                .desire(
                    FIRST,
                    index,
                    vec![Wanted {
                        delay: DELAY,
                        ..wanted(number)
                    }],
                    vec![],
                )
                .await;
            world.pass(DELAY).await;
            world.happens(started(number)).await;
            assert_eq!(world.pass(DELAY / 8).await, [], "it may fail again");
            if number == 1 {
                world.happens(exited(number)).await;
                let messages = world.pass(DELAY / 16).await;
                let is_first = |message: &RunnerMessage| {
                    matches!(
                        message,
                        RunnerMessage::Observe {
                            number: 1,
                            observation: Observation::Started { .. },
                            ..
                        }
                    )
                };
                assert!(messages.len() == 2 && is_first(&messages[0]), "{messages:?}");
                world.applied(FIRST, 2).await;
            }
        }
        let messages = world.pass(DELAY / 4).await;
        assert!(
            matches!(messages[..], [RunnerMessage::Observe { number: 3, .. }]),
            "{messages:?}"
        );
    });
}
