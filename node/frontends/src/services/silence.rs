//! Notices that the machine at the other end of a connection has vanished.
//! The server behind a service cannot notice that itself, because its peer is the local node. So it would keep the
//! locks of a dead client.
//!
//! No socket option does this. Keepalive pauses while bytes are unacknowledged, and `TCP_USER_TIMEOUT` also ends a
//! connection whose reader only pauses.

use std::future::pending;
use std::os::fd::RawFd;
use std::time::Duration;

use pando_protocol::ids::NodeName;
use tokio::time::sleep;

use super::Forwarder;
use super::sys::{self, TcpInfo};

/// A connection survives an outage of about this length, or of a lease if that is longer.
const OUTAGE_LIMIT: Duration = Duration::from_secs(30);
/// The kernel sends a keepalive on an idle tunnel this often.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(5);
/// A client outside the cluster may run on a battery, so it gets its first keepalive only after this time.
const CLIENT_KEEPALIVE_AFTER: Duration = Duration::from_secs(30);
/// A shorter connection costs no system call.
const CHECK_EVERY: Duration = Duration::from_secs(2);

impl Forwarder {
    /// Returns once the other machine of a socket has been silent for too long. `node` is its name, unless it is a client's.
    /// The caller must keep the socket open meanwhile.
    pub(super) async fn until_silent(&self, socket: RawFd, node: Option<&NodeName>) {
        let losses = || node.and_then(|name| Some(self.routes.borrow().node(name)?.losses));
        let first_keepalive = if node.is_some() {
            KEEPALIVE_EVERY
        } else {
            CLIENT_KEEPALIVE_AFTER
        };
        let mut last_losses = losses();
        let mut silence = Silence::default();
        sleep(CHECK_EVERY).await;
        _ = sys::keep_alive(socket, first_keepalive, KEEPALIVE_EVERY);
        loop {
            let info = TcpInfo::of(socket);
            // A peer that has closed its end may be silent, and its last bytes must still reach a slow reader.
            if !info.is_established() || info.segments_in == 0 {
                return pending().await;
            }
            let new_losses = losses();
            silence.note(info.segments_in, info.unanswered(), new_losses != last_losses);
            last_losses = new_losses;
            if silence.exceeds(first_keepalive + OUTAGE_LIMIT)
                && silence.exceeds(first_keepalive + self.longest_lease() + KEEPALIVE_EVERY)
            {
                return;
            }
            sleep(CHECK_EVERY).await;
        }
    }

    fn longest_lease(&self) -> Duration {
        self.lease.max(self.local.presence().lease.unwrap_or_default())
    }
}

/// What has happened since the last packet of a peer.
#[derive(Default)]
struct Silence {
    segments_in: u32,
    length: Duration,
    /// The checks that have found several packets unanswered. At the first one, an answer may still be under way.
    unanswered_checks: u32,
    /// Whether the cluster has lost or removed the peer's node.
    is_node_lost: bool,
}

impl Silence {
    fn note(&mut self, segments_in: u32, unanswered: u8, was_just_lost: bool) {
        if segments_in == self.segments_in {
            self.length += CHECK_EVERY;
        } else {
            *self = Self {
                segments_in,
                ..Self::default()
            };
        }
        if unanswered > 1 {
            self.unanswered_checks += 1;
        }
        self.is_node_lost |= was_just_lost;
    }

    /// The length alone proves nothing. If a reader pauses, the kernel may ask its machine only every two minutes.
    fn exceeds(&self, limit: Duration) -> bool {
        self.length >= limit && (self.unanswered_checks > 1 || self.is_node_lost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stays_open(silence: &mut Silence, seconds: u64, unanswered: u8) -> bool {
        for _ in 0..seconds / CHECK_EVERY.as_secs() {
            silence.note(silence.segments_in, unanswered, false);
        }
        !silence.exceeds(OUTAGE_LIMIT)
    }

    #[test]
    fn an_idle_connection_survives_one_unanswered_keepalive_but_not_two() {
        let mut silence = Silence::default();
        assert!(stays_open(&mut silence, 120, 0));
        assert!(stays_open(&mut silence, 120, 1));
        assert!(stays_open(&mut silence, 2, 2));
        assert!(!stays_open(&mut silence, 2, 2));
    }

    #[test]
    fn after_a_node_is_lost_its_connection_times_out_unless_another_packet_arrives() {
        let mut silence = Silence::default();
        silence.note(1, 0, true);
        assert!(stays_open(&mut silence, 28, 0));
        assert!(!stays_open(&mut silence, 2, 0));
        silence.note(2, 0, false);
        assert!(stays_open(&mut silence, 120, 0));
    }
}
