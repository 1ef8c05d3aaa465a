//! Measures how long two workers need for 100 good messages that are queued among failing ones.
//! 300 failing messages come before the good ones, and 300 after them.

use std::time::Instant;

use super::load::{LIMIT, LOOK_EVERY, Load, message, publish};
use super::measured::Measured;
use super::rows::Row;

const BAD: u32 = 300;
const GOOD: u32 = 100;

/// Measures with the defaults, and compares that with workers that never become sick.
pub async fn run() -> Measured {
    let usual = seconds("{}").await;
    let unhindered = seconds("{ suspect_after = 1000 }").await;
    let mut measured = Measured::default();
    measured.put(Row::BehindFailures, usual * 1_000.0);
    measured.put(Row::BehindFailuresRatio, usual / unhindered);
    measured
}

async fn seconds(mailbox: &str) -> f64 {
    let own = std::env::current_exe().expect("the path of this program");
    let command = [own.to_str().expect("a path that is text")];
    let spec = format!(
        "name = \"bench\"\n[[children]]\nid = \"work\"\ncommand = {command:?}\n\
         count = 2\nmailbox = {mailbox}\n"
    );
    let load = Load::of_spec(super::cluster().await, &spec).await;
    load.pause().await;
    let word = |number| {
        if (BAD..BAD + GOOD).contains(&number) {
            "order"
        } else {
            "fail"
        }
    };
    let messages = (0..BAD + GOOD + BAD).map(|number| message(word(number), number));
    publish(&load.producer(), messages).await;
    let began = Instant::now();
    load.resume().await;
    while load.row().await.done < u64::from(GOOD) {
        assert!(began.elapsed() < LIMIT, "the good messages are not done");
        tokio::time::sleep(LOOK_EVERY).await;
    }
    began.elapsed().as_secs_f64()
}
