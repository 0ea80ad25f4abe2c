//! The default cluster and timeouts of scripted scenarios.

use std::time::Duration;

use kvstore_db::node::LogLimits;
use tokio::time::{Instant, sleep};

use super::cluster::Shape;

/// Timeout, in virtual time, for any expected event.
pub const PATIENCE: Duration = Duration::from_secs(10);

pub const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Three nodes with the default timeouts.
pub fn shape() -> Shape {
    Shape {
        cluster_id: uuid::Uuid::from_u128(7),
        founders: 3,
        spares: 0,
        replication_factor: 3,
        groups: 1,
        whole: false,
        etcd: false,
        election_timeout: ELECTION_TIMEOUT,
        heartbeat_interval: Duration::from_millis(150),
        log_keep: 5,
        limits: LogLimits { snapshot_bytes: 4 << 10, log_bytes: 64 << 10 },
        segment_bytes: 8 << 10,
        cache_bytes: 8 << 10,
        large_memtables: false,
        follower_reads: true,
        version_max: None,
        key_groups: None,
        zones: &[],
    }
}

pub async fn wait(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds() {
        assert!(Instant::now() < deadline, "{what}: not within {PATIENCE:?}");
        sleep(Duration::from_millis(1)).await;
    }
}
