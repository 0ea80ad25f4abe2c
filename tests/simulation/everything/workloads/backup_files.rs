//! VerifyBackupFile. A node never reports an intact SSTable as corrupt, and sends the request to
//! another node only if the cluster version allows it.

use kvstore_core::cluster::NodeName;
use kvstore_core::error::{Error, Reason, Result};
use tokio::time::timeout;

use super::super::client::Client;
use super::backups::CREATE_MAX;
use super::{Profile, Step, Workload};

pub(super) struct BackupFiles {
    pub(super) clients: u32,
}

/// Checkpoints the shards and verifies one SSTable, on another node if possible. Returns true if
/// the verdict is that the shard has other replicas.
async fn verify(client: &Client<'_>) -> Result<bool> {
    let world = client.world;
    let verified = client.call(async |at, _| {
        let cut = at.agent.cut().await?;
        let tables = cut.shards.iter().filter_map(|shard| {
            let file = shard.files.iter().find(|file| file.uid.is_some())?;
            Some((NodeName(shard.node.clone()), shard.shard, file.name.clone()))
        });
        let table = tables.max_by_key(|(node, ..)| node != at.node.name());
        let mut result = Err(Error::new(Reason::NotServing, "no shard has an SSTable"));
        if let Some((node, shard, file)) = table {
            let is_local = node == *at.node.name();
            result = at.agent.verify_file(&node, cut.run, shard, file).await;
            match &result {
                Ok(verdict) if verdict.corrupt => {
                    world.record.violate(format!("{node} returned {verdict:?} for an intact file"));
                }
                Ok(_) if !is_local => world.count("verify backup file: on a peer"),
                _ => {}
            }
        }
        at.agent.end(cut.run, cut.nodes()).await;
        result.map(|verdict| verdict.replicated)
    });
    let lost = |_| Error::new(Reason::OutcomeUnknown, "no response");
    timeout(CREATE_MAX, verified).await.map_err(lost)?
}

impl Workload for BackupFiles {
    fn profile(&self) -> Profile {
        Profile { clients: self.clients, think_ms: 12_000, required: &[] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            // Faults may make the request fail. `verify` records any violation.
            let _ = verify(client).await;
            // Skip load bursts, which are meant for key operations.
            client.world.sleep_ms(100..200).await;
            Ok(())
        })
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            if !client.until_ok("VerifyBackupFile", async || verify(client).await).await? {
                return Err("VerifyBackupFile reports that a shard has one replica".to_owned());
            }
            Ok(())
        })
    }
}
