//! The `Observe` RPC: the receiving node collects the alarms and current metrics of all nodes
//! (scatter-gather).
//!
//! The node sends one request to each peer ([`PeerNodes`]) and waits up to [`COLLECT_WITHIN`], or
//! longer for a distant peer.
//! Calls that arrive during or shortly after a collection share its result, so many open consoles
//! put no more load on the cluster than one.
//!
//! A peer request is the single byte [`KIND`], which distinguishes it from the peer requests of
//! `router`, `node/users` and `backup/rpc`. The response is the same byte followed by an
//! `ObserveResponse` for the responding node only. Responses from older releases do not have this
//! format.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::future::{BoxFuture, Either, join_all, ready};
use kvstore_core::cluster::NodeName;
use kvstore_core::telemetry::{self, Observation};
use kvstore_db::node::Node;
use kvstore_db::raft::ask::AskKind;
use kvstore_net::peers::RequestHandler;
use kvstore_net::proto::admin::{Alarm, NodeEncryption, NodeFigures, ObserveResponse, SilentNode};
use prost::Message as _;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::inspect::history::MetricsHistory;
use super::inspect::peer::Inspector;

/// First byte of peer requests and responses.
const KIND: u8 = AskKind::Observe as u8;

/// How long to wait for nearby peers, so that the whole call takes at most a second.
const COLLECT_WITHIN: Duration = Duration::from_millis(900);

/// How long a collected response is cached.
const CACHE_TTL: Duration = Duration::from_millis(900);

/// Maximum response size.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Upper bound on the size of a nested message's tag and length prefix.
const FRAME_BYTES: usize = 4;

/// Maximum length of the error reported for an unresponsive node, in characters.
const REASON_CHARS_MAX: usize = 200;

/// The other nodes of the cluster.
pub trait PeerNodes: Send + Sync + 'static {
    /// Returns the names of the peers.
    fn names(&self) -> Vec<NodeName>;

    /// Sends a request to a peer and waits at most `limit`. The error explains why there is no
    /// response.
    fn ask(
        &self,
        node: &NodeName,
        question: Bytes,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, String>>;

    /// Returns the time to add to the timeout of a request to a peer, because of its distance.
    fn round_trip_allowance(&self, _node: &NodeName) -> Duration {
        Duration::ZERO
    }
}

/// The other members of the node's cluster. Empty until the node has joined.
impl PeerNodes for Arc<OnceLock<Arc<Node>>> {
    fn names(&self) -> Vec<NodeName> {
        let Some(node) = self.get() else { return Vec::new() };
        let state = node.meta().state();
        let members = state.iter().flat_map(|state| state.members.keys());
        members.filter(|name| *name != node.name()).cloned().collect()
    }

    fn ask(
        &self,
        node: &NodeName,
        question: Bytes,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        let Some(here) = self.get() else {
            return Box::pin(ready(Err("this node has not joined its cluster yet".to_owned())));
        };

        let route = here.meta().route();
        let sent = if AskKind::of(&question) == Some(AskKind::Observe) {
            route.ask_control(node, question, limit).map(Either::Left)
        } else {
            route.ask(node, question, limit).map(Either::Right)
        };
        match sent {
            Ok(asked) => Box::pin(async move { asked.await.map_err(|why| why.to_string()) }),
            Err(error) => Box::pin(ready(Err(error.to_string()))),
        }
    }

    fn round_trip_allowance(&self, node: &NodeName) -> Duration {
        self.get().map_or(Duration::ZERO, |here| here.health.round_trip_allowance(node))
    }
}

/// This node's latest observation (its alarms and metrics). Shared between clones.
#[derive(Clone)]
struct LocalObservation {
    node: String,
    newest: Arc<ArcSwap<Observation>>,
}

/// Holds this node's latest observation and collects those of its peers. Clones share state.
#[derive(Clone)]
pub struct Observer {
    here: LocalObservation,
    others: Arc<dyn PeerNodes>,
    inspector: Arc<Inspector>,
    kept: Arc<Mutex<Option<(Instant, ObserveResponse)>>>,
}

