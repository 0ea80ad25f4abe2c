//! Gets all offers of a queue from one node, so that workers on different nodes do not race.
//!
//! That node leads the shard to which the queue's prefix hashes. An offer changes nothing: the worker's
//! own node writes the claim, so a worker that disconnects while it waits costs no job a delivery.

use std::time::Duration;

use bytes::Bytes;
use kvstore_core::cluster::NodeName;
use kvstore_core::error::{Error, Reason, Result};
use prost::Message;
use tokio::time::Instant;

use super::job::queue_prefix;
use super::{Offer, Queues};
use crate::raft::ask::AskKind;
use crate::router::Name;

/// The longest wait for an offer, after which a worker's node looks up the leader again.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// A node without a replica of the shard may ask a follower, which forwards once more.
const HOPS_MAX: u32 = 2;

#[derive(Clone, PartialEq, Eq, Message)]
struct OfferRequest {
    #[prost(string, tag = "1")]
    queue: String,
    #[prost(uint64, tag = "2")]
    limit: u64,
    #[prost(uint64, tag = "3")]
    bytes_max: u64,
    #[prost(uint64, tag = "4")]
    wait_ms: u64,
    /// How often the request has been sent.
    #[prost(uint32, tag = "5")]
    hops: u32,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct OfferResponse {
    #[prost(message, repeated, tag = "1")]
    offers: Vec<Offer>,
    /// The reason of an error, or empty.
    #[prost(string, tag = "2")]
    reason: String,
    #[prost(string, tag = "3")]
    message: String,
}

impl Queues<'_> {
    /// Returns up to `limit` due jobs, which are withheld from other workers for a few seconds. All but
    /// the first fit into `bytes_max`. Returns none at `until`, or after a second at the latest.
    ///
    /// # Errors
    ///
    /// The errors of reads and watches; OVERLOADED if the node serves too many queues.
    pub async fn offers(
        self,
        queue: &Name,
        (limit, bytes_max): (usize, usize),
        until: Instant,
    ) -> Result<Vec<Offer>> {
        let wait = until.saturating_duration_since(Instant::now());
        self.offers_after(0, queue, (limit, bytes_max), wait).await
    }

    async fn offers_after(
        self,
        hops: u32,
        queue: &Name,
        limits: (usize, usize),
        wait: Duration,
    ) -> Result<Vec<Offer>> {
        let wait = wait.min(WAIT_MAX);
        let route = self.router.shard(queue_prefix(queue).as_bytes()).route();
        let leader = match route.local_replica() {
            _ if hops >= HOPS_MAX => None,
            Some(replica) if replica.is_leader() => None,
            _ => route.holders()?.into_iter().next(),
        };
        let Some(leader) = leader else {
            return self.offer_locally(queue, limits, Instant::now() + wait).await;
        };

        let request = OfferRequest {
            queue: queue.to_string(),
            limit: limits.0 as u64,
            bytes_max: limits.1 as u64,
            wait_ms: u64::try_from(wait.as_micros().div_ceil(1_000)).expect("at most a second"),
            hops: hops + 1,
        };
        let payload = [vec![AskKind::JobOffers as u8], request.encode_to_vec()].concat();
        let response = route.ask(&leader, payload.into(), wait + route.ask_timeout()?)?.await;

        let response = response.map_err(|failure| unreachable(&leader, failure))?;
        let response = OfferResponse::decode(response).map_err(|it| unreachable(&leader, it))?;
        match Reason::from_name(&response.reason) {
            Some(reason) => Err(Error::new(reason, response.message)),
            None => Ok(response.offers),
        }
    }

    /// Responds to the request of another node.
    pub(in crate::router) async fn respond_with_offers(self, payload: &[u8]) -> Bytes {
        let offers = async {
            let OfferRequest { queue, limit, bytes_max, wait_ms, hops } =
                OfferRequest::decode(&payload[1..])
                    .map_err(|error| Error::new(Reason::Internal, error.to_string()))?;
            let size = |number| usize::try_from(number).unwrap_or(usize::MAX);
            let (queue, wait) = (Name::new(&queue, "queue")?, Duration::from_millis(wait_ms));
            self.offers_after(hops, &queue, (size(limit), size(bytes_max)), wait).await
        };

        let response = match offers.await {
            Ok(offers) => OfferResponse { offers, ..OfferResponse::default() },
            Err(error) => OfferResponse {
                offers: Vec::new(),
                reason: error.reason().as_str().to_owned(),
                message: error.message().to_owned(),
            },
        };
        response.encode_to_vec().into()
    }
}

fn unreachable(node: &NodeName, cause: impl std::fmt::Display) -> Error {
    let message =
        format!("node {node}, which hands out the queue's jobs, did not respond: {cause}");
    Error::new(Reason::NoLeader, message)
}
