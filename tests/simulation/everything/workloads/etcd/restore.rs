//! Backups under load. At the end, one is restored into a new cluster, which must have the keys of
//! one revision with their metadata, and must make clients of the old cluster reload their caches.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kvstore_backup::simulated::SimBackup;
use kvstore_core::cluster::ShardLayout;
use kvstore_core::error::{Error, Reason};
use kvstore_db::shard::ChangeLogLimits;
use kvstore_net::proto::etcd::etcdserverpb::kv_server::Kv;
use kvstore_net::proto::etcd::etcdserverpb::{RangeRequest, RangeResponse};
use kvstore_simulator::Shape;

use super::super::super::deployment::Deployment;
use super::super::backups::create;
use super::history::index;
use super::migration::migrate;
use super::model::State;
use super::requests::{Failure, all_keys, call, range, revision};
use super::{Check, Client, Profile, Shared, Step, Workload};

pub(super) struct Restore {
    shared: Rc<Shared>,
    /// The latest backup, and the highest revision that a client had seen before it.
    kept: RefCell<Option<(SimBackup, i64)>>,
}

impl Workload for Restore {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 8_000, required: &["backup"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let floor = self.shared.history.seen.get();
            if floor > 1
                && let Some(backup) = create(client, ShardLayout::ungrouped(1)).await
            {
                client.world.count("backup");
                self.kept.replace(Some((backup, floor)));
            }
            Ok(())
        })
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            let (backup, floor) = self.kept.take().expect("every run has a backup");
            let saved = self.find_state(&backup, floor)?;
            world.phase.set("restore");

            let deployment = new_cluster(client, 1 << 20).await;
            let checked = self.restore(&Client::new(world, &deployment, 0), &backup, &saved).await;
            deployment.end().await;
            checked?;

            let deployment = new_cluster(client, 1 << 30).await;
            let checked = migrate(&Client::new(world, &deployment, 0), &self.shared.history).await;
            deployment.end().await;
            checked
        })
    }
}

impl Restore {
    pub(super) const fn new(shared: Rc<Shared>) -> Self {
        Self { shared, kept: RefCell::new(None) }
    }

    /// Returns the state that the backup has saved, which must not precede `floor`.
    fn find_state(&self, backup: &SimBackup, floor: i64) -> Check<State> {
        let mut saved: Vec<_> =
            backup.documents().map(|(row, _)| row.version.0.cast_signed()).collect();
        saved.sort_unstable();
        let is_saved = |state: &&State| {
            let mut revisions: Vec<_> = state.values().map(|record| record.mod_revision).collect();
            revisions.sort_unstable();
            revisions == saved
        };

        let states = self.shared.history.states.borrow();
        let found = states[index(floor)..].iter().find(is_saved).cloned();
        found.ok_or_else(|| {
            format!(
                "a backup with keys of the revisions {saved:?} matches no revision from {floor}"
            )
        })
    }

    async fn restore(&self, client: &Client<'_>, backup: &SimBackup, saved: &State) -> Check {
        let restore = async || client.call(async |at, _| backup.restore(&at.agent).await).await;
        client.until_ok("the restore", restore).await?;

        let restored = read_all(client, 0).await?.ok_or("the current revision is compacted")?;
        // A lease may have expired since the restore.
        let expected = saved.values().filter(|it| it.lease == 0 || restored.kvs.contains(it));
        if !expected.eq(&restored.kvs) {
            return Err(format!("{saved:?} was restored as {restored:?}"));
        }

        let last = self.shared.history.last();
        if revision(restored.header) <= last || read_all(client, last).await?.is_some() {
            return Err(format!(
                "revision {last} of the old cluster is not compacted after a restore"
            ));
        }
        client.world.count("restore");
        Ok(())
    }
}

async fn new_cluster(client: &Client<'_>, history_bytes: u64) -> Arc<Deployment> {
    let world = client.world;
    let original = &client.deployment.cluster.shape;
    let shape = Shape { founders: world.pick(&[1, 3]), spares: 0, ..original.clone() };
    let history = ChangeLogLimits { time: Duration::from_hours(1), bytes: history_bytes };

    let deployment = Deployment::new(shape, history, world.random(0..u64::MAX));
    deployment.cluster.start_all().await.expect("empty disks that work");
    deployment
}

/// Reads all keys at `revision`, with retries. Returns `None` if the revision is compacted.
pub(super) async fn read_all(client: &Client<'_>, revision: i64) -> Check<Option<RangeResponse>> {
    let request = RangeRequest { revision, ..range(all_keys()) };

    let attempt =
        async || match call(client, request.clone(), async |it, request| it.range(request).await)
            .await
        {
            Ok(response) => Ok(Some(response)),
            Err(Failure::Compacted) => Ok(None),
            Err(failure) => Err(Error::new(Reason::NotServing, format!("{failure:?}"))),
        };
    client.until_ok(&request, attempt).await
}