impl Observer {
    /// Creates the observer of `node`, with an empty observation.
    pub fn new(node: String, others: impl PeerNodes) -> Self {
        let here = LocalObservation { node, newest: Arc::default() };
        Self { here, others: Arc::new(others), inspector: Arc::default(), kept: Arc::default() }
    }

    /// Replaces this node's latest observation.
    pub fn note(&self, observed: Observation) {
        self.here.newest.store(Arc::new(observed));
    }

    /// Returns this node's latest observation.
    pub fn newest(&self) -> Arc<Observation> {
        self.here.newest.load_full()
    }

    /// Returns a handler that serves observe and inspect requests from peers, and delegates all
    /// other requests to `others`.
    pub fn answering<R: RequestHandler>(&self, others: R) -> ObserveHandler<R> {
        ObserveHandler { observe: self.observe_handler(), inspect: self.inspect_handler(), others }
    }

    pub(super) fn inspector(&self) -> &Inspector {
        &self.inspector
    }

    pub(super) fn peers(&self) -> &dyn PeerNodes {
        &*self.others
    }

    /// Returns the current metrics of this node.
    pub(super) fn node_metrics(&self) -> NodeFigures {
        self.here.node_metrics(&self.newest())
    }

    /// Returns the alarms of this node.
    pub(crate) fn alarms(&self) -> Vec<Alarm> {
        self.here.response().alarms
    }

    /// Collects the observations of all nodes, or returns the cached result.
    pub(crate) async fn observe(&self) -> ObserveResponse {
        let mut kept = self.kept.lock().await;
        if let Some((at, answer)) = &*kept
            && at.elapsed() < CACHE_TTL
        {
            return answer.clone();
        }
        let answer = self.collect().await;
        *kept = Some((Instant::now(), answer.clone()));
        answer
    }

    async fn collect(&self) -> ObserveResponse {
        let others = self.others.names();
        let asked = others.into_iter().map(async |node: NodeName| {
            let limit = COLLECT_WITHIN + self.others.round_trip_allowance(&node);
            let answer = self.others.ask(&node, Bytes::from_static(&[KIND]), limit);
            let answer = match timeout(limit, answer).await {
                Ok(answer) => answer.and_then(|answer| decode(&answer)),
                Err(_) => Err(format!("no answer within {limit:.0?}")),
            };
            answer.map_err(|why| SilentNode {
                id: node.0,
                reason: why.chars().take(REASON_CHARS_MAX).collect(),
            })
        });
        let answers = join_all(asked).await;
        merge(std::iter::once(Ok(self.here.response())).chain(answers))
    }

    /// Returns this node's metrics history.
    pub fn history(&self) -> &MetricsHistory {
        &self.inspector.history
    }

    /// Replaces this node's state of encryption at rest, and fills in the node's id.
    pub fn note_encryption(&self, mut state: NodeEncryption) {
        state.node.clone_from(&self.here.node);
        self.inspector.encryption.store(Some(Arc::new(state)));
    }

    pub fn observe_handler(&self) -> Arc<dyn RequestHandler> {
        Arc::new(self.here.clone())
    }

    pub fn inspect_handler(&self) -> Arc<dyn RequestHandler> {
        Arc::new(InspectServer(Arc::clone(&self.inspector)))
    }
}

impl LocalObservation {
    fn response(&self) -> ObserveResponse {
        let observed = self.newest.load();
        let alarm = |alarm: &telemetry::Alarm| Alarm {
            name: alarm.name.to_owned(),
            severity: alarm.severity.as_str().to_owned(),
            text: alarm.text.clone(),
            remedy: alarm.remedy.to_owned(),
            nodes: vec![self.node.clone()],
        };
        ObserveResponse {
            alarms: observed.alarms.iter().map(alarm).collect(),
            nodes: vec![self.node_metrics(&observed)],
            ..ObserveResponse::default()
        }
    }

