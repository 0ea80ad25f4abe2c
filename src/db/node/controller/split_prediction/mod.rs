//! Predicts the size of each shard after a resharding, from one replica of each current shard.
//!
//! The sources are divided among the nodes that hold them.

mod survey;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use kvstore_core::cluster::{ClusterState, NodeName, ShardLayout, SplitRequest};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::SHARDS_MAX;
use kvstore_storage::engine::{Direction, KeyRange};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use self::survey::{RowVisitor, WorkLimit, survey};
use crate::node::controller::shard_count::SplitPlanner;
use crate::node::peer_rpc::{Encoding, PeerRpc};
use crate::raft::ask::AskKind;
use crate::raft::blocking::offload;
use crate::raft::types::GroupId;

const RPC: PeerRpc<SurveyRequest, Result<SplitPrediction, String>> =
    PeerRpc::new(AskKind::SplitPrediction, Encoding::JSON, Encoding::JSON);

/// The limit of each of the survey's two phases, for all sources of a node together.
const PHASE_LIMIT: WorkLimit = WorkLimit { bytes: 1 << 30, time: Duration::from_secs(5) };

/// The time limit of each phase of a [`SurveyEffort::Brief`] survey.
const BRIEF_PHASE_TIME: Duration = Duration::from_secs(1);

/// How long to wait for another node's prediction.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A shard is too large if it has this many times the average share.
const SKEW_FACTOR: f64 = 2.0;

/// A shard is also too large if its share exceeds the average by this much, which matters when
/// there are few shards.
const SKEW_SHARE: f64 = 0.25;

/// Uneven bytes are not reported if the largest shard is smaller than this.
const SKEW_BYTES_MIN: u64 = 1 << 20;

/// The predicted contents of one shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSize {
    pub keys: u64,
    /// The total size of the keys and values.
    pub bytes: u64,
    /// The keys, each counted once per index that covers it. Releases up to 0.5.0 omit it.
    #[serde(default)]
    pub(crate) indexed: u64,
}

/// How long a survey may take.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) enum SurveyEffort {
    #[default]
    Thorough,
    /// Fits into the usual timeout of a request.
    Brief,
}

/// The predicted contents of all shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitPrediction {
    pub layout: ShardLayout,
    pub shards: Vec<ShardSize>,
    /// False if some of the keys were only sampled.
    pub is_exact: bool,
}

#[derive(Serialize, Deserialize)]
struct SurveyRequest {
    #[serde(flatten)]
    layout: ShardLayout,
    /// The groups to read. Release 0.4.0 omits them, and means the initial shard.
    #[serde(default)]
    sources: Vec<u32>,
    #[serde(default)]
    effort: SurveyEffort,
}

impl SplitPrediction {
    fn empty(layout: ShardLayout) -> Self {
        Self { layout, shards: vec![ShardSize::default(); layout.shards as usize], is_exact: true }
    }

    /// Adds the prediction for other sources.
    fn include(&mut self, other: &Self) {
        self.is_exact &= other.is_exact;
        for (sum, size) in self.shards.iter_mut().zip(&other.shards) {
            sum.keys += size.keys;
            sum.bytes += size.bytes;
            sum.indexed += size.indexed;
        }
    }

    /// Returns a warning if one shard would be much larger than the average.
    #[expect(clippy::cast_precision_loss, reason = "shares need few digits")]
    pub fn skew_warning(&self) -> Option<String> {
        let even_share = 1.0 / f64::from(self.layout.shards);
        let share_max = (even_share * SKEW_FACTOR).min(even_share + SKEW_SHARE);
        let outlier = |size: fn(&ShardSize) -> u64, size_min: f64, unit: &'static str| {
            let total: u64 = self.shards.iter().map(size).sum();
            let (largest, shard) = self.shards.iter().map(size).zip(0_u32..).max()?;
            let share = largest as f64 / total as f64;
            (share > share_max && largest as f64 > size_min).then_some((shard, share, unit))
        };

        // Hashing few keys is uneven by chance, so allow for four standard deviations.
        let mean_keys = self.shards.iter().map(|it| it.keys).sum::<u64>() as f64 * even_share;
        let keys_min = (mean_keys + 4.0 * mean_keys.sqrt()).max(4.0);
        let (shard, share, unit) = outlier(|it| it.keys, keys_min, "keys")
            .or_else(|| outlier(|it| it.bytes, SKEW_BYTES_MIN as f64, "bytes"))?;

