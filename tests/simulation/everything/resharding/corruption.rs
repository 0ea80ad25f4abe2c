//! Changes a value on the leader of a source alone, and checks that the targets have the right value.

use kvstore_core::cluster::ShardGroups;
use kvstore_db::raft::types::GroupId;
use kvstore_db::state_machine::record::document_key;
use kvstore_storage::engine::{Durability, WriteBatch};

use super::super::Check;
use super::super::client::Client;
use super::super::run::eventually;
use super::super::workloads::requests::put;

/// The stored value, whose only digit is the last byte of its row.
const VALUE: u64 = 1;

/// A key that no workload reads, because the corrupt replica serves the wrong value until its repair.
pub(super) struct CorruptKey(String);

impl CorruptKey {
    pub(super) async fn plant(client: &Client<'_>, sources: ShardGroups) -> Check<Self> {
        let cluster = &client.deployment.cluster;
        let key = format!("corrupt/{}", client.world.unique());
        client.send_until_ok(put(&key, VALUE)).await?;

        let group = GroupId(sources.id(sources.layout.slice_of(key.as_bytes())).0);
        let row_key = document_key(key.as_bytes());
        let corrupt = || {
            cluster.check_converged()?;
            let leader = cluster.leader(group).and_then(|node| cluster.running(node));
            let engine = leader.ok_or("the source has no leader")?.replica(group).state().engine();
            let row = engine.get(&row_key).ok().flatten().ok_or("the leader lacks the key")?;

            let mut batch = WriteBatch::new();
            batch.put(&[&row_key], &[&row.value[..row.value.len() - 1], b"7"], None);
            engine.write(&batch, Durability::None).map(drop).map_err(|error| error.to_string())
        };

        client.world.record.expect_divergence(group);
        eventually(corrupt).await?;
        Ok(Self(key))
    }

    /// Must be called after the switch.
    pub(super) async fn check(&self, client: &Client<'_>) -> Check {
        let entries = client.read_keys(std::slice::from_ref(&self.0)).await?;
        let found = entries.get(&self.0).map(|entry| &entry.value);
        if found != Some(&VALUE.to_string()) {
            return Err(format!("a leader's corruption has spread: {} is {found:?}", self.0));
        }
        Ok(())
    }
}
