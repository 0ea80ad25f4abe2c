//! Chooses the replicas that a call tries before the configured endpoints.
//!
//! The ring is fetched in the background: on first use, when a response carries another epoch,
//! after a failure, and periodically, because leaders change without a new epoch. A node receives
//! calls only after a health check. Calls never wait for either, because any endpoint can forward.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use rand::seq::IteratorRandom as _;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;

use super::Client;
use super::peer::Peer;
use super::ring::Ring;
use super::route::{Replicas, Route};
use crate::Endpoint;
use crate::proto::v1::GetRingRequest;

/// Carries the client's ring epoch in requests, and the node's epoch in responses if it differs.
pub(super) const EPOCH_HEADER: &str = "kvstore-epoch";

/// The minimum pause between refreshes. It doubles while the ring is unchanged.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The age at which the ring is refreshed, which is also the maximum pause.
const RING_AGE_MAX: Duration = Duration::from_secs(15);

/// Forwarding relieves the only leader if followers can form large batches, which takes more writes
/// in flight than this.
const LEADER_WRITES_MAX: usize = 128;

/// The routing state of a client and its clones.
pub(super) struct Router {
    uses_tls: bool,
    writes_in_flight: AtomicUsize,
    state: Mutex<State>,
}

struct State {
    ring: Option<Arc<Ring>>,
    /// True if a failure or a response suggests that the ring is outdated.
    is_suspect: bool,
    expires_at: Instant,
    /// The earliest start of the next refresh.
    not_before: Instant,
    pause: Duration,
}

/// The nodes that one call tries first.
#[derive(Default)]
pub(super) struct Plan<'a> {
    pub(super) follower: Option<Arc<Peer>>,
    pub(super) leader: Option<Arc<Peer>>,
    pub(super) epoch: Option<u64>,
    /// The counter that includes this call, if it is a write.
    writes_in_flight: Option<&'a AtomicUsize>,
}

