//! Implements a congestion controller that keeps the packet queue of a slow link short.
//! Raft heartbeats and lease renewals thus do not wait behind bulk data.
//!
//! The standard algorithm, Cubic, sends more until packets are lost, so it fills whatever queue the link has. This
//! controller puts a cap on Cubic's congestion window. It lowers the cap if a round trip exceeds that of the idle path
//! by more than [`QUEUE_TARGET`].

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::Connection;
use quinn::congestion::{Controller, ControllerFactory, CubicConfig};
use quinn_proto::RttEstimator;

/// The longest queueing delay that a connection accepts before it sends less. It is above the 25 ms for which a peer
/// may delay an acknowledgement, so that such a delay is not mistaken for a queue.
const QUEUE_TARGET: Duration = Duration::from_millis(40);
/// The congestion window is never capped below this many packets. A QUIC peer acknowledges at once only after it has
/// received two packets, and otherwise waits for a timer. With a smaller window, the sender could sit idle until that
/// timer fires.
const FEWEST_PACKETS: u64 = 4;
/// The initial cap on the congestion window, in packets. It is small because a leader sends a large log entry to all
/// followers at once, and these connections together must not fill the leader's link.
const FIRST_PACKETS: u64 = 10;
/// How long round trips must stay slow, with hardly any data in flight, before the network path itself counts as
/// slower. So little data cannot fill a queue. The slow round trip then becomes the baseline against which queueing
/// delay is measured.
const NEW_PATH_AFTER: Duration = Duration::from_secs(2);

/// The number of packets of a connection that the peer has acknowledged. If it grows, the peer is still receiving our
/// packets. Quinn's own count of ACK frames cannot show that, because a peer that receives nothing keeps repeating its
/// last acknowledgement.
pub fn acknowledged_packets(connection: &Connection) -> u64 {
    connection
        .congestion_state()
        .into_any()
        .downcast::<CappedCubic>()
        .map_or(0, |controller| controller.packets)
}

/// Makes the congestion controller of each connection.
pub(super) struct ShortQueues(pub(super) Arc<CubicConfig>);

impl ControllerFactory for ShortQueues {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let cubic = self.0.clone().build(now, mtu);
        Box::new(CappedCubic {
            cubic,
            ceiling: Ceiling::new(mtu, now),
            acknowledged: None,
            packets: 0,
        })
    }
}

struct CappedCubic {
    cubic: Box<dyn Controller>,
    ceiling: Ceiling,
    /// The number of bytes that the current ACK frame has confirmed so far, and the send time of its newest packet.
    acknowledged: Option<(u64, Instant)>,
    /// All packets that were acknowledged.
    packets: u64,
}

impl Controller for CappedCubic {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet: u64) {
        self.cubic.on_sent(now, bytes, last_packet);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        // This controller caps the congestion window of Cubic, so Cubic may see no packet loss and grow its window
        // without end. Once that window is over twice the cap, tell Cubic that the application has too little to send.
        // Cubic then stops growing the window.
        let is_capped = self.cubic.window() > self.ceiling.bytes.saturating_mul(2);
        self.cubic.on_ack(now, sent, bytes, app_limited || is_capped, rtt);
        self.packets += 1;
        let (before, newest) = self.acknowledged.unwrap_or((0, sent));
        self.acknowledged = Some((before + bytes, newest.max(sent)));
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, largest: Option<u64>) {
        self.cubic.on_end_acks(now, in_flight, app_limited, largest);
        if let Some((bytes, sent)) = self.acknowledged.take() {
            self.ceiling.note(now, sent, bytes, in_flight + bytes);
        }
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost: u64) {
        self.cubic.on_congestion_event(now, sent, is_persistent, lost);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.cubic.on_mtu_update(mtu);
        self.ceiling.floor = FEWEST_PACKETS * u64::from(mtu);
        self.ceiling.bytes = self.ceiling.bytes.max(FIRST_PACKETS * u64::from(mtu));
    }

    fn window(&self) -> u64 {
        self.cubic.window().min(self.ceiling.bytes.max(self.ceiling.floor))
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self {
            cubic: self.cubic.clone_box(),
            ..*self
        })
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