        let remedy = match self.layout.key_groups {
            Some(_) => "a key group is never divided, so consider a rule with more segments",
            None => "a few large values dominate the data",
        };
        Some(format!(
            "shard {shard} would hold {:.0} % of the {unit}, where an even share is {:.0} %; {remedy}",
            100.0 * share,
            100.0 * even_share
        ))
    }
}

impl SplitPlanner {
    /// Returns the encoded response to another node's request.
    pub(in crate::node) async fn respond_with_prediction(
        self: Arc<Self>,
        payload: Bytes,
    ) -> Option<Bytes> {
        let prediction = self.predict_locally(RPC.decode_request(&payload)?).await;
        Some(RPC.encode_response(&prediction.map_err(|error| error.message().to_owned())))
    }

    /// Surveys the current shards of `state`, and predicts the shards of `layout`.
    pub(super) async fn predict(
        self: &Arc<Self>,
        state: &ClusterState,
        layout: ShardLayout,
        effort: SurveyEffort,
    ) -> Result<SplitPrediction> {
        let mut surveys = Vec::new();
        for (holder, sources) in self.assign_sources(state)? {
            surveys.push(self.predict_on(holder, SurveyRequest { layout, sources, effort }));
        }

        let mut prediction = SplitPrediction::empty(layout);
        for part in try_join_all(surveys).await? {
            prediction.include(&part);
        }
        Ok(prediction)
    }

    /// Assigns each source to the usable replica whose node has the least to read, preferably this node.
    fn assign_sources(&self, state: &ClusterState) -> Result<BTreeMap<NodeName, Vec<u32>>> {
        let is_usable = |node: &&NodeName| {
            *node == self.host.name()
                || self.host.settings.transport.reaches(node)
                    && !self.host.meta.route().avoids(node)
        };

        let mut assigned = BTreeMap::<NodeName, Vec<u32>>::new();
        for (id, shard) in state.serving() {
            let work = |node: &&NodeName| {
                (assigned.get(*node).map_or(0, Vec::len), *node != self.host.name())
            };
            let intact = shard.voters.iter().filter(|(replica, _)| !shard.void.contains(replica));
            let holder = intact.map(|(_, node)| node).filter(is_usable).min_by_key(work);
            assigned.entry(holder.ok_or_else(no_replica)?.clone()).or_default().push(id.0);
        }
        Ok(assigned)
    }

    async fn predict_on(
        self: &Arc<Self>,
        holder: NodeName,
        request: SurveyRequest,
    ) -> Result<SplitPrediction> {
        if holder == *self.host.name() {
            return self.predict_locally(request).await;
        }

        let prediction = RPC.call(&self.host, &holder, &request, RESPONSE_TIMEOUT).await.flatten();
        prediction.map_err(|why| {
            let message = format!("node {holder} did not predict the shard sizes: {why}");
            Error::new(Reason::NotServing, message)
        })
    }

    async fn predict_locally(self: &Arc<Self>, request: SurveyRequest) -> Result<SplitPrediction> {
        let SurveyRequest { layout, mut sources, effort } = request;
        if sources.is_empty() {
            sources.push(self.host.meta.state().ok_or_else(no_replica)?.unsplit_id().0);
        }
        if !(1..=SHARDS_MAX).contains(&layout.shards) {
            let message =
                format!("the shard count is {}, but must be 1 to {SHARDS_MAX}", layout.shards);
            return Err(Error::new(Reason::InvalidRequest, message));
        }
        let permit = Arc::clone(&self.split_predictions).try_acquire_owned().map_err(|_| {
            Error::overloaded(
                "another prediction of the shard sizes is running",
                Duration::from_secs(1),
            )
        })?;

        // Include the latest writes if possible. A slightly stale replica is good enough otherwise.
        let readable =
            |source: &u32| self.host.replica(GroupId(*source)).filter(|it| it.may_read(true));
        let replicas =
            sources.iter().map(readable).collect::<Option<Vec<_>>>().ok_or_else(no_replica)?;
        let confirmed = join_all(replicas.iter().map(|replica| replica.confirm()));
        let _ = timeout(self.host.settings.election_timeout, confirmed).await;
        drop(replicas);

        let planner = Arc::clone(self);
        let surveyed = offload(move || {
            let _permit = permit;
            planner.survey_sources(&sources, layout, effort)
        });
        surveyed.await.map_err(|error| Error::new(Reason::Internal, error.to_string()))?
    }

