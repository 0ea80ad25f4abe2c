//! Describes, postpones and predicts a split that has not begun.

use std::time::Duration;

use super::CLUSTER;
use super::handlers::Handler;
use crate::access::Permission;
use crate::backup::key_group_rule;
use crate::cluster::SplitRequest;
use crate::error::{Error, Reason, Result};
use crate::node::{Countdown, Node};
use crate::prelude::*;
use crate::proto::admin::{
    PendingSplit, PostponeSplitRequest, PostponeSplitResponse, PredictSplitRequest,
    PredictSplitResponse, PredictedShard,
};

/// The longest postponement: 366 days.
const POSTPONEMENT_SECONDS_MAX: u32 = 366 * 86_400;

/// Returns the automatic split that the cluster is heading for, if there is one.
pub(super) async fn describe(node: &Node) -> Option<PendingSplit> {
    let pending = node.pending_split().await?;

    let mut message = PendingSplit::default();
    message.postponed = pending.is_postponed;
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

        let mut response = PostponeSplitResponse::default();
        response.until_ms = if seconds == 0 { 0 } else { until.as_millis() };
        Ok(response)
    }

    pub(super) async fn predict_split(
        &self,
        request: PredictSplitRequest,
    ) -> Result<PredictSplitResponse> {
        self.admin.api.authorize(&self.caller, Permission::Admin).map(drop)?;
        let key_groups = key_group_rule::decode(request.key_groups.as_ref())?;
        let request = SplitRequest { shards: request.shards, key_groups };
        let prediction = self.member("splits")?.node()?.predict_split(request).await?;

        let mut response = PredictSplitResponse::default();
        response.exact = prediction.is_exact;
        response.warning = prediction.skew_warning().unwrap_or_default();
        for size in prediction.shards {
            let mut shard = PredictedShard::default();
            shard.keys = size.keys;
            shard.bytes = size.bytes;
            response.shards.push(shard);
        }
        Ok(response)
    }
}
