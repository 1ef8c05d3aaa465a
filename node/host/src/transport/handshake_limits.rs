//! Implements the limit on QUIC handshakes that are under way. Quinn limits only those that nobody has accepted yet.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quinn::Incoming;
use tokio::time::Instant;

/// From this many handshakes on, a caller must first show that it receives packets at its address. That costs one round
/// trip.
const UNPROVEN: usize = 128;
/// The most handshakes for one address, so that a single slow host cannot lock the others out.
const PER_ADDRESS: usize = 256;
/// The most handshakes for all addresses together.
const MOST: usize = 1_024;
/// The time between two handshakes of sessions. A handshake takes about a third of this time.
const SESSION_EVERY: Duration = Duration::from_millis(3);
/// The longest wait of a session's handshake. It is half of the shortest time that a runner allows for a dial.
const LONGEST_WAIT: Duration = Duration::from_millis(300);

/// Counts the handshakes that are under way, by address.
#[derive(Clone, Default)]
pub(super) struct HandshakeLimiter(Arc<Mutex<HashMap<IpAddr, usize>>>);

/// The permit for one handshake. The handshake counts until the permit is dropped.
pub(super) struct HandshakePermit(HandshakeLimiter, IpAddr);

#[derive(Debug, PartialEq)]
enum Denial {
    Retry,
    Refuse,
}

impl HandshakeLimiter {
    /// Lets a caller begin its handshake, or else answers it.
    pub(super) fn admit(&self, incoming: Incoming) -> Option<(Incoming, HandshakePermit)> {
        match self.count(incoming.remote_address().ip(), incoming.remote_address_validated()) {
            Ok(handshake) => return Some((incoming, handshake)),
            Err(Denial::Retry) => drop(incoming.retry()),
            Err(Denial::Refuse) => incoming.refuse(),
        }
        None
    }

    fn count(&self, address: IpAddr, is_proven: bool) -> Result<HandshakePermit, Denial> {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let all: usize = counts.values().sum();
        if all >= UNPROVEN && !is_proven {
            return Err(Denial::Retry);
        }
        if all >= MOST || counts.get(&address) >= Some(&PER_ADDRESS) {
            return Err(Denial::Refuse);
        }
        *counts.entry(address).or_default() += 1;
        Ok(HandshakePermit(self.clone(), address))
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        let mut counts = self.0.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count @ 2..) = counts.remove(&self.1) {
            counts.insert(self.1, count - 1);
        }
    }
}

/// Spaces out the handshakes of sessions. They run on the thread of Raft and the beats, and all runners dial a voter
/// that has just started.
#[derive(Default)]
pub(super) struct SessionPacer {
    next: Option<Instant>,
}

impl SessionPacer {
    /// How long a handshake must wait. It is `None` if the caller would give up before its handshake has ended.
    pub(super) fn take(&mut self, now: Instant) -> Option<Duration> {
        let start = self.next.map_or(now, |next| next.max(now));
        let wait = Some(start - now).filter(|wait| *wait < LONGEST_WAIT)?;
        self.next = Some(start + SESSION_EVERY);
        Some(wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_sessions_are_paced_and_the_excess_must_try_again() {
        let mut pacer = SessionPacer::default();
        let now = Instant::now();
        let waits: Vec<_> = (0..1_000).filter_map(|_| pacer.take(now)).collect();
        assert_eq!(waits, (0..100).map(|index| SESSION_EVERY * index).collect::<Vec<_>>());
        assert_eq!(pacer.take(now + LONGEST_WAIT), Some(Duration::ZERO));
    }

    #[test]
    fn slow_handshakes_are_limited_and_one_host_cannot_take_all_of_them() {
        let handshakes = HandshakeLimiter::default();
        let begin = |host: u8, is_proven| handshakes.count([127, 0, 0, host].into(), is_proven);
        let fill = |host, is_proven| std::iter::from_fn(|| begin(host, is_proven).ok()).collect::<Vec<_>>();
        let mut held = fill(1, false);
        assert_eq!((held.len(), begin(2, false).err()), (UNPROVEN, Some(Denial::Retry)));
        held.extend(fill(1, true));
        assert_eq!((held.len(), begin(1, true).err()), (PER_ADDRESS, Some(Denial::Refuse)));
        held.extend((2..10).flat_map(|host| fill(host, true)));
        assert_eq!(held.len(), MOST);
        drop(held);
        assert!(handshakes.0.lock().unwrap().is_empty());
    }
}
