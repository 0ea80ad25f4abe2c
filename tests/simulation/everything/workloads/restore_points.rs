//! Continuous backup under load: every restored point must equal a full scan of its snapshot.
//!
//! Each client is an archiver that moves between nodes, loses its state, stalls, and is interrupted
//! in the middle of a round. Two clients overlap as two leaders would, and so fork the chain. If the
//! run expects continuity, no switch may begin a new chain.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvstore_backup::points::simulated::{SimArchive, SimWriter};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::node::Node;
use kvstore_net::proto::v1::{PutRequest, put_request};
use kvstore_storage::util::fs::FileSystem;
use kvstore_storage::util::time::Clock as _;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::super::Check;
use super::super::client::Client;
use super::super::deployment::COPIES;
use super::backups::CREATE_MAX;
use super::{Profile, Step, Workload};

/// The number of rounds in which a healthy cluster must produce a restorable point.
const FINAL_ROUNDS: u32 = 60;

/// A restored TTL does not count the pause of a switch, or the time that a source's clock has lost
/// during the copy. Faults make both last seconds.
const TTL_SLACK: Duration = Duration::from_secs(10);

pub(super) struct RestorePoints {
    profile: Profile,
    archive: OnceCell<SimArchive>,
    /// The writer of each client, with the node that it runs on.
    writers: RefCell<BTreeMap<u32, (Arc<Node>, SimWriter)>>,
}

impl RestorePoints {
    pub(super) fn new(clients: u32, think_ms: u64) -> Self {
        let profile = Profile { clients, think_ms, required: &[] };
        Self { profile, archive: OnceCell::new(), writers: RefCell::default() }
    }

    /// Runs one round that is interrupted after `limit`, and creates a base if `wants_base` or the
    /// chain needs one. Returns the number of points that were checked.
    async fn archive(&self, client: &Client<'_>, limit: Duration, wants_base: bool) -> Check<u64> {
        let world = client.world;
        let cluster = &client.deployment.cluster;
        let archive = self.archive.get_or_init(|| SimArchive::new(TTL_SLACK)).await;
        let index_of = |name: &str| {
            let mut nodes = 0..cluster.shape.nodes();
            nodes.find(|node| cluster.name(*node).0 == name).expect("a node of the cluster")
        };

        let earlier = self.writers.borrow_mut().remove(&client.number);
        if let Some((node, _)) = &earlier {
            client.prefer(&[index_of(&node.name().0)]);
        }
        let round = client.call(async |at, _| {
            let clock = cluster.clock(index_of(&at.node.name().0));
            let mut writer = match earlier {
                Some((node, writer)) if Arc::ptr_eq(&node, &at.node) => writer,
                _ => archive.writer(&at.agent, &at.router, clock.clone())?,
            };
            let result = archive.round(&mut writer).await;

            let needs_base = writer.needs_base();
            self.writers.borrow_mut().insert(client.number, (Arc::clone(&at.node), writer));
            Ok(result.map(|()| needs_base))
        });
        let needs_base = tolerate(timeout(limit, round).await.ok())?;

        // Points are written while a backup is being uploaded.
        let is_uploading = archive.is_uploading();
        if world.one_in(2) {
            archive.end_base().await;
        }
        if (wants_base || needs_base == Some(true)) && !is_uploading {
            // An archiver runs the backups that it requests on its own node.
            if let Some((node, _)) = self.writers.borrow().get(&client.number)
                && !wants_base
            {
                client.prefer(&[index_of(&node.name().0)]);
            }

            let disk = |name: &str| -> Arc<dyn FileSystem> { cluster.decrypted_fs(index_of(name)) };
            let create = client.call(async |at, _| {
                let now_ms = cluster.clock(index_of(&at.node.name().0)).now().as_millis();
                let name = format!("b{}", world.unique());
                Ok(archive.begin_base(&at.agent, name, now_ms, disk, COPIES.as_ref()).await)
            });
            tolerate(timeout(CREATE_MAX, create).await.ok())?;
        }

        let checked = archive.check().await?;
        (0..checked).for_each(|_| world.count("restore point"));
        match archive.switches_max.take() {
            0 => {}
            1 => world.count("restore point: across a switch"),
            _ => world.count("restore point: across several switches"),
        }

        if let Some(cause) = archive.broken_chain.take().filter(|_| world.expects_continuity.get())
        {
            return Err(format!("the chain of restore points broke, because {cause}"));
        }
        Ok(checked)
    }
}

/// Returns the result of a call that has succeeded. Faults may make it fail, except with a bug's
/// symptoms.
fn tolerate<T>(result: Option<Result<Result<T>>>) -> Check<Option<T>> {
    let is_bug = |error: &Error| error.reason() == Reason::Corruption;
    match result {
        Some(Ok(Ok(value))) => Ok(Some(value)),
        Some(Ok(Err(error))) if is_bug(&error) => Err(format!("continuous backup failed: {error}")),
        _ => Ok(None),
    }
}

impl Workload for RestorePoints {
    fn profile(&self) -> Profile {
        self.profile
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;

            match world.random(0..40) {
                // An election.
                0..4 => drop(self.writers.borrow_mut().remove(&client.number)),
                // The target is unavailable for longer than some runs keep their change logs.
                4 => world.sleep_ms(0..4_000).await,
                _ => {}
            }
            let limit_ms = if world.one_in(10) { world.random(0..50) } else { 5_000 };
            self.archive(client, Duration::from_millis(limit_ms), world.one_in(12)).await?;

            if let Some(archive) = self.archive.get().filter(|_| world.one_in(8))
                && archive.prune(Duration::from_secs(2)).await > 0
            {
                world.count("restore point: pruned");
            }
            Ok(())
        })
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            self.writers.borrow_mut().clear();
            for _ in 0..FINAL_ROUNDS {
                // Only a change makes the writer of a restorable chain add a point.
                let put = PutRequest {
                    key: "points/last".to_owned(),
                    content: Some(put_request::Content::Value("1".to_owned())),
                    ..PutRequest::default()
                };
                client.until_ok("a put", async || client.send(put.clone()).await).await?;

                if self.archive(client, CREATE_MAX, false).await? > 0 {
                    self.writers.borrow_mut().clear();
                    return Ok(());
                }
                client.world.sleep_ms(200..400).await;
            }
            Err("a healthy cluster wrote no restorable point".to_owned())
        })
    }
}
