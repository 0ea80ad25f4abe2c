//! The `kvstore-lock-ttl` response header of GetRing, from which clients take the default TTL of a
//! lock. Only the server knows how long an election can block renewals.

use std::time::Duration;

/// Carries the default TTL, in seconds.
pub(crate) const HEADER: &str = "kvstore-lock-ttl";

/// A leader can fail just before a renewal, when a third of the TTL has passed, and `kvstore lock`
/// stops its command at 80 %. This factor leaves 4.7 election timeouts between the two. A failover
/// takes up to two, and each split vote adds one.
const ELECTION_TIMEOUTS: u32 = 10;

/// Fast elections do not shorten the TTL further, because it also covers pauses of the client.
const MINIMUM: Duration = Duration::from_secs(10);

/// Returns the default TTL in seconds, rounded up.
pub(crate) fn seconds(election_timeout: Duration) -> u64 {
    let ttl = (election_timeout * ELECTION_TIMEOUTS).max(MINIMUM);
    ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0)
}
