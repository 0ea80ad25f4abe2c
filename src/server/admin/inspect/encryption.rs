//! The `GetEncryption` RPC: collects the encryption state of all nodes, and decides which keys can
//! be removed. The CLI and the console only display that decision.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvstore_net::proto::admin::{
    GetEncryptionResponse, KeySummary, KeyUsage, NodeEncryption, SilentNode,
};
use kvstore_net::proto::raft::inspect_request::Query;

use crate::admin::AdminApi;
use crate::admin::maintenance::cluster_health;

/// How long to wait for a nearby peer. Short, because every `kvstore status` makes this call.
const PEER_TIMEOUT: Duration = Duration::from_millis(900);

impl AdminApi {
    pub(crate) async fn encryption(&self) -> GetEncryptionResponse {
        // A query to a frozen or partitioned node would only time out.
        let health = cluster_health(self).unwrap_or_default().nodes;
        let (unreachable, reachable): (Vec<_>, Vec<_>) = (self.members().into_iter())
            .partition(|member| health.iter().any(|node| node.id == member.0 && !node.reachable));

        let (reports, mut silent) =
            self.query_all(&reachable, Query::Encryption(true), PEER_TIMEOUT).await;
        silent.extend(unreachable.into_iter().map(|node| SilentNode {
            reason: format!("{} cannot reach {node}", self.node_id()),
            id: node.0,
        }));
        silent.sort_unstable_by(|left, right| left.id.cmp(&right.id));

        let knows_members = !health.is_empty();
        let mut response = GetEncryptionResponse::default();
        response.nodes = reports.into_iter().map(|(_, report)| report).collect();
        response.keys = summarize(&response.nodes, knows_members && silent.is_empty());
        response.silent = silent;
        response
    }
}

/// Adds up the usage of each key, active keys first. `is_complete` says that `nodes` are all members.
fn summarize(nodes: &[NodeEncryption], is_complete: bool) -> Vec<KeySummary> {
    let mut usages: BTreeMap<&str, Vec<(&str, &KeyUsage)>> = BTreeMap::new();
    for node in nodes {
        for usage in node.keys.iter().filter(|usage| is_needed(usage) || !usage.file.is_empty()) {
            usages.entry(&usage.id).or_default().push((&node.node, usage));
        }
    }

    let summaries = usages.iter().map(|(id, usages)| summarize_key(id, usages, is_complete));
    let (mut keys, inactive): (Vec<_>, Vec<_>) = summaries.partition(|key| key.state == "active");
    keys.extend(inactive);
    keys
}

fn summarize_key(id: &str, usages: &[(&str, &KeyUsage)], is_complete: bool) -> KeySummary {
    let nodes_where = |test: fn(&KeyUsage) -> bool| -> Vec<String> {
        usages.iter().filter(|(_, usage)| test(usage)).map(|(node, _)| (*node).to_owned()).collect()
    };
    let needs = [
        ("active", nodes_where(|usage| usage.active)),
        ("in_data", nodes_where(is_needed_for_data)),
        ("in_copies", nodes_where(is_needed)),
    ];
    let unneeded = if is_complete { "removable" } else { "unknown" };
    let (state, nodes) =
        needs.into_iter().find(|(_, nodes)| !nodes.is_empty()).unwrap_or((unneeded, Vec::new()));

    let files: BTreeSet<_> = usages.iter().map(|(_, usage)| usage.file.clone()).collect();
    let mut summary = KeySummary {
        id: id.into(),
        files: files.into_iter().filter(|file| !file.is_empty()).collect(),
        state: state.into(),
        nodes,
        ..Default::default()
    };

    for (_, usage) in usages {
        summary.data_bytes = summary.data_bytes.saturating_add(usage.data_bytes);
        summary.copy_bytes = summary.copy_bytes.saturating_add(usage.copy_bytes);
    }
    summary
}

fn is_needed(usage: &KeyUsage) -> bool {
    usage.active || usage.copy_bytes > 0 || is_needed_for_data(usage)
}

/// A node can need a key without reporting bytes, for example before it has counted its files.
fn is_needed_for_data(usage: &KeyUsage) -> bool {
    let is_retained = !usage.file.is_empty() && !usage.removable;
    usage.data_bytes > 0 || is_retained && usage.copy_bytes == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a node with one configured key, which it still needs unless `change` says otherwise.
    fn node(name: &str, change: fn(&mut KeyUsage)) -> NodeEncryption {
        let mut usage = KeyUsage { file: format!("{name}.key"), ..Default::default() };
        change(&mut usage);

        let mut node = NodeEncryption { node: name.into(), ..Default::default() };
        node.keys.push(usage);
        node
    }

    #[test]
    fn key_is_removable_only_if_all_nodes_respond_and_none_needs_it() {
        let state = |change, is_complete| {
            let nodes = [node("n1", |usage| usage.removable = true), node("n2", change)];
            let key = summarize(&nodes, is_complete).remove(0);
            format!("{}:{}", key.state, key.nodes.join(","))
        };
        let unconfigured_copy: fn(&mut KeyUsage) = |usage| {
            usage.file.clear();
            usage.copy_bytes = 1;
        };

        assert_eq!(state(unconfigured_copy, true), "in_copies:n2");
        assert_eq!(state(|usage| usage.copy_bytes = 1, true), "in_copies:n2");
        assert_eq!(state(|usage| usage.data_bytes = 1, true), "in_data:n2");
        assert_eq!(state(|_| {}, true), "in_data:n2");
        assert_eq!(state(|usage| usage.active = true, true), "active:n2");
        assert_eq!(state(|usage| usage.removable = true, false), "unknown:");
        assert_eq!(state(|usage| usage.removable = true, true), "removable:");
    }
}
