//! A program that uses only what the manual of release 0.10 shows. Change it only for a break that the changelog names.
//! Its argument chooses its part: the worker `account`, the worker `echo`, or the `client` that checks both.

use std::time::Duration;

use pando_protocol::child::{ErrorKind, NodeClient, Response, json};
use pando_protocol::keyed::Effects;
use pando_protocol::worker::{Failure, Incoming, TestMessage, Worker, serve};
use serde::{Deserialize, Serialize};

const WAIT: Duration = Duration::from_secs(20);

#[derive(Serialize, Deserialize)]
struct Deposit {
    amount: i64,
}

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: i64,
}

async fn account(message: &mut Incoming<Deposit, Account>) -> Result<i64, Failure> {
    message.progress();
    if message.is_cancelled() || message.cancel_flag().is_cancelled() || message.last_attempt {
        return Err(Failure::retry_after(WAIT, "not now"));
    }
    match message.body.amount {
        ..0 => return Err(Failure::reject("no withdrawals")),
        0 => message.delete_state(),
        amount => message.state.balance += amount,
    }
    let mail = message.send("/bank/mail", &message.key)?;
    mail.key("mail").header("kind", "receipt").unique();
    message.send("/bank/mail", "later")?.delay(WAIT).expires(WAIT * 2);
    Ok(message.state.balance)
}

async fn echo() -> anyhow::Result<()> {
    let worker = Worker::connect().await?.cancels_hangs(true).prefetch(4);
    let progress = worker.progress();
    let handled = worker.run_deliveries(async |delivery| {
        progress.say(&delivery.message.id);
        let mut effects = Effects::default();
        effects.reply = Some(delivery.message.payload);
        Ok(effects)
    });
    Ok(handled.await?)
}

async fn client() -> anyhow::Result<()> {
    let node = NodeClient::connect().await?;
    let deposit = |amount| json(&Deposit { amount }).map(|message| message.with_key("alice"));
    let id = node.send("/bank/accounts", deposit(5)?).await?;
    let total: u64 = node.ask_json("/bank/accounts", deposit(2)?, WAIT).await?;
    assert_eq!(total, 7);
    let status = serde_json::to_value(node.status("/bank/accounts", &id).await?)?;
    assert_eq!(status["state"], "done");
    assert!(!node.cancel("/bank/accounts", &id).await?.cancelled);

    let rejected = node.ask("/bank/accounts", deposit(-1)?, WAIT).await;
    assert_eq!(rejected.map_err(|error| error.kind), Err(ErrorKind::Dead));
    let accepted = node
        .send_all("/bank/accounts", vec![deposit(0)?.unique()], None)
        .await?;
    assert_eq!((accepted.ids.len(), accepted.known_as.dead), (1, 0));
    let total: u64 = node.ask_json("/bank/accounts", deposit(1)?, WAIT).await?;
    assert_eq!(total, 1);
    let echoed: String = node.ask_json("/bank/mail", json("hello")?, WAIT).await?;
    assert_eq!(echoed, "hello");
    Ok(())
}

async fn without_a_cluster() -> anyhow::Result<()> {
    let message = TestMessage::new(Deposit { amount: 5 }).key("alice");
    let outcome = message.state(Account { balance: 1 }).run(account).await;
    let outcome = outcome.expect("the handler succeeds");
    assert_eq!((outcome.reply, outcome.follow_ups.len()), (6, 2));
    assert_eq!(outcome.state.map(|state| state.balance), Some(6));

    let node = NodeClient::answered_by(|_| Response::Error(ErrorKind::Full.because("no room")));
    let refused = node.send("/bank/accounts", json(&1)?).await;
    assert_eq!(refused.map_err(|error| error.kind), Err(ErrorKind::Full));
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    match std::env::args().nth(1).as_deref() {
        Some("account") => Ok(serve(16, account).await?),
        Some("echo") => echo().await,
        Some("client") => {
            without_a_cluster().await?;
            client().await?;
            println!("every check has passed");
            Ok(())
        }
        other => anyhow::bail!("expected account, echo or client, found {other:?}"),
    }
}