impl Drop for Plan<'_> {
    fn drop(&mut self) {
        if let Some(writes) = self.writes_in_flight {
            writes.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Router {
    pub(super) fn new(uses_tls: bool) -> Self {
        let now = Instant::now();
        let state = State {
            ring: None,
            is_suspect: false,
            expires_at: now,
            not_before: now,
            pause: PAUSE_MIN,
        };
        Self { uses_tls, writes_in_flight: AtomicUsize::new(0), state: Mutex::new(state) }
    }

    /// Chooses the nodes for a call of `client`.
    pub(super) fn plan(&self, client: &Client, route: Route<'_>) -> Plan<'_> {
        let (mut plan, mut is_busy) = (Plan::default(), false);
        if route.replicas == Replicas::LeaderUnlessBusy {
            is_busy = self.writes_in_flight.fetch_add(1, Ordering::Relaxed) >= LEADER_WRITES_MAX;
            plan.writes_in_flight = Some(&self.writes_in_flight);
        }
        let Some(ring) = self.ring(client) else { return plan };
        let shard = ring.shard(route.key);
        plan.epoch = Some(ring.layout.epoch);
        plan.leader = shard.leader.and_then(|index| ring.healthy(index)).cloned();
        if route.replicas == Replicas::Any || (is_busy && ring.layout.shards == 1) {
            let up = shard.replicas.iter().filter(|index| ring.layout.nodes[**index as usize].up);
            let healthy = up.filter_map(|&index| Some((index, ring.healthy(index)?)));
            let gathering =
                healthy.clone().find(|(_, peer)| peer.is_gathering.load(Ordering::Relaxed));
            let chosen = gathering.or_else(|| healthy.choose(&mut rand::rng()));
            let follower = chosen.filter(|(index, _)| Some(*index) != shard.leader);
            plan.follower = follower.map(|(_, peer)| Arc::clone(peer));
        }
        plan
    }

    /// Returns the current ring, and starts a refresh if one is due.
    fn ring(&self, client: &Client) -> Option<Arc<Ring>> {
        let now = Instant::now();
        let mut state = self.state.lock();
        if (state.is_suspect || now >= state.expires_at) && now >= state.not_before {
            // A refresh takes less time than this, so only one runs. Unlike a flag, the time limit
            // also recovers from a task that was dropped with its runtime.
            state.not_before = now + RING_AGE_MAX;
            tokio::spawn(refresh(Client {
                deadline: None,
                hook: None,
                ..client.with_timeout(Client::TIMEOUT)
            }));
        }
        state.ring.clone()
    }

    /// Returns the nodes that calls may be routed to, whether they are healthy or not.
    pub(super) fn members(&self) -> Vec<Arc<Peer>> {
        let ring = self.state.lock().ring.clone();
        ring.iter().flat_map(|ring| ring.members.values()).cloned().collect()
    }

    pub(super) fn has_several_members(&self) -> bool {
        self.state.lock().ring.as_ref().is_some_and(|ring| ring.members.len() > 1)
    }

    /// Requests a refresh if the headers or trailers of a response have another epoch.
    pub(super) fn check_headers(&self, metadata: &MetadataMap) {
        if let Some(epoch) =
            metadata.get(EPOCH_HEADER).and_then(|it| it.to_str().ok()?.parse().ok())
        {
            self.check_epoch(epoch);
        }
    }

    /// Requests a refresh if a node has another epoch.
    pub(super) fn check_epoch(&self, epoch: u64) {
        let mut state = self.state.lock();
        state.is_suspect |= state.ring.as_ref().is_some_and(|ring| ring.layout.epoch != epoch);
    }

    /// Stops routing to `peer` until it passes the health check of a later refresh.
    pub(super) fn exclude(&self, peer: &Peer) {
        peer.is_healthy.store(false, Ordering::Relaxed);
        self.state.lock().is_suspect = true;
    }

    /// Fetches the ring. Its members share the connections of the endpoints and of the `last` ring.
    async fn fetch(&self, client: &Client, last: Option<&Ring>) -> Option<Ring> {
        let layout = client.get_ring(GetRingRequest {}).await.ok()?;
        let security = client.shared.security.current().await;
        let scheme = if self.uses_tls { "https" } else { "http" };
        Ring::new(layout, |address| {
            let endpoint: Endpoint = format!("{scheme}://{address}").parse().ok()?;
            if security.as_ref().is_some_and(|security| security.check_private(&endpoint).is_err())
            {
                return None;
            }
            let members = last.into_iter().flat_map(|ring| ring.members.values());
            let known =
                client.shared.peers.iter().chain(members).find(|peer| peer.endpoint == endpoint);
            Some(known.cloned().unwrap_or_else(|| Peer::new(endpoint)))
        })
    }

    async fn install(&self, client: &Client, ring: Arc<Ring>) {
        {
            let mut state = self.state.lock();
            state.ring = Some(Arc::clone(&ring));
            (state.is_suspect, state.expires_at) = (false, Instant::now() + RING_AGE_MAX);
        }
        join_all(ring.members.values().map(|peer| self.check_health(client, peer))).await;
    }

    async fn check_health(&self, client: &Client, peer: &Peer) {
        if peer.is_healthy.load(Ordering::Relaxed) {
            return;
        }
        if client.is_serving(peer).await {
            peer.is_healthy.store(true, Ordering::Relaxed);
        } else {
            self.exclude(peer);
        }
    }
}

/// Replaces the ring, and checks the nodes that are not known to be healthy. Boxed because calls
/// and refreshes are mutually recursive.
fn refresh(client: Client) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let Some(router) = &client.shared.router else { return };
        let last = router.state.lock().ring.clone();
        let mut has_changed = false;
        if let Some(ring) = router.fetch(&client, last.as_deref()).await {
            has_changed = last.is_none_or(|last| last.layout != ring.layout);
            router.install(&client, Arc::new(ring)).await;
        }
        let mut state = router.state.lock();
        state.pause = if has_changed { PAUSE_MIN } else { RING_AGE_MAX.min(state.pause * 2) };
        state.not_before = Instant::now() + state.pause;
    })
}
