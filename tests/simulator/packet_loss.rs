//! Packet loss as a TCP connection experiences it: no message is lost, but some arrive late.
//!
//! Fast retransmit repairs a lost segment immediately if another segment follows it. A message's last
//! segment, and a lost retransmission, wait until a later packet reveals the loss. Later messages wait
//! behind them. Congestion windows, exponential backoff and lost acknowledgements are not modeled.
//!
//! With 20 % loss and a small message every 150 ms, about a quarter of the messages are late, both
//! here and on Linux.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::bandwidth::Flow;
use super::network::NodeIndex;

const SEGMENT_BYTES: usize = 1_448;

/// The next heartbeat reveals a loss, slightly before Linux's retransmission timeout of 200 ms.
const RETRANSMISSION_DELAY: Duration = Duration::from_millis(150);

/// The segment arrives after this many attempts at the latest.
const RETRANSMISSIONS_MAX: u32 = 15;

#[derive(Default)]
pub(super) struct PacketLoss {
    /// The share of lost packets, by sender and receiver.
    pub(super) percent: BTreeMap<(NodeIndex, NodeIndex), u32>,
    /// When the last message of each flow is complete.
    blocked_until: BTreeMap<Flow, Instant>,
}

impl PacketLoss {
    /// Returns how long retransmissions delay a message that is sent now, if its link loses packets.
    pub(super) fn delay(
        &mut self,
        flow: Flow,
        bytes: usize,
        random: &mut StdRng,
    ) -> Option<Duration> {
        let percent = *self.percent.get(&(flow.from, flow.to))?;
        let mut is_lost = || random.random_ratio(percent, 100);

        let mut delay = Duration::ZERO;
        for following_segments in 0..=bytes / SEGMENT_BYTES {
            if is_lost() && (following_segments == 0 || is_lost()) {
                // Both the revealing packet and the retransmission must arrive.
                let attempts = (1..RETRANSMISSIONS_MAX).find(|_| (0..2).all(|_| !is_lost()));
                delay += RETRANSMISSION_DELAY * attempts.unwrap_or(RETRANSMISSIONS_MAX);
            }
        }

        let now = Instant::now();
        let until = self.blocked_until.entry(flow).or_insert(now);
        *until = (now + delay).max(*until);
        Some(until.duration_since(now))
    }
}
