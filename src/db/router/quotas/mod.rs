//! Quotas across shards. As in FoundationDB, a background process finds the full tenants, so a write
//! needs no extra round trip, and enforcement lags.
//!
//! 1. Each shard's leader reports its changed tenants to the *coordinator*, the meta group's leader
//!    (`reporter`).
//! 2. The coordinator sums the counters of the changed tenants that may be near a limit, and sets or
//!    clears their *marks* in every shard (`coordinator`).
//! 3. A shard's state machine rejects the writes that add to a marked tenant.
//!
//! Only the counters and marks are replicated. After an election, a scan restores everything else.

mod coordinator;
pub(super) mod maintenance;
pub(crate) mod reads;
mod reporter;