/// The most bytes that may be in flight.
#[derive(Debug, Clone, Copy)]
struct Ceiling {
    bytes: u64,
    floor: u64,
    /// The round trip of the idle path.
    idle: Duration,
    /// When the cap on bytes in flight was last lowered. Delays of packets sent before then do not lower it again.
    lowered: Instant,
    /// The time since which every round trip has been slow although hardly any data was in flight. If this lasts for
    /// [`NEW_PATH_AFTER`], the delay is blamed on the network path and not on a queue.
    late_since: Option<Instant>,
}

impl Ceiling {
    fn new(mtu: u16, now: Instant) -> Self {
        let [bytes, floor] = [FIRST_PACKETS, FEWEST_PACKETS].map(|packets| packets * u64::from(mtu));
        Self {
            bytes,
            floor,
            idle: Duration::MAX,
            lowered: now,
            late_since: None,
        }
    }

    /// Adjusts the cap on bytes in flight after an acknowledgement. The cap grows if the round trip was fast, and
    /// shrinks if it was slow.
    ///
    /// `in_flight` bytes were outstanding before this acknowledgement, and it confirms `acknowledged` of them. `sent`
    /// is the send time of the newest packet that it confirms.
    fn note(&mut self, now: Instant, sent: Instant, acknowledged: u64, in_flight: u64) {
        let round_trip = now.saturating_duration_since(sent);
        self.idle = self.idle.min(round_trip);
        let queued = round_trip - self.idle;
        if queued <= QUEUE_TARGET {
            self.late_since = None;
            // Raise the cap on bytes in flight only if at least half of it is used. It doubles per round trip while
            // there is almost no queueing delay, and otherwise grows by an eighth.
            let growth = if queued <= QUEUE_TARGET / 4 {
                acknowledged
            } else {
                acknowledged / 8
            };
            if in_flight >= self.bytes / 2 {
                self.bytes += growth;
            }
        } else if in_flight <= self.floor {
            if now.saturating_duration_since(*self.late_since.get_or_insert(now)) >= NEW_PATH_AFTER {
                self.idle = round_trip;
            }
        } else if sent >= self.lowered {
            let share = (self.idle + QUEUE_TARGET).div_duration_f64(round_trip);
            self.bytes = ((in_flight.min(self.bytes) as f64 * share) as u64).max(self.floor);
            self.lowered = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates `rounds` round trips with a full window, over a link whose queue never drops packets. Returns the
    /// queueing delay of the last round trip.
    fn send(ceiling: &mut Ceiling, now: &mut Instant, path: Duration, bytes_a_second: f64, rounds: u32) -> Duration {
        let mut round_trip = path;
        for _ in 0..rounds {
            round_trip = path.max(Duration::from_secs_f64(ceiling.bytes as f64 / bytes_a_second));
            let sent = *now;
            *now += round_trip;
            ceiling.note(*now, sent, ceiling.bytes, ceiling.bytes);
        }
        round_trip - path
    }

    fn after_handshake(path: Duration) -> (Ceiling, Instant) {
        let now = Instant::now();
        let mut ceiling = Ceiling::new(1_200, now);
        ceiling.note(now + path, now, 100, 100);
        (ceiling, now + path)
    }

    #[test]
    fn a_link_is_kept_busy_and_its_queue_short() {
        for (path, rate) in [(1, 250e3), (1, 1.25e6), (1, 1.25e9), (200, 12.5e6)] {
            let path = Duration::from_millis(path);
            let (mut ceiling, mut now) = after_handshake(path);
            send(&mut ceiling, &mut now, path, rate, 50);
            for _ in 0..20 {
                let queued = send(&mut ceiling, &mut now, path, rate, 1);
                assert!(
                    !queued.is_zero() && queued < QUEUE_TARGET * 2,
                    "{queued:?} at {rate} over {path:?}"
                );
            }
        }
    }

    #[test]
    fn a_network_path_is_used_fully_again_after_its_delay_has_grown() {
        let (mut ceiling, mut now) = after_handshake(Duration::from_millis(1));
        let queued = send(&mut ceiling, &mut now, Duration::from_millis(100), 12.5e6, 60);
        assert!(!queued.is_zero(), "{ceiling:?}");
    }
}
