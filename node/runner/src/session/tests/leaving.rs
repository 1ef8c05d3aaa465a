//! Tests of the shutdown of a runner.

use super::*;

#[test]
fn a_leaving_node_starts_no_newly_assigned_run_and_then_reports_that_it_left() {
    simulate(Guard::Works, async |world| {
        world.runs(&[1]).await;
        world.request_shutdown().await;
        // The cluster assigns run 2 before it learns of the shutdown, and withdraws it afterwards.
        world.desire(FIRST, 6, vec![wanted(1), wanted(2)], vec![]).await;
        world.pass(BEAT / 2).await;
        assert_eq!(
            world.orders(),
            [],
            "nothing more is started, and nothing stopped unasked"
        );
        world.desire(FIRST, 7, vec![], vec![1, 2]).await;
        let promise = Observation::NeverStarted {
            path: path(),
            incarnation: Incarnation(2),
        };
        assert_eq!(world.observed().await, (FIRST, 2, promise));
        assert_eq!(world.orders(), [Order::Stop(1)]);
        world.happens(exited(1)).await;
        assert_eq!(world.observed().await.1, 3);
        world.applied(FIRST, 3).await;
        assert_eq!(world.observed().await, (FIRST, 4, Observation::Left));
        world.applied(FIRST, 4).await;
        world.ended().await.unwrap();
        assert_eq!(world.orders(), []);
    });
}

#[test]
fn a_leaving_node_stops_its_children_in_the_order_that_the_leader_gives() {
    simulate(Guard::Works, async |world| {
        world.runs(&[1, 2, 3]).await;
        world.request_shutdown().await;
        world.applied(FIRST, 1).await;
        for (count, last) in [3, 2, 1].into_iter().enumerate() {
            let run = (1..last).map(wanted).collect();
            world.desire(FIRST, 6 + count as u64, run, vec![last]).await;
            // This child takes longer than a lease to stop. The node must not stop the others meanwhile, because the
            // leader still answers and decides the order.
            assert_eq!(world.pass(LEASE * 2).await, []);
            assert_eq!(world.orders(), [Order::Stop(last)]);
            world.happens(exited(last)).await;
            let (_, through, _) = world.observed().await;
            world.applied(FIRST, through).await;
        }
        assert_eq!(world.observed().await.2, Observation::Left);
    });
}

#[test]
fn a_leaving_node_without_answers_stops_all_children_while_its_lease_lasts() {
    for is_answered in [true, false] {
        simulate(Guard::Works, async |world| {
            world.runs(&[1, 2]).await;
            world.request_shutdown().await;
            if !is_answered {
                // The leader confirms `Leaving`, and then the cluster loses its majority.
                world.applied(FIRST, 1).await;
                world.answers = false;
            }
            world.pass(LEASE / 2 - BEAT * 2).await;
            assert_eq!(world.orders(), []);
            world.pass(BEAT * 4).await;
            assert_eq!(world.orders(), [Order::Stop(2), Order::Stop(1)], "{is_answered}");
        });
    }
}

#[test]
fn a_leaving_node_stops_all_remaining_children_at_once_near_its_deadline() {
    simulate(Guard::Works, async |world| {
        world.runs(&[1, 2, 3]).await;
        world.request_shutdown().await;
        world.applied(FIRST, 1).await;
        world.desire(FIRST, 6, vec![wanted(1), wanted(2)], vec![3]).await;
        world.pass(LEAVE_LIMIT - STOP_TOGETHER - BEAT * 2).await;
        assert_eq!(world.orders(), [Order::Stop(3)]);
        world.pass(BEAT * 4).await;
        assert_eq!(world.orders(), [Order::Stop(2), Order::Stop(1)]);
    });
}

#[test]
fn a_leaving_node_does_not_ask_for_a_new_session_if_its_own_ends() {
    for over in [true, false] {
        simulate(Guard::Works, async |world| {
            world.runs(&[1]).await;
            world.request_shutdown().await;
            world.answers = false;
            if over {
                world.over(FIRST).await;
            }
            world.ended().await.unwrap();
            assert_eq!(world.orders().last(), Some(&Order::EndSession(FIRST)));
        });
    }
}

#[test]
fn a_leaving_node_kills_children_that_do_not_stop_in_time() {
    simulate(Guard::Works, async |world| {
        world.runs(&[1]).await;
        world.request_shutdown().await;
        world.applied(FIRST, 1).await;
        world.desire(FIRST, 6, vec![], vec![1]).await;
        world.pass(LEAVE_LIMIT - BEAT * 2).await;
        assert_eq!(world.orders(), [Order::Stop(1)]);
        world.pass(BEAT * 4).await;
        assert_eq!(world.orders(), [Order::Kill(1)]);
        world.happens(exited(1)).await;
        assert!(matches!(world.observed().await.2, Observation::Exited { .. }));
        world.applied(FIRST, 2).await;
        assert_eq!(world.observed().await.2, Observation::Left);
        world.applied(FIRST, 3).await;
        world.ended().await.unwrap();
    });
}