    #[expect(clippy::cast_precision_loss, reason = "the API documents precision up to 2^53")]
    fn node_metrics(&self, observed: &Observation) -> NodeFigures {
        let Observation { pace, disk, leads, .. } = observed;
        NodeFigures {
            id: self.node.clone(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            leaders: u32::try_from(*leads).unwrap_or(u32::MAX),
            calls: pace.calls,
            errors: pace.errors,
            p99_seconds: pace.p99.map(|time| time.as_secs_f64()),
            sync_p99_seconds: pace.sync_p99.map(|time| time.as_secs_f64()),
            disk_total_bytes: disk.map_or(0.0, |disk| disk.total as f64),
            disk_free_bytes: disk.map_or(0.0, |disk| disk.available as f64),
        }
    }
}

/// Decodes a peer's response.
fn decode(answer: &Bytes) -> Result<ObserveResponse, String> {
    let Some((&KIND, message)) = answer.split_first() else {
        return Err("it runs an older release that does not support this request".to_owned());
    };
    ObserveResponse::decode(message)
        .map_err(|error| format!("the node's response is malformed: {error}"))
}

/// Merges the responses of all nodes. Identical alarms are combined into one.
fn merge(answers: impl Iterator<Item = Result<ObserveResponse, SilentNode>>) -> ObserveResponse {
    let mut merged = ObserveResponse::default();
    let mut alarms: BTreeMap<_, Alarm> = BTreeMap::new();
    for answer in answers {
        let answer = match answer {
            Ok(answer) => answer,
            Err(silent) => {
                merged.silent.push(silent);
                continue;
            }
        };

        merged.nodes.extend(answer.nodes);
        merged.left_out += answer.left_out;
        for alarm in answer.alarms {
            // Severity names happen to sort alphabetically in order of urgency.
            let key = (alarm.severity.clone(), alarm.name.clone(), alarm.text.clone());
            match alarms.get_mut(&key) {
                Some(known) => known.nodes.extend(alarm.nodes),
                None => _ = alarms.insert(key, alarm),
            }
        }
    }

    merged.alarms = alarms.into_values().collect();
    for alarm in &mut merged.alarms {
        alarm.nodes.sort_unstable();
    }
    merged.nodes.sort_unstable_by(|one, two| one.id.cmp(&two.id));
    merged.silent.sort_unstable_by(|one, two| one.id.cmp(&two.id));
    shorten(merged)
}

/// Truncates a response to the size limit. Node metrics are dropped first, then unresponsive nodes,
/// and alarms last.
fn shorten(mut answer: ObserveResponse) -> ObserveResponse {
    let (mut room, mut left_out) = (RESPONSE_BYTES_MAX - 2 * FRAME_BYTES, answer.left_out);
    let mut fits = |bytes: usize| {
        let rest = room.checked_sub(bytes + FRAME_BYTES);
        match rest {
            Some(rest) => room = rest,
            None => left_out = left_out.saturating_add(1),
        }
        rest.is_some()
    };
    answer.alarms.retain(|alarm| fits(alarm.encoded_len()));
    answer.silent.retain(|silent| fits(silent.encoded_len()));
    answer.nodes.retain(|node| fits(node.encoded_len()));
    answer.left_out = left_out;
    answer
}

/// Handles observe and inspect requests from peers, and delegates all other requests to `R`.
pub struct ObserveHandler<R> {
    observe: Arc<dyn RequestHandler>,
    inspect: Arc<dyn RequestHandler>,
    others: R,
}

impl<R: RequestHandler> RequestHandler for ObserveHandler<R> {
    fn answer(&self, from: &NodeName, question: Bytes) -> BoxFuture<'static, Bytes> {
        match AskKind::of(&question) {
            Some(AskKind::Observe) => self.observe.answer(from, question),
            Some(AskKind::Inspect) => self.inspect.answer(from, question),
            _ => self.others.answer(from, question),
        }
    }
}

struct InspectServer(Arc<Inspector>);

impl RequestHandler for InspectServer {
    fn answer(&self, _: &NodeName, question: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(Arc::clone(&self.0).respond(question.slice(1..)))
    }
}

impl RequestHandler for LocalObservation {
    fn answer(&self, _: &NodeName, _: Bytes) -> BoxFuture<'static, Bytes> {
        let mut answer = vec![KIND];
        self.response().encode(&mut answer).expect("encoding into a Vec cannot fail");
        Box::pin(ready(Bytes::from(answer)))
    }
}

#[cfg(test)]
mod tests;
