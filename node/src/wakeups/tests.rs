use futures_util::FutureExt;
use tokio::time::Instant;

use super::*;

const PAUSE: Duration = Duration::from_millis(20);

#[tokio::test]
async fn a_wait_that_was_given_up_does_not_shorten_the_next_one() {
    let mut timer = HeartbeatTimer::new().unwrap();
    assert!(timer.sleep(PAUSE).now_or_never().is_none());
    tokio::time::sleep(PAUSE * 2).await;
    let began = Instant::now();
    timer.sleep(PAUSE).await;
    assert!(began.elapsed() >= PAUSE);
}

#[tokio::test]
async fn a_chore_runs_with_the_first_heartbeat_after_its_time_or_without_one() {
    let mut timer = HeartbeatTimer::new().unwrap();
    let chore = |wait| {
        CHORES.with_borrow_mut(|chores| chores.last_heartbeat = Some(Instant::now()));
        let mut chore = Box::pin(chore_after(wait));
        assert!(chore.as_mut().now_or_never().is_none());
        chore
    };
    let (soon, mut later) = (chore(PAUSE), chore(Duration::from_secs(3_600)));
    timer.sleep(PAUSE).await;
    assert!(soon.now_or_never().is_some());
    assert!(later.as_mut().now_or_never().is_none());
    tokio::time::timeout(Duration::from_secs(60), chore(PAUSE)).await.expect("it needs no heartbeat");
}