    /// Surveys the local replicas of `sources` in turn. Performs blocking I/O.
    fn survey_sources(
        &self,
        sources: &[u32],
        layout: ShardLayout,
        effort: SurveyEffort,
    ) -> Result<SplitPrediction> {
        let state = self.host.meta.state().ok_or_else(no_replica)?;
        let count = u32::try_from(sources.len()).unwrap_or(u32::MAX);
        let time = match effort {
            SurveyEffort::Thorough => PHASE_LIMIT.time,
            SurveyEffort::Brief => BRIEF_PHASE_TIME,
        };
        let limit = WorkLimit { bytes: PHASE_LIMIT.bytes / u64::from(count), time: time / count };

        // Sampling visits every level of the trie, so a very deep trie can exceed the limit.
        let deadline = Instant::now() + 3 * PHASE_LIMIT.time;
        let mut prediction = SplitPrediction::empty(layout);
        for source in sources {
            let scan = |range: KeyRange<'_>, direction, visit: &mut RowVisitor<'_>| {
                if Instant::now() > deadline {
                    let message = "the disk is too slow to sample the keys; retry under less load";
                    return Err(Error::new(Reason::NotServing, message));
                }
                self.scan_replica(GroupId(*source), range, direction, visit)
            };
            prediction.include(&survey(&scan, layout, state.indexes(), limit)?);
        }
        Ok(prediction)
    }

    /// Looks up the replica for each scan, so that a survey delays neither a shutdown nor the
    /// removal of the replica.
    fn scan_replica(
        &self,
        group: GroupId,
        range: KeyRange<'_>,
        direction: Direction,
        visit: &mut RowVisitor<'_>,
    ) -> Result<()> {
        let replica = self.host.replica(group).filter(|_| !self.host.stopping.is_cancelled());
        replica.ok_or_else(no_replica)?.state().with_engine(|engine| {
            let mut rows = engine.scan(range, direction)?;
            while rows.next()?.is_some_and(|row| visit(row.key, row.value)) {}
            Ok(())
        })
    }

    /// Predicts the shard sizes after the split that `request` describes.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if the split has begun or the layout is not allowed; OVERLOADED while
    /// another prediction runs; NOT_SERVING if no replica can be read.
    pub async fn predict_split(self: &Arc<Self>, request: SplitRequest) -> Result<SplitPrediction> {
        let rejected = |why: String| Error::new(Reason::FailedPrecondition, why);
        let state = self.host.meta.confirmed().await?;
        if state.is_splitting() {
            return Err(rejected(
                "the split has begun; `kvstore status` shows its progress".to_owned(),
            ));
        }

        let request = self.complete_split_request(request).await;
        let layout = state.requested_layout(request, self.split_policy().preference);
        let layout = layout.map_err(|why| rejected(why.0))?;
        self.predict(&state, layout, SurveyEffort::Thorough).await
    }
}

fn no_replica() -> Error {
    Error::new(Reason::NotServing, "a shard has no available replica; retry in a moment")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warning(keys: &[u64], bytes_per_key: &[u64]) -> Option<String> {
        let size =
            |(&keys, bytes): (&u64, &u64)| ShardSize { keys, bytes: keys * bytes, indexed: 0 };
        let shards: Vec<_> = keys.iter().zip(bytes_per_key.iter().cycle()).map(size).collect();
        let layout = ShardLayout::ungrouped(u32::try_from(shards.len()).expect("few shards"));
        SplitPrediction { layout, shards, is_exact: true }.skew_warning()
    }

    #[test]
    fn request_is_compatible_with_the_bare_layout_of_release_0_4_0() {
        let released = r#"{"shards":4,"key_groups":{"delimiter":"/","segments":2}}"#;
        let request: SurveyRequest = serde_json::from_str(released).expect("a request");
        assert!(request.sources.is_empty() && request.layout.key_groups.is_some());

        let sent = serde_json::to_string(&request).expect("serializable");
        assert_eq!(serde_json::from_str::<ShardLayout>(&sent).ok(), Some(request.layout));
    }

    #[test]
    fn only_a_clearly_larger_shard_is_reported() {
        for (keys, bytes, expected) in [
            (&[100, 620, 140, 140][..], &[10][..], "shard 1 would hold 62 % of the keys"),
            (&[900, 100], &[10], "shard 0 would hold 90 % of the keys"),
            (&[100, 100], &[10, 1 << 20], "shard 1 would hold 100 % of the bytes"),
        ] {
            assert!(warning(keys, bytes).is_some_and(|it| it.starts_with(expected)), "{expected}");
        }
        for keys in [[0, 0, 0, 0], [3, 0, 0, 1], [300, 200, 250, 250]] {
            assert_eq!(warning(&keys, &[10]), None, "{keys:?}");
        }
    }
}
