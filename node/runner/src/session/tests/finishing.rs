//! Tests of the orders for workers that may finish their messages.

use super::*;

const LIMIT: Duration = Duration::from_secs(600);

async fn list(world: &World, index: u64, runs: &[u64]) {
    let runs = runs.iter().map(|run| (Incarnation(*run), LIMIT)).collect();
    let session = FIRST;
    world
        .leader_sends(LeaderMessage::Finishing { session, index, runs })
        .await;
}

/// Run 1 is finishing, and run 2 was stopped at once.
async fn finishing(world: &mut World) {
    world.runs(&[1, 2]).await;
    list(world, 7, &[1]).await;
    world.desire(FIRST, 7, vec![], vec![1, 2]).await;
    world.pass(BEAT).await;
    assert_eq!(world.orders(), [Order::Finish(1, LIMIT), Order::Stop(2)]);
}

#[test]
fn the_wait_ends_if_a_newer_list_lacks_the_run() {
    simulate(Guard::Works, async |world| {
        finishing(world).await;
        list(world, 6, &[]).await;
        world.pass(BEAT).await;
        assert_eq!(world.orders(), []);
        list(world, 8, &[]).await;
        world.pass(BEAT).await;
        assert_eq!(world.orders(), [Order::EndFinishing(1)]);
    });
}

#[test]
fn the_wait_ends_if_the_node_shuts_down() {
    simulate(Guard::Works, async |world| {
        finishing(world).await;
        world.request_shutdown().await;
        assert_eq!(world.orders(), [Order::EndFinishing(1)]);
    });
}
