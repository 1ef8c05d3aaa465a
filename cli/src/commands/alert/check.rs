//! Tells the readiness check of this child whether its calls arrive. A child that fails that check is a problem in
//! `pando status`, but keeps running, so no notice is lost.
//!
//! The check is a second process, `pando alert --check`. It reads one line from an abstract Unix socket, which needs
//! no disk and ends with this process. After an upgrade, the two may be of different releases.

use std::convert::Infallible;
use std::env;

use anyhow::{Context, anyhow};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use pando_protocol::child::SECRET_VARIABLE;
use ring::digest::{SHA256, digest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::sleep;

use super::CHECK_EVERY;
use super::delivery::Outbox;
use super::formats::shorten;
use crate::exit::Failure;
use crate::stderr;

/// The answer if no call has failed. Any other answer is the reason for a failure.
const PASSED: &str = "ok\n";
/// The node keeps only the last 300 bytes of a check's output.
const REASON_BYTES: usize = 250;

/// Answers the checks for ever.
pub async fn serve(outbox: &Outbox) -> Infallible {
    let listener = match socket_name().and_then(|name| Ok(UnixListener::bind(name)?)) {
        Ok(listener) => listener,
        Err(error) => {
            // A child may run two of these processes. The calls matter more than the check.
            stderr::eprint_message(format_args!("pando: --check does not cover this process: {error:#}"));
            match std::future::pending::<Infallible>().await {}
        }
    };
    // The first check passes, because the node would kill a child that never becomes ready.
    let mut is_first = true;
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            sleep(CHECK_EVERY).await;
            continue;
        };
        let answer = match outbox.failure() {
            Some(why) if !is_first => format!("alerts do not arrive: {}\n", shorten(&why, REASON_BYTES)),
            _ => PASSED.into(),
        };
        // The answer fits into the socket's buffer, so this never waits for the reader.
        if stream.write_all(answer.as_bytes()).await.is_ok() {
            is_first = false;
        }
    }
}

/// Fails unless the `pando alert` of this run answers that no call has failed.
pub async fn ask() -> Result<(), Failure> {
    let name = socket_name().map_err(Failure::usage)?;
    let mut answer = String::new();
    let read = async { UnixStream::connect(name).await?.read_to_string(&mut answer).await };
    match read.await {
        Ok(_) if answer == PASSED => Ok(()),
        Ok(1..) => Err(Failure::failed(anyhow!(answer))),
        _ => Err(Failure::failed(anyhow!(
            "no `pando alert` answers in this child: if it has run since before an upgrade, restart the child"
        ))),
    }
}

/// Only the processes of this run know its secret, so no other process can take the name first.
fn socket_name() -> anyhow::Result<String> {
    let secret = env::var(SECRET_VARIABLE).ok().context(
        "--check is the readiness check of a child that runs `pando alert`: put it into the key `ready.exec`",
    )?;
    let hash = digest(&SHA256, secret.as_bytes());
    Ok(format!("\0pando-alert/{}", BASE64_URL_SAFE_NO_PAD.encode(hash)))
}
