//! Tests of a runner in a cluster whose lease grows and shrinks.

use super::*;

const GROWN: Duration = Duration::from_secs(10);

async fn advise(world: &World, index: u64, lease: Duration) {
    world.leader_sends(LeaderMessage::Rules(pando_supervision::RULES)).await;
    world.leader_sends(LeaderMessage::LeaseAdvice { index, lease }).await;
}

#[test]
fn a_longer_lease_that_the_leader_advises_applies_only_once_it_is_in_the_raft_log() {
    for (is_applied, lease) in [(false, LEASE), (true, GROWN)] {
        simulate(Guard::Works, async |world| {
            world.runs(&[1]).await;
            advise(world, 7, GROWN).await;
            assert_eq!(world.observed().await, (FIRST, 1, Observation::Lease(GROWN)));
            world.applied(FIRST, is_applied.into()).await;
            world.pass(GROWN).await;
            world.answers = false;
            world.pass(lease * 3 / 4).await;
            assert_eq!(world.orders(), []);
            world.pass(lease / 4).await;
            assert_eq!(world.orders(), [Order::EndSession(FIRST)]);
        });
    }
}

#[test]
fn a_lengthened_lease_has_fewer_beats_and_is_reported_as_shortened_only_once_it_has_nearly_expired() {
    simulate(Guard::Works, async |world| {
        advise(world, 7, GROWN).await;
        let nonce = world.asked().await.nonce;
        world
            .leader_sends(LeaderMessage::GrantedFor {
                nonce,
                session: FIRST,
                lease: GROWN,
            })
            .await;
        advise(world, 6, Duration::ZERO).await;
        assert_eq!(world.pass(GROWN * 2 + BEAT).await, [], "older advice does not count");
        assert_eq!(world.next_beat().await, (FIRST, 22));
        advise(world, 8, Duration::ZERO).await;
        assert_eq!(world.pass(GROWN - LEASE * 2).await, []);
        assert_eq!(world.observed().await, (FIRST, 1, Observation::Lease(Duration::ZERO)));
    });
}

#[test]
fn a_runner_asks_the_known_leader_first_and_then_all_voters_with_long_pauses() {
    simulate(Guard::Works, async |world| {
        world.asked().await;
        advise(world, 7, GROWN).await;
        world.asked().await;
        assert_eq!(world.at_follower.len(), 1);
        let asked = world.pass(GROWN * 6).await.len();
        assert!((23..=50).contains(&asked), "{asked}");
        assert_eq!(world.at_follower.len(), asked - 1);
    });
}
