//! Requests the cluster's state of encryption at rest, and formats that state for `status`.

use kvstore_encryption::PLAINTEXT;
use kvstore_net::proto::admin::{
    GetEncryptionRequest, GetEncryptionResponse, KeySummary, KeyUsage, NodeEncryption, SilentNode,
};
use kvstore_net::{Client, Failure};
use kvstore_tools::output::size;
use serde_json::{Value, json};
use tonic::Code;

use super::admin::pair;
use super::findings::list_nodes;

/// Returns `None` if no responding node has a key, or if the user may not list the keys.
pub(super) async fn request(client: &Client) -> Result<Option<GetEncryptionResponse>, Failure> {
    match client.get_encryption(GetEncryptionRequest::default()).await {
        Ok(response) => Ok((!response.keys.is_empty()).then_some(response)),
        Err(failure) if failure.code == Code::PermissionDenied => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// True if the node encrypts new files.
pub(super) fn encrypts(node: &NodeEncryption) -> bool {
    node.keys.iter().any(|key| key.active && key.id != PLAINTEXT)
}

pub(super) fn nodes_where(
    state: &GetEncryptionResponse,
    test: fn(&NodeEncryption) -> bool,
) -> Vec<String> {
    state.nodes.iter().filter(|node| test(node)).map(|node| node.node.clone()).collect()
}

/// Returns a summary row, a row for each key, and a row for each failed conversion.
pub(super) fn rows(state: &GetEncryptionResponse) -> Vec<Vec<String>> {
    let groups = [
        ("enabled on", nodes_where(state, encrypts)),
        ("disabled on", nodes_where(state, |node| !encrypts(node))),
        ("converting on", nodes_where(state, |node| node.converting)),
        ("unknown on", state.silent.iter().map(|node| node.id.clone()).collect()),
    ];
    let groups = groups.iter().filter(|(_, nodes)| !nodes.is_empty());
    let summary: Vec<_> =
        groups.map(|(label, nodes)| format!("{label} {}", list_nodes(nodes))).collect();

    let mut rows = vec![pair("encryption", summary.join("; "))];
    rows.extend(state.keys.iter().map(key_row));
    for node in state.nodes.iter().filter(|node| !node.conversion_error.is_empty()) {
        rows.push(pair("conversion", format!("fails on {}: {}", node.node, node.conversion_error)));
    }
    rows
}

fn key_row(key: &KeySummary) -> Vec<String> {
    let nodes = list_nodes(&key.nodes);
    let verdict = match key.state.as_str() {
        "active" => format!("active on {nodes}"),
        "in_data" => format!("still in use on {nodes}"),
        "in_copies" => format!("in use by node copies on {nodes}"),
        "removable" => "can be removed".to_owned(),
        _ => "keep it until all nodes respond".to_owned(),
    };
    let copies = match key.copy_bytes {
        0 => String::new(),
        bytes => format!(", {} in node copies", size(bytes)),
    };
    let usage = format!("{} of data{copies}; {verdict}", size(key.data_bytes));

    if key.id == PLAINTEXT {
        return pair(PLAINTEXT, usage);
    }
    let files = if key.files.is_empty() { "not configured".into() } else { key.files.join(", ") };
    pair("key", format!("{} ({files}): {usage}", key.id))
}

pub(super) fn to_json(state: &GetEncryptionResponse) -> Value {
    let key = |key: &KeySummary| {
        json!({
            "id": key.id,
            "files": key.files,
            "dataBytes": key.data_bytes,
            "copyBytes": key.copy_bytes,
            "state": key.state,
            "nodes": key.nodes,
        })
    };
    let silent = |node: &SilentNode| json!({ "node": node.id, "reason": node.reason });

    json!({
        "keys": state.keys.iter().map(key).collect::<Vec<_>>(),
        "nodes": state.nodes.iter().map(node_to_json).collect::<Vec<_>>(),
        "silent": state.silent.iter().map(silent).collect::<Vec<_>>(),
    })
}

fn node_to_json(node: &NodeEncryption) -> Value {
    let usage = |key: &KeyUsage| {
        json!({
            "id": key.id,
            "file": key.file,
            "active": key.active,
            "dataBytes": key.data_bytes,
            "copyBytes": key.copy_bytes,
            "removable": key.removable,
        })
    };

    json!({
        "node": node.node,
        "keys": node.keys.iter().map(usage).collect::<Vec<_>>(),
        "converting": node.converting,
        "conversionError": node.conversion_error,
    })
}
