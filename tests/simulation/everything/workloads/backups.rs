//! Backups under load. A backup that claims to be consistent must pass the checks of a snapshot.
//!
//! At the end, one backup is restored into two new clusters. Each cluster must have the backup's
//! keys and versions, and pass every workload's `check_restored`. Observed key versions are
//! recorded across all clusters, so the test fails if a restored cluster reuses a version.
//! The second restore ends with RestoreMetadata, which also restores users.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use kvstore_backup::LoadRow;
use kvstore_backup::simulated::SimBackup;
use kvstore_core::cluster::ShardLayout;
use kvstore_core::types::LeaseId;
use kvstore_db::shard::ChangeLogLimits;
use kvstore_net::proto::v1::{Item, item};
use kvstore_simulator::Shape;
use kvstore_storage::util::fs::FileSystem;
use tokio::time::timeout;

use super::super::Check;
use super::super::client::Client;
use super::super::deployment::{COPIES, Deployment};
use super::super::world::{Entries, Snapshot, World};
use super::{Profile, Step, Workload, metadata};

/// Time after which the client abandons a backup. A node waits two minutes for a checkpoint, and
/// the simulated network has no keepalives that would report a lost response sooner.
pub(super) const CREATE_MAX: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Backups {
    /// The backup to restore, the layout of the cluster to restore it into, and the backup's
    /// contents.
    kept: RefCell<Option<(SimBackup, ShardLayout, Snapshot)>>,
}

/// Creates a backup, partitioned for a restore into a cluster with this `layout`. Returns `None`
/// if that fails, or if the backup is not marked as consistent.
pub(super) async fn create(client: &Client<'_>, layout: ShardLayout) -> Option<SimBackup> {
    let cluster = &client.deployment.cluster;
    let disk = |name: &str| -> Arc<dyn FileSystem> {
        let node = (0..cluster.shape.nodes()).find(|node| cluster.name(*node).0 == name);
        cluster.decrypted_fs(node.expect("a node of the cluster"))
    };
    let created = client.call(async |node, _| {
        let cut = node.agent.cut().await?;
        // A node that has crashed since the backup was taken may have lost its checkpoints.
        let backup =
            SimBackup::read(&cut, disk, COPIES.as_ref(), node.agent.key_groups(), layout).ok();
        node.agent.end(cut.run, cut.nodes()).await;
        Ok(backup.filter(|_| cut.consistent))
    });
    timeout(CREATE_MAX, created).await.ok()?.ok()?
}

fn contents(world: &World, backup: &SimBackup) -> Entries {
    let entry = |(row, lease): (LoadRow, Option<LeaseId>)| {
        let text = String::from_utf8_lossy(row.value.bytes()).into_owned();
        world.observe(Item {
            key: row.key.into_string(),
            version: row.version.0,
            ttl: row.lives_ms.map(|_| 1),
            lease: lease.map(LeaseId::get),
            content: Some(item::Content::Value(text)),
        })
    };
    backup.documents().map(entry).collect()
}

async fn check_restored(client: &Client<'_>, backup: &Snapshot) -> Check {
    let world = client.world;
    let restored = client.read_all().await?.entries;
    let differs = |key: &&String| match (backup.entries.get(*key), restored.get(*key)) {
        // A restored feed drops its changes.
        _ if key.starts_with(".feeds/") => false,
        (Some(expired), None) => !expired.has_ttl && expired.lease.is_none(),
        (saved, restored) => saved != restored,
    };
    if let Some(key) = backup.entries.keys().chain(restored.keys()).find(differs) {
        let (saved, restored) = (backup.entries.get(key), restored.get(key));
        return Err(format!("{key} was saved as {saved:?}, and restored as {restored:?}"));
    }
    for workload in &world.workloads {
        workload.check_restored(client, backup).await?;
    }
    let entries = client.read_all().await?.entries;
    world.check_finals(&Snapshot { entries, ..backup.clone() })
}

impl Workload for Backups {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 8_000, required: &["backup"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let (world, started) = (client.world, client.world.now());
            let key_groups = client.deployment.key_groups().filter(|_| !world.one_in(3));
            let layout = ShardLayout { shards: world.random(1..=4), key_groups };
            let Some(backup) = create(client, layout).await else { return Ok(()) };
            world.count("backup");
            let snapshot = Snapshot { started, entries: contents(world, &backup), is_backup: true };
            world.check_snapshot(&snapshot)?;
            if self.kept.borrow().is_none() || world.one_in(2) {
                self.kept.replace(Some((backup, layout, snapshot)));
            }
            Ok(())
        })
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let (world, original) = (client.world, &client.deployment.cluster);
            let (backup, layout, snapshot) = self.kept.take().expect("every run has a backup");
            world.phase.set("restore");
            for with_users in [false, true] {
                let shape = Shape {
                    cluster_id: uuid::Uuid::from_u128(8),
                    founders: world.pick(&[1, 1, 3]),
                    spares: 0,
                    groups: layout.shards,
                    key_groups: layout.key_groups,
                    whole: false,
                    version_max: None,
                    ..original.shape.clone()
                };
                let history = ChangeLogLimits { time: Duration::ZERO, bytes: 0 };
                let deployment = Deployment::new(shape, history, world.random(0..u64::MAX));
                // Continue the old cluster's wall clock in the new cluster, because a restore
                // derives the lowest new key version from the wall clock.
                for node in deployment.cluster.present() {
                    let elapsed_ms = i64::try_from(world.now().ms).expect("a run is short");
                    deployment.cluster.clock(node).turn(elapsed_ms);
                }
                deployment.cluster.start_all().await.expect("empty disks that work");
                let client = Client::new(world, &deployment, 0);
                if with_users {
                    let load =
                        async || client.call(async |at, _| backup.load(&at.agent).await).await;
                    let end = client.until_ok("the restore", load).await?;
                    metadata::restore(&client, Some(end)).await?;
                } else {
                    let restore =
                        async || client.call(async |at, _| backup.restore(&at.agent).await).await;
                    client.until_ok("the restore", restore).await?;
                }
                let checked = check_restored(&client, &snapshot).await;
                deployment.end().await;
                checked?;
                world.count("restore");
            }
            Ok(())
        })
    }
}
