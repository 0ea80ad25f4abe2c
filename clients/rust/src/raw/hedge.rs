//! Hedged requests: repeats an attempt at another node if its own node has gone silent. See
//! "Hedging" in `clients/SPECIFICATION.md`.
//!
//! Unlike classic hedging, slowness alone sends no duplicate. The attempt's node must also lose a
//! race of health checks, in which it has a head start.

use std::future::pending;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use super::attempt::{Attempt, Rpc};
use super::peer::{Peer, Slot};
use super::{Client, Failure};

/// How long an attempt waits before each probe of its node.
const PROBE_DELAY: Duration = Duration::from_millis(300);

/// How much earlier than the other nodes the attempt's node gets its health check.
const HEAD_START: Duration = Duration::from_millis(400);

/// How long a client sends no hedge after one was needless.
const PAUSE: Duration = Duration::from_secs(5);

/// The last probe of a node: when it ended, and the substitute that it found.
pub(super) type LastProbe = tokio::sync::Mutex<Option<(Instant, Weak<Peer>)>>;

impl Attempt<'_> {
    /// Like [`Self::run`], with hedging if the policy allows it. Sets `is_hedged` once a second node
    /// may have received the request.
    pub(super) async fn run_hedged(
        &self,
        rpc: &Rpc<'_, '_>,
        is_hedged: &mut bool,
    ) -> Result<Slot, Failure> {
        let shared = &self.client.shared;
        if !self.policy.may_hedge || shared.peers.len() == 1 && !self.client.routes_to_peers() {
            return self.run(rpc).await;
        }

        let hedge = async {
            sleep(PROBE_DELAY).await;
            // Boxed, because few attempts get this far.
            Box::pin(self.hedge(rpc, is_hedged)).await
        };
        let result = tokio::select! {
            biased;
            result = self.run(rpc) => result,
            result = hedge => return result,
        };

        if *is_hedged && result.is_ok() {
            *shared.hedging_resumes.lock() = Some(Instant::now() + PAUSE);
        }
        result
    }

    /// Probes the node and sends hedges, one at a time, until a hedge has a final result.
    async fn hedge(&self, rpc: &Rpc<'_, '_>, is_hedged: &mut bool) -> Result<Slot, Failure> {
        loop {
            if let Some(substitute) = self.client.substitute_for(self.peer).await {
                *is_hedged = true;
                match (Attempt { peer: &substitute, is_last_resort: false, ..*self }).run(rpc).await
                {
                    Err(failure) if failure.is_transient() || failure.is_timeout() => {}
                    result => return result,
                }
            }
            sleep(PROBE_DELAY).await;
        }
    }
}

impl Client {
    fn routes_to_peers(&self) -> bool {
        self.shared.router.as_ref().is_some_and(super::Router::has_several_members)
    }

    /// Returns another node if `peer` is silent. Concurrent calls share one probe.
    async fn substitute_for(&self, peer: &Peer) -> Option<Arc<Peer>> {
        let requested_at = Instant::now();
        if self.shared.hedging_resumes.lock().is_some_and(|resumes| requested_at < resumes) {
            return None;
        }

        let mut last = peer.last_probe.lock().await;
        if let Some((_, substitute)) = last.as_ref().filter(|(ended, _)| *ended >= requested_at) {
            return substitute.upgrade();
        }

        let substitute = self.probe(peer).await;
        *last = Some((Instant::now(), substitute.as_ref().map_or_else(Weak::new, Arc::downgrade)));
        if let Some(substitute) = &substitute {
            self.replace(peer, substitute);
        }
        substitute
    }

    /// Returns the first other node that passes a health check, unless `peer` responds before it.
    async fn probe(&self, peer: &Peer) -> Option<Arc<Peer>> {
        let mut own_check = pin!(self.is_serving(peer));
        if timeout(HEAD_START, &mut own_check).await.is_ok() {
            return None;
        }

        let mut others = self.shared.peers.clone();
        others.extend(self.shared.router.iter().flat_map(super::Router::members));
        others.retain(|other| other.endpoint != peer.endpoint);
        others.sort_by_key(Arc::as_ptr);
        others.dedup_by_key(|other| Arc::as_ptr(other));

        let check = async |other: Arc<Peer>| self.is_serving(&other).await.then_some(other);
        let checks: FuturesUnordered<_> = others.into_iter().map(check).collect();
        let mut passed = checks.filter_map(std::future::ready);
        let responds = async {
            if !own_check.await {
                pending::<()>().await;
            }
        };

        tokio::select! {
            biased;
            () = responds => None,
            first = passed.next() => first,
        }
    }

    /// Directs later calls away from the `silent` node.
    fn replace(&self, silent: &Peer, substitute: &Peer) {
        let peers = &self.shared.peers;
        let _ = self.shared.turn.try_update(Ordering::Relaxed, Ordering::Relaxed, |turn| {
            let endpoint_at = |step: usize| &peers[turn.wrapping_add(step) % peers.len()].endpoint;
            let step = (1..peers.len()).find(|step| *endpoint_at(*step) == substitute.endpoint);
            (*endpoint_at(0) == silent.endpoint).then(|| turn.wrapping_add(step.unwrap_or(1)))
        });

        if let Some(router) = &self.shared.router {
            router.exclude(silent);
        }
    }
}
