//! Tests of a node whose guard is late, hangs or dies.

use pando_node_guard::FENCE_MARGIN;

use super::*;

const FENCE: [Order; 2] = [Order::Fence(FenceScope::Session), Order::EndSession(FIRST)];
const HANGS_AFTER: Duration = Duration::from_secs(32);

#[test]
fn a_guard_that_is_late_for_less_than_the_lease_ends_no_child() {
    simulate(Guard::Works, async |world| {
        world.runs(&[1]).await;
        world.guard_does(Guard::Hangs);
        world.pass(LEASE - BEAT * 3).await;
        world.guard_does(Guard::Works);
        assert_eq!((world.pass(LEASE * 2).await, world.orders()), (vec![], vec![]));
    });
}

#[test]
fn if_its_guard_hangs_a_node_fences_at_the_last_confirmed_kill_time_and_again_at_the_last_requested_one() {
    simulate(Guard::Works, async |world| {
        world.runs(&[1]).await;
        world.guard_does(Guard::Hangs);
        assert_eq!(world.pass(LEASE).await, []);
        assert_eq!(world.orders(), FENCE);
        world.pass(LEASE).await;
        assert_eq!(world.orders(), [Order::Fence(FenceScope::Session)]);
        world.guard_does(Guard::Works);
        world.happens(gone(FIRST)).await;
        assert_eq!(world.asked().await.proven_over, [FIRST]);
    });
}

#[test]
fn a_disconnected_node_with_a_hung_guard_fences_before_its_lease_ends_at_every_allowed_beat_interval() {
    for beat in [BEAT, LEASE / 8, LEASE / 5, LEASE / 4] {
        simulate_with_beat(beat, Guard::Works, async |world| {
            world.grant(FIRST).await;
            world.pass(beat * 2).await;
            let (session, number) = world.next_beat().await;
            world.leader_sends(LeaderMessage::Answer { session, number }).await;
            world.answers = false;
            world.pass(Duration::from_millis(1)).await;
            world.guard_does(Guard::Hangs);
            world.pass(LEASE - FENCE_MARGIN + Duration::from_millis(1)).await;
            assert_eq!(world.orders(), FENCE, "a beat of {beat:?}");
        });
    }
}

#[test]
fn a_node_fences_if_a_guard_that_answers_reports_no_fence() {
    simulate(Guard::Forgets, async |world| {
        world.grant(FIRST).await;
        world.answers = false;
        world.pass(LEASE + BEAT).await;
        assert_eq!(world.orders(), FENCE);
    });
}

#[test]
fn a_guard_that_hangs_for_good_is_killed_and_the_node_ends_once_all_is_gone() {
    simulate(Guard::Ignores, async |world| {
        world.grant(FIRST).await;
        world.guard_does(Guard::Hangs);
        world.pass(HANGS_AFTER - BEAT).await;
        assert!(!world.orders().contains(&Order::KillGuard));
        world.pass(LEASE + BEAT * 2).await;
        assert_eq!(world.orders(), [Order::KillGuard]);
        assert!(matches!(world.ends_without_guard().await, Silence::Unanswered(_)));
    });
}

#[test]
fn a_start_that_waits_for_a_late_guard_is_returned_to_the_leader() {
    simulate(Guard::Works, async |world| {
        world.runs(&[1]).await;
        world.pass(LEASE).await;
        world.guard_does(Guard::Hangs);
        world.pass(LEASE - BEAT * 3).await;
        assert_eq!(world.orders(), [Order::Withdraw(1)]);
        let incarnation = Incarnation(1);
        world
            .happens(ChildEvent::Observed(Observation::NeverStarted {
                path: path(),
                incarnation,
            }))
            .await;
        assert!(matches!(world.observed().await.2, Observation::GivenBack { .. }));
    });
}

#[test]
fn a_start_whose_reaper_is_too_late_is_returned_to_the_leader() {
    simulate(Guard::Works, async |world| {
        world.runs(&[1]).await;
        let incarnation = Incarnation(1);
        let run = pando_node_guard::messages::RunId { incarnation, probe: 0 };
        world.happens(ChildEvent::Guard(FromGuard::TooLate { run })).await;
        world
            .happens(ChildEvent::Observed(Observation::NeverStarted {
                path: path(),
                incarnation,
            }))
            .await;
        assert!(matches!(world.observed().await.2, Observation::GivenBack { .. }));
    });
}

#[test]
fn a_node_whose_guard_is_lost_reports_its_sessions_as_over_only_if_no_process_is_left() {
    for nothing_left in [true, false] {
        simulate(Guard::Works, async |world| {
            world.grant(FIRST).await;
            world.over(FIRST).await;
            world.pass(LINGER_LIMIT - BEAT).await;
            world.grant(SECOND).await;
            world.pass(BEAT).await;
            world.happens(ChildEvent::GuardLost { nothing_left }).await;
            let error = world.ended().await.unwrap_err();
            let expected: &[SessionId] = if nothing_left { &[FIRST, SECOND] } else { &[] };
            assert_eq!(error.known_over(), expected, "{error}");
        });
    }
}

#[test]
fn no_session_is_asked_for_while_the_guard_may_not_have_ended_the_last_one() {
    simulate(Guard::Works, async |world| {
        world.grant(FIRST).await;
        world.pass(BEAT).await;
        world.guard_does(Guard::Hangs);
        world.over(FIRST).await;
        assert_eq!(world.pass(LINGER_LIMIT * 2).await, []);
        assert_eq!(
            world.orders(),
            [Order::EndSession(FIRST), Order::Fence(FenceScope::Session)]
        );
        world.happens(ChildEvent::GuardLost { nothing_left: false }).await;
        assert!(matches!(world.ended().await, Err(RunnerError::NotCleanedUp(_))));
    });
}

#[test]
fn the_runner_ends_with_an_error_if_the_cleanup_after_a_hung_guard_fails() {
    simulate(Guard::Hangs, async |world| {
        world.grant(FIRST).await;
        assert!(matches!(world.ended().await, Err(RunnerError::NotCleanedUp(_))));
    });
}
