//! Tests of a node whose cluster was started from an old copy of its state.

use super::*;

#[test]
fn a_node_exits_if_the_leader_has_lost_an_observation_that_was_confirmed_earlier() {
    simulate(Guard::Works, async |world| {
        world.runs(&[1, 2]).await;
        for number in [1, 2] {
            world.happens(started(number)).await;
            world.observed().await;
        }
        world.applied(FIRST, 1).await;
        // This answer may be older than the confirmation.
        world
            .leader_sends(LeaderMessage::Lacks {
                session: FIRST,
                refused: 2,
                expected: 1,
            })
            .await;
        world.pass(BEAT).await;
        assert!(!world.running.as_ref().unwrap().is_finished());
        world.happens(exited(1)).await;
        world
            .leader_sends(LeaderMessage::Lacks {
                session: FIRST,
                refused: 3,
                expected: 1,
            })
            .await;
        assert!(matches!(world.ended().await, Err(RunnerError::WentBack(_))));
    });
}

#[test]
fn a_node_ends_if_a_leader_with_an_older_log_keeps_renewing_its_lease() {
    simulate(Guard::Works, async |world| {
        world.runs(&[1]).await;
        world.desire(FIRST, 4, vec![], vec![]).await;
        let mut renewals = 0;
        while let Some(message) = world.messages.recv().await {
            if let RunnerMessage::Beat { session, number, .. } = message {
                world.leader_sends(LeaderMessage::Answer { session, number }).await;
                renewals += 1;
                assert!(renewals < 20, "the node goes on");
            }
        }
        assert!(renewals >= 10, "one old list may come from a former leader");
        assert!(matches!(world.ended().await, Err(RunnerError::WentBack(_))));
    });
}

#[test]
fn a_node_exits_if_it_is_granted_a_session_number_lower_than_an_earlier_one() {
    simulate(Guard::Works, async |world| {
        world.grant(SECOND).await;
        world.over(SECOND).await;
        world.pass(BEAT).await;
        world.happens(gone(SECOND)).await;
        world.grant(FIRST).await;
        assert!(matches!(world.ended().await, Err(RunnerError::WentBack(_))));
    });
}

#[test]
fn an_outdated_desired_state_from_a_former_leader_does_not_stop_the_node_if_that_voter_leads_again() {
    simulate(Guard::Works, async |world| {
        world.runs(&[1]).await;
        let former: NodeName = "n8".parse().unwrap();
        let old = LeaderMessage::Desired(Desired {
            session: FIRST,
            index: 4,
            run: vec![],
            end: vec![],
        });
        world
            .from_voters
            .send(VoterEvent::Message(former.clone(), old))
            .await
            .unwrap();
        world.pass(LEASE * 10).await;
        let (session, number) = world.next_beat().await;
        world
            .from_voters
            .send(VoterEvent::Message(former, LeaderMessage::Answer { session, number }))
            .await
            .unwrap();
        tokio::time::sleep(BEAT).await;
        assert!(!world.running.as_ref().unwrap().is_finished());
    });
}
