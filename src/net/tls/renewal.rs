//! Decides when a connection is replaced because its certificate is about to expire.

use std::time::Duration;

/// How long before the expiry a connection is drained. A remote end that reconnects with the same
/// certificate gets the next entry, so it reconnects only once per entry.
const LEADS: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(2)];

/// A new connection is not drained within this time, so that it can start its first calls.
const LIFETIME_MIN: Duration = Duration::from_secs(1);

/// Returns how long before the expiry to drain a new connection whose certificate has `left` to live.
pub fn drain_lead(left: Duration) -> Duration {
    LEADS.into_iter().find(|lead| left > *lead + LIFETIME_MIN).unwrap_or_default()
}
