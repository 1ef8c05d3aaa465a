use std::future::pending;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::ReadSize::{Large, Small};
use super::*;

/// A line whose only lane is taken, with the passes that make it a crowd.
async fn crowded() -> (ReadPacer, Vec<Pass>) {
    let (pacer, began) = (ReadPacer::new(1), Instant::now());
    let passes = join_all((0..=CROWD).map(|_| pacer.enter(Large, began))).await;
    assert_eq!(began.elapsed(), Duration::ZERO);
    (pacer, passes.into_iter().map(Result::unwrap).collect())
}

#[tokio::test(start_paused = true)]
async fn without_a_crowd_a_slow_handshake_costs_a_read_nothing() {
    let (pacer, arrived) = (ReadPacer::new(1), Instant::now());
    sleep(LARGE_WAITS * 2).await;
    for _ in 0..CROWD * 2 {
        assert_eq!(pacer.enter(Large, arrived).await.unwrap().asked, Instant::now());
    }
}

#[tokio::test(start_paused = true)]
async fn in_a_crowd_a_small_read_goes_ahead_late_and_a_large_one_is_refused() {
    let ((pacer, _crowd), arrived) = (crowded().await, Instant::now());
    sleep(SMALL_WAITS / 2).await;
    assert_eq!(pacer.enter(Small, arrived).await.unwrap().asked, arrived);
    assert_eq!(arrived.elapsed(), SMALL_WAITS);
    assert!(pacer.enter(Large, arrived).await.is_err());
    assert_eq!(arrived.elapsed(), LARGE_WAITS);
}

#[tokio::test(start_paused = true)]
async fn a_crowd_of_small_reads_does_not_keep_a_large_one_out() {
    let (pacer, arrived) = (ReadPacer::new(1), Instant::now());
    let _crowd = join_all((0..50).map(|_| pacer.enter(Small, arrived))).await;
    assert!(pacer.enter(Large, arrived).await.is_ok());
    assert_eq!(arrived.elapsed(), SMALL_WAITS);
}

#[tokio::test(start_paused = true)]
async fn a_large_read_runs_only_if_its_turn_comes_in_time() {
    for (takes, runs) in [(LARGE_BEGINS_WITHIN / 2, true), (LARGE_WAITS * 9, false)] {
        let ((pacer, mut crowd), arrived) = (crowded().await, Instant::now());
        tokio::spawn(crowd.pop().unwrap().during(sleep(takes)));
        assert_eq!(pacer.enter(Large, arrived).await.is_ok(), runs);
        assert_eq!(arrived.elapsed(), takes.min(LONGEST_TURN));
    }
}

#[tokio::test(start_paused = true)]
async fn reads_that_never_end_stop_counting_as_a_crowd() {
    let (pacer, crowd) = crowded().await;
    crowd.into_iter().for_each(|pass| drop(tokio::spawn(pass.during(pending::<()>()))));
    sleep(LONGEST_TURN * 2).await;
    assert_eq!(Arc::strong_count(&pacer.large), 1);
}

#[tokio::test(start_paused = true)]
async fn a_late_answer_is_refused_only_among_many_large_reads() {
    let (quick, slow) = (LARGE_READY_WITHIN / 2, LARGE_READY_WITHIN * 9);
    for (size, others, takes, is_answered) in [
        (Large, FEW_LARGE + 1, quick, true),
        (Large, FEW_LARGE + 1, slow, false),
        (Large, FEW_LARGE, slow, true),
        (Small, CROWD, slow, true),
    ] {
        let (pacer, arrived) = (ReadPacer::new(1), Instant::now());
        let _others = join_all((0..others).map(|_| pacer.enter(size, arrived))).await;
        assert_eq!(pacer.unless_late(arrived, sleep(takes)).await.is_ok(), is_answered);
        assert_eq!(arrived.elapsed(), if is_answered { takes } else { LARGE_READY_WITHIN });
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_answer_is_refused_if_many_large_reads_have_come_while_it_was_made() {
    let (pacer, arrived) = (ReadPacer::new(1), Instant::now());
    let steps = async {
        sleep(LARGE_READY_WITHIN * 2).await;
        join_all((0..=FEW_LARGE).map(|_| pacer.enter(Large, Instant::now()))).await
    };
    assert!(pacer.unless_late(arrived, steps).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn the_first_reads_of_a_sudden_crowd_are_refused_only_if_further_ones_keep_coming() {
    for keep_coming in [true, false] {
        let pacer = ReadPacer::new(1);
        let read = async |after| {
            sleep(after).await;
            let arrived = Instant::now();
            let pass = pacer.enter(Large, arrived).await?;
            pacer.unless_late(arrived, pass.during(sleep(LARGE_WAITS))).await
        };
        let further = if keep_coming { CROWD } else { 0 };
        let first = join_all((0..CROWD).map(|_| read(Duration::ZERO)));
        let (first, _) = tokio::join!(first, join_all((0..further).map(|_| read(LARGE_BEGINS_WITHIN))));
        assert!(first.iter().all(|answer| answer.is_err() == keep_coming), "{first:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn on_a_slow_network_a_steady_stream_of_large_reads_is_answered() {
    // Ten reads come each second. All of them are late, because they also wait for a distant leader.
    for handshake in [100, 300, 600].map(Duration::from_millis) {
        let pacer = ReadPacer::new(1);
        let read = async |number: u32| {
            sleep(Duration::from_millis(100) * number).await;
            let arrived = Instant::now();
            sleep(handshake).await;
            let pass = pacer.enter(Large, arrived).await?;
            pacer.unless_late(arrived, pass.during(sleep(LARGE_READY_WITHIN))).await
        };
        assert!(join_all((0..50).map(read)).await.iter().all(Result::is_ok), "{handshake:?}");
    }
}
