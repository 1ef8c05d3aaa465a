//! A worker in Rust. It shows what becomes of a message that fails. The library writes each failure to the log.
//!
//! | Payload | Result |
//! | --- | --- |
//! | `abort …` | The process aborts. The message is charged, and the next run goes on. |
//! | `fail …` | The message is charged and retried. |
//! | `reject …` | The message becomes a dead letter at once. |
//! | anything else | The worker replies. |

use pando_protocol::worker::{Failure, Incoming, Worker, WorkerError};

async fn handle(message: &mut Incoming<String>) -> Result<String, Failure> {
    let order = &message.body;
    match order.split_whitespace().next() {
        Some("abort") => std::process::abort(),
        Some("fail") => Err(Failure::retry("it does not work out")),
        Some("reject") => Err(Failure::reject("nobody can do this")),
        _ => Ok(format!("handled {order}")),
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), WorkerError> {
    // Without `plain_text`, payloads and replies are JSON, and the body can be a struct of your own.
    Worker::connect().await?.plain_text().prefetch(100).serve(handle).await
}
