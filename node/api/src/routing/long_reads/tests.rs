//! Tests of the limits on long reads and large answers.

use std::future::pending;

use pando_node_consensus::raft::types::{LeaderId, LogId};
use tokio::time::Instant;

use super::*;

#[tokio::test(start_paused = true)]
async fn slow_clients_lose_their_permits_for_large_answers_and_a_read_that_gets_no_permit_in_time_is_refused() {
    let reads = LongReads::default();
    let began = Instant::now();
    for _ in 0..TRANSFERS {
        tokio::spawn(reads.permit(began).await.during(pending::<()>()));
    }
    let mut permits = Vec::new();
    for _ in 0..TRANSFERS {
        permits.push(reads.permit_for_log().await.unwrap());
    }
    assert_eq!(began.elapsed(), PERMIT_LASTS);
    assert_eq!(
        reads.permit_for_log().await.err(),
        Some(Busy("it is sending too many large answers".into()))
    );
    assert_eq!(began.elapsed(), PERMIT_LASTS + QUEUE_LIMIT);
    assert_eq!(reads.permit(began).await.during(async { "sent" }).await, "sent");
}

#[test]
fn an_answer_is_sent_at_the_limit_and_refused_above_it() {
    let answer = |bytes| Answer::Err(Rejection::Internal("x".repeat(bytes)));
    let overhead = encoded(&answer(1 << 20)).len() - (1 << 20);
    assert_eq!(encoded(&answer(ANSWER_LIMIT - overhead)).len(), ANSWER_LIMIT);
    let refusal = encoded(&answer(ANSWER_LIMIT - overhead + 1));
    let refusal = codec::decode::<Answer, ANSWER_LIMIT>(&refusal).unwrap().unwrap_err();
    assert!(matches!(refusal, Rejection::TooMany { .. }) && refusal.to_string().contains("ask for a single tree"));
}

#[tokio::test(start_paused = true)]
async fn a_read_waits_briefly_on_a_lagging_voter_and_is_refused_at_once_if_the_voter_is_far_behind() {
    let state_at = |index| Published {
        cluster: Default::default(),
        applied: Some(LogId::new(LeaderId { term: 1, node_id: 1 }, index)),
        membership: Arc::default(),
        at: Instant::now(),
        panics: 0,
    };
    let (publish, published) = watch::channel(state_at(5));
    let began = Instant::now();
    let refusal = Err(Busy("it is catching up with the leader".into()));
    assert_eq!(until_applied(published.clone(), 5).await, Ok(()));
    assert_eq!(until_applied(published.clone(), 6 + FAR_BEHIND).await, refusal);
    assert_eq!(began.elapsed(), Duration::ZERO);
    assert_eq!(until_applied(published.clone(), 5 + FAR_BEHIND).await, refusal);
    assert_eq!(began.elapsed(), QUEUE_LIMIT);

    let applying = async {
        tokio::time::sleep(QUEUE_LIMIT / 2).await;
        publish.send_replace(state_at(6));
    };
    assert_eq!(tokio::join!(until_applied(published, 6), applying).0, Ok(()));
}
