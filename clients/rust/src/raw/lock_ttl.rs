//! The default TTL of locks. Nodes derive it from their election timeout, and send it with the ring.

use std::sync::atomic::Ordering;

use tonic::metadata::MetadataMap;

use super::{Client, Failure};
use crate::proto::v1::GetRingRequest;

const HEADER: &str = "kvstore-lock-ttl";

/// The lowest default in seconds. It also applies if a node sends no valid header.
const MIN: u32 = 10;

const MAX: u32 = 3600;

impl Client {
    /// Returns the TTL in seconds with which a lock outlasts a Raft election in this cluster: ten
    /// election timeouts, and at least 10 s.
    pub async fn default_lock_ttl(&self) -> Result<u32, Failure> {
        self.with_failover(|| self.read_ring_once()).await?;
        Ok(self.shared.lock_ttl.load(Ordering::Relaxed))
    }

    /// Reads the ring, unless this client has done so before.
    pub(super) async fn read_ring_once(&self) -> Result<(), Failure> {
        if self.shared.lock_ttl.load(Ordering::Relaxed) == 0 {
            self.get_ring(GetRingRequest {}).await?;
        }
        Ok(())
    }

    /// Stores the default from the headers of a `GetRing` response.
    pub(super) fn record_lock_ttl(&self, headers: &MetadataMap) {
        let ttl = headers.get(HEADER).and_then(|value| value.to_str().ok()?.parse::<u32>().ok());
        let ttl = ttl.filter(|ttl| (MIN..=MAX).contains(ttl)).unwrap_or(MIN);
        self.shared.lock_ttl.store(ttl, Ordering::Relaxed);
    }
}
