//! Finds the data that stays unprotected in a cluster that uses encryption at rest.

use kvstore_encryption::PLAINTEXT;
use kvstore_net::proto::admin::{GetEncryptionResponse, NodeEncryption, SilentNode};

use crate::encryption::{encrypts, nodes_where};
use crate::findings::Finding;

/// A way in which a node exposes data despite encryption at rest.
struct Exposure {
    name: &'static str,
    applies: fn(&NodeEncryption) -> bool,
    text: &'static str,
    remedy: &'static str,
}

const EXPOSURES: [Exposure; 5] = [
    Exposure {
        name: "plaintext_node",
        applies: |node| !encrypts(node),
        text: "stores plaintext, although other nodes encrypt their data",
        remedy: "restart the node with a key as the first item of kvstore.storage.encryption.key-files",
    },
    Exposure {
        name: "plaintext_data",
        applies: |node| {
            encrypts(node) && node.keys.iter().any(|key| key.id == PLAINTEXT && key.data_bytes > 0)
        },
        text: "still has plaintext files in its data directory",
        remedy: "wait for the conversion, which `kvstore status` shows, and delete any quarantined files that it lists",
    },
    Exposure {
        name: "plaintext_copies",
        applies: |node| node.keys.iter().any(|key| key.id == PLAINTEXT && key.copy_bytes > 0),
        text: "has plaintext node copies, which are never converted",
        remedy: "create a new backup after the conversion, and delete the old copies in kvstore.backup.dir",
    },
    Exposure {
        name: "plaintext_backups",
        applies: |node| node.has_unencrypted_backup_target,
        text: "does not encrypt the backups and restore points in kvstore.backup.url",
        remedy: "give all nodes the same kvstore.backup.key-file and a new target, and delete the old backups later",
    },
    Exposure {
        name: "plaintext_connections",
        applies: |node| !node.tls_required,
        text: "accepts connections without TLS, which encryption at rest does not protect",
        remedy: "set kvstore.security.dir, and leave kvstore.security.required at true",
    },
];

/// Returns the findings for `state`. The nodes in `reported` already have a finding for their silence.
pub(super) fn check(state: &GetEncryptionResponse, reported: &[SilentNode]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in state.nodes.iter().filter(|node| !node.conversion_error.is_empty()) {
        let text = format!("cannot convert its files: {}", node.conversion_error);
        let remedy = "fix the cause, and keep the old keys until the conversion has finished";
        findings.push(Finding::warn("conversion_stuck", &[&node.node], text, remedy));
    }
    if !state.nodes.iter().any(encrypts) {
        return findings;
    }

    for Exposure { name, applies, text, remedy } in EXPOSURES {
        let nodes = nodes_where(state, applies);
        if !nodes.is_empty() {
            findings.push(Finding { nodes, ..Finding::warn(name, &[], text.to_owned(), remedy) });
        }
    }

    for node in state.silent.iter().filter(|node| reported.iter().all(|it| it.id != node.id)) {
        let text = format!("does not report whether it encrypts its data ({})", node.reason);
        let remedy = "run doctor again";
        findings.push(Finding::warn("encryption_unchecked", &[&node.id], text, remedy));
    }
    findings
}

#[cfg(test)]
mod tests {
    use kvstore_net::proto::admin::KeyUsage;

    use super::*;

    fn secured_node(active_key: &str) -> NodeEncryption {
        let key = KeyUsage { id: active_key.into(), active: true, ..Default::default() };

        let mut node = NodeEncryption::default();
        node.keys.push(key);
        node.tls_required = true;
        node
    }

    fn names(state: &GetEncryptionResponse, reported: &[SilentNode]) -> Vec<String> {
        check(state, reported).into_iter().map(|finding| finding.name).collect()
    }

    #[test]
    fn plaintext_and_silent_nodes_matter_only_while_a_node_encrypts() {
        let mut state = GetEncryptionResponse::default();
        state.nodes.push(secured_node("0123456789abcdef"));
        state.silent.push(SilentNode::default());
        assert_eq!(names(&state, &state.silent), [""; 0]);

        state.nodes.push(secured_node(PLAINTEXT));
        assert_eq!(names(&state, &[]), ["plaintext_node", "encryption_unchecked"]);

        state.nodes.remove(0);
        state.nodes[0].conversion_error = "the disk is full".into();
        assert_eq!(names(&state, &[]), ["conversion_stuck"]);
    }
}
