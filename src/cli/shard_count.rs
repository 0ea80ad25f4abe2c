//! Describes a running resharding, the nodes without replicas and the recommended shard count, for
//! `status` and `doctor`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use kvstore_backup::key_group_rule;
use kvstore_net::proto::admin::{
    GetClusterHealthResponse, NodeHealth, Resharding, ShardRecommendation,
};
use kvstore_tools::output::{count, to_count};
use serde_json::{Value, json};

use super::admin::pair;

/// From this share, the rest of the copy depends on the clients' writes, so a percentage would mislead.
const NEARLY_COPIED: f64 = 0.99;

fn shards(number: u32) -> String {
    count(number.into(), "shard", "shards")
}

/// Returns the phase and the progress, such as `copying, about 43 % of the keys are copied`.
pub(super) fn describe_progress(resharding: &Resharding) -> String {
    let Resharding { phase, progress, detail, stall_cause, stalled_seconds, .. } = resharding;
    let mut text = if phase.is_empty() { "in progress" } else { phase }.to_owned();

    if let Some(progress) = progress.filter(|share| *share < NEARLY_COPIED) {
        let _ = write!(text, ", about {} % of the keys are copied", to_count(100.0 * progress));
    }
    if !stall_cause.is_empty() {
        let _ = write!(text, "; stalled for {} min: {stall_cause}", stalled_seconds / 60);
    } else if !detail.is_empty() {
        let _ = write!(text, " (last failure: {detail})");
    }
    text
}

/// Returns one line with the progress of a running resharding and the command that cancels it.
pub(super) fn resharding_notice(health: &GetClusterHealthResponse) -> Option<String> {
    let resharding = health.resharding.as_ref()?;
    Some(format!(
        "the shard count is changing from {} to {}: {}; to cancel, run: kvstore cluster split --cancel",
        health.shards,
        resharding.shards,
        describe_progress(resharding)
    ))
}

/// Returns the value of the field `resharding`, which is null if none is running.
pub(super) fn resharding_to_json(health: &GetClusterHealthResponse) -> Value {
    let Some(resharding) = &health.resharding else { return Value::Null };
    json!({
        "fromShards": health.shards,
        "shards": resharding.shards,
        "keyGroups": key_group_rule::decode(resharding.key_groups.as_ref()).ok().flatten(),
        "phase": resharding.phase,
        "progress": resharding.progress,
        "detail": resharding.detail,
        "stallCause": resharding.stall_cause,
        "stalledSeconds": resharding.stalled_seconds,
    })
}

fn empty_nodes(health: &GetClusterHealthResponse) -> impl Iterator<Item = &NodeHealth> {
    health.nodes.iter().filter(|node| !node.no_replica_reason.is_empty())
}

/// Returns a row of `status` for each reason why nodes hold no replica.
pub(super) fn empty_node_rows(health: &GetClusterHealthResponse) -> Vec<Vec<String>> {
    let mut by_reason = BTreeMap::<&str, Vec<&str>>::new();
    for node in empty_nodes(health) {
        by_reason.entry(&node.no_replica_reason).or_default().push(&node.id);
    }

    by_reason
        .into_iter()
        .map(|(reason, nodes)| {
            pair("no replicas", format!("on {}, because {reason}", nodes.join(", ")))
        })
        .collect()
}

/// Returns the value of the field `nodesWithoutReplicas`.
pub(super) fn empty_nodes_to_json(health: &GetClusterHealthResponse) -> Value {
    empty_nodes(health).map(|it| json!({ "id": it.id, "reason": it.no_replica_reason })).collect()
}

fn command(recommendation: &ShardRecommendation) -> String {
    format!("kvstore cluster split --shards {}", recommendation.shards)
}

/// Returns one line with the recommended count and the command that applies it.
pub(super) fn recommendation_notice(health: &GetClusterHealthResponse) -> Option<String> {
    let recommendation = health.recommendation.as_ref()?;
    Some(format!(
        "advice: use {} instead of {}: {}; run: {}",
        shards(recommendation.shards),
        health.shards,
        recommendation.reason,
        command(recommendation)
    ))
}

/// Returns the value of the field `recommendation`, which is null if the count fits.
pub(super) fn recommendation_to_json(health: &GetClusterHealthResponse) -> Value {
    let Some(recommendation) = &health.recommendation else { return Value::Null };
    json!({
        "shards": recommendation.shards,
        "currentShards": health.shards,
        "reason": recommendation.reason,
        "command": command(recommendation),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recommendation_has_its_reason_and_command() {
        let mut health = GetClusterHealthResponse::default();
        assert_eq!(recommendation_notice(&health), None);
        assert_eq!(recommendation_to_json(&health), Value::Null);

        health.shards = 16;
        let recommendation = health.recommendation.insert(ShardRecommendation::default());
        recommendation.shards = 1;
        recommendation.reason = "most requests cross shards".to_owned();
        assert_eq!(
            recommendation_notice(&health).expect("a recommendation"),
            "advice: use 1 shard instead of 16: most requests cross shards; run: kvstore cluster split --shards 1"
        );
        assert_eq!(recommendation_to_json(&health)["command"], "kvstore cluster split --shards 1");
    }

    #[test]
    fn progress_omits_what_the_node_does_not_know() {
        let mut resharding = Resharding::default();
        assert_eq!(describe_progress(&resharding), "in progress");

        resharding.phase = "copying".to_owned();
        resharding.progress = Some(0.25);
        resharding.detail = "n2 restarted".to_owned();
        assert_eq!(
            describe_progress(&resharding),
            "copying, about 25 % of the keys are copied (last failure: n2 restarted)"
        );

        resharding.progress = Some(1.0);
        resharding.stall_cause = "no quorum".to_owned();
        resharding.stalled_seconds = 130;
        assert_eq!(describe_progress(&resharding), "copying; stalled for 2 min: no quorum");
    }
}
