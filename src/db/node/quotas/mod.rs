//! The reports that the shards' leaders send to the quota coordinator, which is the meta group's
//! leader. `router/quotas/` describes the protocol.

mod limits;
mod watchlist;

use bytes::Bytes;
use kvstore_core::error::{Error, Reason, Result};
use parking_lot::MutexGuard;
use prost::Message;

pub(crate) use self::limits::{Fullness, ReachedLimits, is_notable, known_usage};
pub use self::watchlist::TenantCounts;
pub(crate) use self::watchlist::{Verdict, Watchlist};
use super::Node;
use super::peer_rpc::{Encoding, PeerRpc};
use crate::raft::ask::AskKind;

const RPC: PeerRpc<TenantReport, ReportReceipt> =
    PeerRpc::new(AskKind::TenantReport, Encoding::PROTOBUF, Encoding::PROTOBUF);

/// The tenants of one shard that may need other marks.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct TenantReport {
    /// The meta group's term, which identifies the coordinator.
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    /// Changed tenants that are notable in this shard.
    #[prost(string, repeated, tag = "2")]
    pub(crate) notable: Vec<String>,
    /// The other changed tenants.
    #[prost(string, repeated, tag = "3")]
    pub(crate) changed: Vec<String>,
    /// Notable tenants that a scan has found.
    #[prost(string, repeated, tag = "4")]
    pub(crate) scanned: Vec<String>,
    /// True if some changes of the shard were never reported.
    #[prost(bool, tag = "5")]
    pub(crate) has_gap: bool,
}

/// The coordinator's response. The sender repeats the parts that were not accepted.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct ReportReceipt {
    #[prost(bool, tag = "1")]
    pub(crate) accepted_changes: bool,
    #[prost(bool, tag = "2")]
    pub(crate) accepted_scan: bool,
    /// True if the coordinator could not keep a notable tenant, so a later scan must report it again.
    #[prost(bool, tag = "3")]
    pub(crate) overflowed: bool,
}

impl Node {
    /// Returns the meta group's term, as far as this node knows.
    pub(crate) fn meta_term(&self) -> u64 {
        self.meta.route().local_replica().map_or(0, |replica| replica.status().term)
    }

    /// Returns the watchlist if this node is the coordinator. Each term starts with an empty list.
    pub(crate) fn watchlist(&self) -> Option<MutexGuard<'_, Watchlist>> {
        let term = self.meta_term();
        let is_coordinator = self.meta.is_led_here();

        let mut watchlist = self.watchlist.lock();
        watchlist.enter_term(term);
        is_coordinator.then_some(watchlist)
    }

    /// Sends `report` to the coordinator.
    pub(crate) async fn report_tenants(&self, report: TenantReport) -> Result<ReportReceipt> {
        let Some(leader) = self.meta.route().leader_elsewhere() else {
            return Ok(self.receive_tenants(report));
        };

        let timeout = self.settings.election_timeout + self.round_trip_allowance(&leader);
        let receipt = RPC.transfer(self, &leader, &report, timeout).await;
        receipt.map_err(|cause| Error::new(Reason::NoLeader, cause))
    }

    pub(super) fn respond_to_tenant_report(&self, payload: &[u8]) -> Option<Bytes> {
        RPC.respond(payload, |report| self.receive_tenants(report))
    }

    fn receive_tenants(&self, report: TenantReport) -> ReportReceipt {
        self.watchlist().map_or_default(|mut watchlist| watchlist.receive(report))
    }

    /// Counts the tenants that are near or at a limit. Only the coordinator knows any.
    pub fn tenant_counts(&self) -> TenantCounts {
        let counts = self.watchlist.lock().counts();
        if self.meta.is_led_here() { counts } else { TenantCounts::default() }
    }
}
