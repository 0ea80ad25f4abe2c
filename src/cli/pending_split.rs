//! Describes an upcoming automatic split for `status`, `doctor` and `node list`, and after every
//! command that can schedule the split.

use kvstore_backup::key_group_rule;
use kvstore_core::cluster::{KeyGroups, ShardLayout};
use kvstore_net::proto::admin::{
    GetClusterSettingsRequest, GetConfigRequest, ListNodesRequest, PendingSplit,
};
use kvstore_net::{Client, Failure};
use kvstore_tools::error::Result;
use kvstore_tools::output::{Output, age, print_message};
use serde_json::{Value, json};

use super::admin::cluster_health;
use super::findings::Finding;
use super::shard_count::resharding_notice;

const POSTPONE_COMMAND: &str = "kvstore cluster split --postpone 24h";

fn key_groups(split: &PendingSplit) -> Option<KeyGroups> {
    key_group_rule::decode(split.key_groups.as_ref()).ok().flatten()
}

/// Returns the split's layout, countdown and reason.
fn describe(split: &PendingSplit) -> String {
    let layout = ShardLayout { shards: split.shards, key_groups: key_groups(split) };
    let into = if split.shards == 0 { String::new() } else { format!(" into {layout}") };
    let postponed = if split.postponed { " (postponed)" } else { "" };
    let because =
        if split.reason.is_empty() { String::new() } else { format!(", because {}", split.reason) };

    match split.remaining_seconds {
        Some(seconds) => {
            format!("the cluster splits{into} in {}{postponed}{because}", age(seconds))
        }
        None => format!("a split{into} is pending{postponed}{because}: {}", split.waiting_for),
    }
}

/// Returns one line with the countdown and the command that postpones it.
pub(super) fn notice(split: &PendingSplit) -> String {
    format!("{}; to postpone it, run: {POSTPONE_COMMAND}", describe(split))
}

/// Finishes a command's output, and reports on standard error if the cluster is heading for a split.
/// `joining` names a node that the command has invited to join.
pub(super) async fn announce(
    client: &Client,
    joining: Option<&str>,
    output: &mut Output,
) -> Result<()> {
    output.finish()?;

    match Box::pin(outlook(client, joining)).await {
        Ok(Some(text)) => print_message(&text),
        Ok(None) => {}
        // The command itself has succeeded.
        Err(failure) => print_message(&format!(
            "cannot check whether a split is pending ({failure}); run: kvstore status"
        )),
    }
    Ok(())
}

async fn outlook(client: &Client, joining: Option<&str>) -> Result<Option<String>, Failure> {
    let health = cluster_health(client).await?;
    if let Some(split) = &health.pending_split {
        return Ok(Some(notice(split)));
    }

    if let Some(notice) = resharding_notice(&health) {
        return Ok(Some(notice));
    }

    match joining {
        Some(id) if !health.etcd_mode && health.split_cancellation.is_empty() => {
            outlook_after_join(client, id).await
        }
        _ => Ok(None),
    }
}

/// Predicts from the responding node's settings whether a join makes an unsplit cluster split.
async fn outlook_after_join(client: &Client, id: &str) -> Result<Option<String>, Failure> {
    let settings = client.get_cluster_settings(GetClusterSettingsRequest {}).await?.settings;
    let listing = client.list_nodes(ListNodesRequest {}).await?;
    let mut nodes = listing.nodes;
    nodes.retain(|node| node.weight > 0 && matches!(node.state.as_str(), "up" | "down"));
    if nodes.len() < settings.unwrap_or_default().replication_factor as usize {
        return Ok(None);
    }

    let config = client.get_config(GetConfigRequest::default()).await?.values;
    let setting = |key: &str| config.iter().find(|it| it.key == key).map(|it| it.value.as_str());

    // With default settings, only size or load starts the countdown.
    let is_explicit = |key: &str| config.iter().any(|it| it.key == key && it.origin != "default");
    let counts_nodes =
        is_explicit("kvstore.hash-ring.split") || is_explicit("kvstore.hash-ring.split-after");
    let is_automatic = counts_nodes
        && setting("kvstore.hash-ring.split") != Some("manual")
        && setting("kvstore.hash-ring.shards") != Some("1");

    Ok(setting("kvstore.hash-ring.split-after").filter(|_| is_automatic).map(|delay| format!(
        "unless {id} replaces another node, its join starts a countdown of {delay} to the first split, if the cluster was never split; to postpone it, run: {POSTPONE_COMMAND}"
    )))
}

/// Returns the finding of `doctor`, which concerns all `nodes`.
pub(super) fn finding(split: &PendingSplit, nodes: &[&str]) -> Finding {
    let remedy = format!(
        "review it with kvstore cluster split --dry-run; to postpone it, run {POSTPONE_COMMAND}"
    );
    Finding::warn("split_pending", nodes, describe(split), &remedy)
}

/// Returns the value of the field `pendingSplit`, which is null if no split is pending.
pub(super) fn to_json(split: Option<&PendingSplit>) -> Value {
    let Some(split) = split else { return Value::Null };
    json!({
        "shards": split.shards,
        "keyGroups": key_groups(split),
        "remainingSeconds": split.remaining_seconds,
        "waitingFor": split.waiting_for,
        "postponed": split.postponed,
        "reason": split.reason,
        "effects": split.effects,
        "postponeCommand": POSTPONE_COMMAND,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_has_the_countdown_or_the_reason_for_waiting() {
        let mut split =
            PendingSplit { waiting_for: "node n2 is down".to_owned(), ..Default::default() };
        assert!(notice(&split).starts_with("a split is pending: node n2 is down; to postpone"));

        split.shards = 16;
        split.reason = "node n1 is busy".to_owned();
        split.remaining_seconds = Some(1_750.5);
        assert_eq!(
            notice(&split),
            "the cluster splits into 16 shards with no key groups in 29m 10s, because node n1 is busy; to postpone it, run: kvstore cluster split --postpone 24h"
        );
    }
}
