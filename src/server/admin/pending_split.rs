//! Announces, recommends, postpones and predicts a resharding that has not begun.

use std::time::Duration;

use kvstore_api::admin::member::Member;
use kvstore_api::admin::split::rejected;
use kvstore_backup::key_group_rule;
use kvstore_core::access::Permission;
use kvstore_core::cluster::{ClusterState, SplitRequest};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::node::{Countdown, DiskNeed, Node, SplitPrediction};
use kvstore_net::proto::admin::{
    PendingSplit, PostponeSplitRequest, PostponeSplitResponse, PredictSplitRequest,
    PredictSplitResponse, PredictedShard, ShardRecommendation, SplitDiskSpace,
};

use super::CLUSTER;
use super::handlers::Handler;

/// The longest postponement: 366 days.
const POSTPONEMENT_SECONDS_MAX: u32 = 366 * 86_400;

/// Returns the automatic split that the cluster is heading for, if there is one.
pub(super) async fn describe(node: &Node) -> Option<PendingSplit> {
    let pending = node.pending_split().await?;

    let mut message = PendingSplit {
        postponed: pending.is_postponed,
        reason: pending.reason,
        ..Default::default()
    };
    if let Some(layout) = pending.layout {
        message.shards = layout.shards;
        message.key_groups = layout.key_groups.map(key_group_rule::encode);
        message.effects = layout.split_effects().map(str::to_owned).into();
    }
    match pending.countdown {
        Countdown::Running(remaining) => message.remaining_seconds = Some(remaining.as_secs_f64()),
        Countdown::Waiting(reason) => message.waiting_for = reason,
    }
    Some(message)
}

/// Returns a shard count that would serve the observed requests better, if there is one.
pub(super) async fn recommend(node: &Node) -> Option<ShardRecommendation> {
    let recommendation = node.shard_recommendation().await?;

    let message =
        ShardRecommendation { shards: recommendation.shards, reason: recommendation.reason };
    Some(message)
}

/// Returns a response with the disk needs of the predicted resharding, and with the reason why it
/// could not begin now.
async fn assess(member: &Member, prediction: &SplitPrediction) -> Result<PredictSplitResponse> {
    let layout = prediction.layout;
    let node = member.node()?;
    let state = node.meta().confirmed().await?;
    let mut response = PredictSplitResponse::default();

    // Plan as if all nodes were up, so that an outage does not hide the needs of the other nodes.
    let all = state.members.keys().cloned().collect();
    let mut planned = ClusterState::clone(&state);
    let reached = member.reached(&state);
    let mut outcome =
        planned.clone().begin_resharding(layout, &reached).map(drop).map_err(rejected);

    if matches!(planned.begin_resharding(layout, &all), Ok(true)) {
        let (needs, space) = node.disk_needs(&planned, prediction).await;
        response.disks = needs.into_iter().map(describe_disk).collect();
        response.effects = layout.split_effects().map(str::to_owned).into();
        outcome = outcome.and(space);
    }

    if let Err(error) = outcome {
        error.message().clone_into(&mut response.obstacle);
    }
    Ok(response)
}

fn describe_disk(need: DiskNeed) -> SplitDiskSpace {
    SplitDiskSpace {
        sufficient: need.is_met(),
        needed_bytes: need.needed_bytes,
        spare_bytes: need.available_bytes,
        node: need.node.0,
    }
}

impl Handler<'_> {
    pub(super) async fn postpone_split(
        &self,
        request: PostponeSplitRequest,
    ) -> Result<PostponeSplitResponse> {
        let seconds = request.seconds;
        self.begin_cluster_change(CLUSTER, &format!("seconds {seconds}")).await?;
        if seconds > POSTPONEMENT_SECONDS_MAX {
            let message = format!(
                "the postponement is {seconds} s, but must be at most {POSTPONEMENT_SECONDS_MAX} s (366 days); to never split automatically, set kvstore.hash-ring.split: manual"
            );
            return Err(Error::new(Reason::InvalidRequest, message).with("field", "seconds"));
        }

        let node = self.member("splits")?.node()?;
        let until = node.events().now().saturating_add(Duration::from_secs(seconds.into()));
        node.meta().change(|state| state.postpone_split(seconds)).await?;

        let response =
            PostponeSplitResponse { until_ms: if seconds == 0 { 0 } else { until.as_millis() } };
        Ok(response)
    }

    pub(super) async fn predict_split(
        &self,
        request: PredictSplitRequest,
    ) -> Result<PredictSplitResponse> {
        self.admin.api.authorize(&self.caller, Permission::Admin).map(drop)?;
        let key_groups = key_group_rule::decode(request.key_groups.as_ref())?;
        let request = SplitRequest { shards: request.shards, key_groups };
        let member = self.member("splits")?;
        let prediction = member.node()?.predict_split(request).await?;

        let mut response = assess(member, &prediction).await?;
        response.key_groups = prediction.layout.key_groups.map(key_group_rule::encode);
        response.exact = prediction.is_exact;
        response.warning = prediction.skew_warning().unwrap_or_default();
        for size in prediction.shards {
            let shard = PredictedShard { keys: size.keys, bytes: size.bytes };
            response.shards.push(shard);
        }
        Ok(response)
    }
}
