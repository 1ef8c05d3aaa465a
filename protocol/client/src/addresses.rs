//! Connects to the addresses of a host concurrently, and takes the first that answers.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

/// Each address has this head start before the next one is tried too.
const HEAD_START: Duration = Duration::from_millis(25);

/// Runs `attempt` for each address, concurrently but with staggered starts. Returns the first success, or else the last
/// failure. It is `None` if there is no address.
///
/// A host name often resolves to an IPv6 address on which nobody answers. Such an address delays the next attempt by
/// only 25 ms.
pub async fn first_to_answer<T, E, F: Future<Output = Result<T, E>>>(
    addresses: impl IntoIterator<Item = SocketAddr>,
    attempt: impl Fn(SocketAddr) -> F,
) -> Option<Result<T, E>> {
    let mut addresses = Vec::from_iter(addresses).into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut last = None;
    loop {
        attempts.extend(addresses.next().map(&attempt));
        let ended = match addresses.len() {
            0 => Ok(attempts.next().await),
            _ => tokio::time::timeout(HEAD_START, attempts.next()).await,
        };
        match ended {
            Ok(Some(Ok(answer))) => return Some(Ok(answer)),
            Ok(Some(Err(error))) => last = Some(error),
            Ok(None) => return last.map(Err),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_next_address_of_a_host_is_tried_after_a_short_delay_if_the_first_does_not_answer() {
        // The port says after how many milliseconds the attempt ends. Odd ports fail.
        let attempt = |address: SocketAddr| async move {
            sleep(Duration::from_millis(address.port().into())).await;
            if address.port().is_multiple_of(2) {
                Ok(address.port())
            } else {
                Err(address.port())
            }
        };
        for (ports, answer, millis) in [
            (&[60_000, 2][..], Some(Ok(2)), 27),
            (&[1, 2], Some(Ok(2)), 3),
            (&[100, 1], Some(Ok(100)), 100),
            (&[1, 3], Some(Err(3)), 4),
            (&[], None, 0),
        ] {
            let begun = Instant::now();
            let addresses = ports.iter().map(|port| ([127, 0, 0, 1], *port).into());
            assert_eq!(
                (first_to_answer(addresses, attempt).await, begun.elapsed().as_millis()),
                (answer, millis)
            );
        }
    }
}
