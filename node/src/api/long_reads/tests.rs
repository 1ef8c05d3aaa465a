//! The limits on large answers.

use std::future::pending;

use super::*;

#[tokio::test(start_paused = true)]
async fn a_large_answer_is_refused_as_busy_until_a_slow_client_has_lost_its_turn() {
    let (reads, began) = (LongReads::default(), Instant::now());
    for _ in 0..TRANSFERS {
        tokio::spawn(reads.turn(began).await.unwrap().during(pending::<()>()));
    }
    assert_eq!(reads.turn(began).await.err(), Some(Busy("it is sending too many large answers".into())));
    assert_eq!(began.elapsed(), PATIENCE);
    tokio::time::sleep_until(began + TRANSFER_TURN).await;
    assert!(reads.turn(Instant::now()).await.is_ok());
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
