//! Continuous backup for simulations, which have neither threads nor a real file system.
//!
//! The writer, the prune and the restore are the production code, on a target in memory. Only the
//! files of the bases are kept elsewhere, because transferring them needs threads.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::{RetentionPolicy, ShardLayout};
use kvstore_core::error::Result;
use kvstore_core::types::LeaseId;
use kvstore_db::router::{Freshness, PageLimits, Query, ReadItem, Router};
use kvstore_db::shard::export::{ExportOutcome, ExportRequest, ExportedRow};
use kvstore_storage::engine::{Checkpoint, Direction, KeyRange};
use kvstore_storage::util::coding::Cursor;
use kvstore_storage::util::fs::{FileSystem, MemoryFileSystem, read_file, replace_file};
use kvstore_storage::util::time::Clock;
use tokio::time::Instant;

use super::format::{Base, PointManifest, PointName};
use super::index::PointIndex;
use super::snapshot::Reads;
use super::writer::{EXPIRED, PointWriter, Round};
use crate::manifest::{BackupManifest, ManifestShard, path_of};
use crate::restore::read;
use crate::scratch_engine::ScratchEngine;
use crate::simulated::SimBackup;
use crate::{Agent, BackupTarget, Retention, VerifiedBackup, leases, prune_cluster, read_manifest};

const INTERVAL: Duration = Duration::from_secs(1);

/// A backup target, and the expected contents of its points.
pub struct SimArchive {
    target: BackupTarget,
    /// The checkpoints of the bases, in `/NAME/SHARD`.
    files: Arc<dyn FileSystem>,
    /// A backup whose cut has been taken, but whose upload has not ended.
    uploading: RefCell<Option<(Base, BackupManifest)>>,
    /// The points that have not been checked yet.
    expected: RefCell<BTreeMap<u64, SnapshotContents>>,
    /// By how much each switch may extend a restored TTL.
    ttl_slack: Duration,
    /// The most switches that one restore has crossed.
    pub switches_max: Cell<u32>,
    /// The cause of the first new chain that the change logs have forced.
    pub broken_chain: RefCell<Option<String>>,
}

/// A node's archiver.
pub struct SimWriter(PointWriter, Router);

/// A full scan of a point's snapshot.
struct SnapshotContents {
    items: Vec<ReadItem>,
    leases: BTreeSet<(u64, u32, String)>,
}

impl SimWriter {
    pub fn needs_base(&self) -> bool {
        self.0.needs_base()
    }

    pub fn discontinuity(&self) -> Option<&str> {
        self.0.discontinuity()
    }
}

impl SimArchive {
    pub async fn new(ttl_slack: Duration) -> Self {
        let target = BackupTarget::in_memory(Arc::default(), None).await.expect("an empty target");
        Self {
            target,
            files: Arc::new(MemoryFileSystem::new()),
            uploading: RefCell::default(),
            expected: RefCell::default(),
            ttl_slack,
            switches_max: Cell::default(),
            broken_chain: RefCell::default(),
        }
    }

    pub fn writer(
        &self,
        agent: &Agent,
        router: &Router,
        clock: Arc<dyn Clock>,
    ) -> Result<SimWriter> {
        let reads = Reads { agent: agent.clone(), router: router.clone(), runtime: None };
        let writer = PointWriter::new(reads, self.target.clone(), clock, "simulation")?;
        Ok(SimWriter(writer, router.clone()))
    }

    /// Writes a point if one is needed, and remembers the contents of its snapshot.
    pub async fn round(&self, SimWriter(writer, router): &mut SimWriter) -> Result<()> {
        let Some(round) = writer.begin().await? else { return Ok(()) };
        let contents = scan(router, &round).await?;

        let name = writer.finish(&round, INTERVAL).await?;
        self.expected.borrow_mut().insert(name.id, contents);

        // Crashes can end several snapshots in a row, with or without a switch.
        let cluster = round.snapshot.reads.agent.node()?.cluster();
        let point = PointManifest::read(&self.target, cluster, name).await?;
        if let Some(cause) =
            point.gap_cause.filter(|it| point.predecessor.is_none() && it != EXPIRED)
        {
            self.broken_chain.borrow_mut().get_or_insert(cause);
        }
        Ok(())
    }

    /// Begins the backup `name` as a job does. `disk` maps a node's name to its file system, on
    /// which its checkpoints are in `directory`.
    pub async fn begin_base(
        &self,
        agent: &Agent,
        name: String,
        now_ms: u64,
        disk: impl Fn(&str) -> Arc<dyn FileSystem>,
        directory: &Path,
    ) -> Result<()> {
        let cluster = agent.node()?.cluster();
        let Some(anchor) = agent.choose_anchor(&self.target, now_ms).await? else {
            return Ok(());
        };
        let cut = agent.cut().await?;

        // A node that has crashed since the cut may have lost its checkpoints.
        let copied = cut.shards.iter().try_for_each(|shard| {
            let from = directory.join(format!("{}-{}", cut.run, shard.shard));
            let to = Path::new("/").join(&name).join(shard.shard.to_string());
            self.files.create_dir_all(&to)?;
            shard.files.iter().try_for_each(|file| {
                let content = read_file(&*disk(&shard.node), &from.join(&file.name), u64::MAX)?;
                replace_file(&*self.files, &to, &file.name, &content)
            })
        });
        agent.end(cut.run, cut.nodes()).await;

        let shards =
            cut.shards.into_iter().map(|it| ManifestShard { files: Vec::new(), ..it.into() });
        let manifest =
            BackupManifest::new((cluster, "lsm".to_owned()), now_ms, true, None, shards.collect());
        let manifest = manifest.with_anchor(Some(anchor));
        if copied.is_ok() && cut.consistent && self.open_base(&name, manifest.clone()).is_ok() {
            self.uploading.replace(Some((Base { name, anchor }, manifest)));
        }
        Ok(())
    }

    pub fn is_uploading(&self) -> bool {
        self.uploading.borrow().is_some()
    }

    /// Completes the backup that has begun, if there is one.
    pub async fn end_base(&self) {
        let Some((base, manifest)) = self.uploading.take() else { return };
        self.target
            .write(&path_of(&base.name), &manifest.encode())
            .await
            .expect("a working target");
        base.publish(&self.target, manifest.cluster).await.expect("a working target");
    }

    /// Prunes all but the last backup and the points of the last `retention`. Returns the number of
    /// removed points.
    pub async fn prune(&self, retention: Duration) -> u64 {
        let backups = RetentionPolicy { last: 1, ..RetentionPolicy::default() };
        let retention = Retention { backups, points: Some(retention), is_schedule: false };
        prune_cluster(&self.target, None, retention, false)
            .await
            .expect("a working target")
            .removed_points
    }

    /// Restores each restorable point that has not been checked yet, and compares it with its
    /// snapshot. Returns the number of checked points.
    pub async fn check(&self) -> Result<u64, String> {
        let mut checked = 0;
        for index in PointIndex::list(&self.target, None).await.expect("a working target") {
            if index.has_diverged() {
                return Err("the restore points of one cluster have two histories".to_owned());
            }
            for name in &index.restorable {
                let Some(expected) = self.expected.borrow_mut().remove(&name.id) else { continue };
                let compared = self.check_point(&index, *name, &expected).await;
                compared.map_err(|why| {
                    format!("the restore point {name:?} differs from its snapshot: {why}")
                })?;
                checked += 1;
            }
        }
        Ok(checked)
    }

    /// True if `--at latest`, with a clock at `now_ms`, selects the last point that `agent` wrote.
    pub async fn latest_is_head_of(&self, agent: &Agent, now_ms: u64) -> bool {
        let index = PointIndex::list(&self.target, None).await.expect("a working target").remove(0);
        let latest = index.latest(&self.target, now_ms).await.expect("intact points");
        Some(latest.expect("a point").name()) == *agent.archiver().head.lock()
    }

    /// Returns what a restore of the last point would send, or of only its base.
    pub async fn last_restore(&self, is_base_only: bool) -> Result<SimBackup> {
        let index = PointIndex::list(&self.target, None).await?.remove(0);
        let name = *index.restorable.last().expect("a point");
        let base = index.base_of(&self.target, name).await?.base;

        let restored = if is_base_only {
            self.open_base(&base.name, read_manifest(&self.target, &base.name).await?)?
        } else {
            self.restore(&index, name, base).await?.0
        };
        SimBackup::of(&restored, ShardLayout::ungrouped(2))
    }

    /// Changes a checksum in the last point, as if a copy of the cluster had written the point.
    pub async fn falsify_last_position(&self) {
        let index = PointIndex::list(&self.target, None).await.expect("a working target").remove(0);
        let name = *index.points.last().expect("a point");

        let mut point =
            PointManifest::read(&self.target, index.cluster, name).await.expect("intact");
        point.shards[0].summary.position.checksum ^= 1;
        point.write(&self.target, index.cluster).await.expect("a working target");
    }

    async fn check_point(
        &self,
        index: &PointIndex,
        name: PointName,
        expected: &SnapshotContents,
    ) -> Result<(), String> {
        for base in self.bases(index, name).await.map_err(|error| error.to_string())? {
            let restored = self.restore(index, name, base).await;
            let (restored, switches) = restored.map_err(|error| error.to_string())?;

            compare(&restored, expected, self.ttl_slack * switches)?;
            let parts = SimBackup::of(&restored, ShardLayout::ungrouped(1));
            parts.map_err(|error| error.to_string())?.history()?;
            self.switches_max.set(self.switches_max.get().max(switches));
        }
        Ok(())
    }

    /// Chooses the point's own base, or the previous base as if its own were corrupt. The first
    /// point after a switch gets both.
    async fn bases(&self, index: &PointIndex, name: PointName) -> Result<Vec<Base>> {
        let choice = index.base_of(&self.target, name).await?;
        if let Some(error) = choice.corruption {
            return Err(error);
        }

        let own = choice.base;
        let point = PointManifest::read(&self.target, index.cluster, name).await?;
        let follows_switch = !point.switches.is_empty();
        let falls_back = follows_switch || name.id.is_multiple_of(2);
        if !falls_back || !index.restorable.contains(&own.anchor) {
            return Ok(vec![own]);
        }

        let previous = index.base_of(&self.target, own.anchor).await?.base;
        Ok(if follows_switch { vec![own, previous] } else { vec![previous] })
    }

    /// Opens a point, and counts the switches since the anchor of `base`.
    async fn restore(
        &self,
        index: &PointIndex,
        name: PointName,
        base: Base,
    ) -> Result<(VerifiedBackup, u32)> {
        let path = index.path_to(&self.target, name, base).await?;
        let base = self.open_base(&path.base, read_manifest(&self.target, &path.base).await?)?;
        let restored = path.apply(&self.target, base, ScratchEngine::in_memory()?, &()).await?;
        Ok((restored, path.switches.len().try_into().expect("a few switches")))
    }

    fn open_base(&self, name: &str, manifest: BackupManifest) -> Result<VerifiedBackup> {
        let open = |shard: &ManifestShard| {
            Checkpoint::open(
                &self.files,
                "lsm",
                &Path::new("/").join(name).join(shard.shard.to_string()),
            )
        };
        let checkpoints = manifest.shards.iter().map(open).collect::<Result<_, _>>()?;
        VerifiedBackup::of_checkpoints(manifest, checkpoints)
    }
}

/// Reads all keys of a snapshot as a client would, and all its leases.
async fn scan(router: &Router, round: &Round) -> Result<SnapshotContents> {
    let deadline = Instant::now() + Duration::from_secs(5);
    let limits = PageLimits { items: 10_000, bytes: 1 << 20 };

    let mut items = Vec::new();
    let mut query =
        Query::new("", "", "", Direction::Forward, false)?.within(round.snapshot.views.id);
    loop {
        let page =
            router.read_page(query.clone(), limits, Freshness::Linearizable, deadline).await?;
        items.extend(page.items);
        let Some(last) = page.resume_after else { break };
        query = query.after(last.as_bytes());
    }

    let mut leases = BTreeSet::new();
    for shard in round.snapshot.views.shards() {
        let mut outcome = ExportOutcome::More(ExportRequest::Leases { start: 0 });
        while let ExportOutcome::More(request) = outcome {
            let page =
                router.snapshots().export(&round.snapshot.views, shard, request, deadline).await?;
            let mut cursor = Cursor::new(&page.rows);
            while let Some(ExportedRow::Lease { id, ttl, owner }) = ExportedRow::read(&mut cursor) {
                leases.insert((id, ttl, owner.to_owned()));
            }
            outcome = page.outcome;
        }
    }
    Ok(SnapshotContents { items, leases })
}

/// Checks that the contents are equal, except that a TTL may be longer by `ttl_slack`.
fn compare(
    restored: &VerifiedBackup,
    expected: &SnapshotContents,
    ttl_slack: Duration,
) -> Result<(), String> {
    let mut leases = BTreeSet::new();
    let mut rows = BTreeMap::new();
    let read = leases::read(restored, |_, lease| {
        leases.insert((lease.id, lease.granted_ttl, lease.owner));
        Ok(())
    })
    .and_then(|()| {
        read(restored, KeyRange::ALL, |row| {
            let earlier = rows.insert(
                row.key.to_owned(),
                (Some(row.value), row.meta.mod_revision, row.meta.lease, row.lives_ms),
            );
            assert!(earlier.is_none(), "{} is restored twice", row.key);
            Ok(())
        })
    });
    read.map_err(|error| error.to_string())?;
    if leases != expected.leases {
        return Err(format!("the leases are {leases:?}, not {:?}", expected.leases));
    }

    let has_ended = |id: LeaseId| !leases.iter().any(|lease| lease.0 == id.get());
    let slack_ms = u64::try_from(ttl_slack.as_millis()).expect("a few seconds");
    for item in &expected.items {
        if item.version.0 > restored.contents.last_version() {
            return Err(format!("a restored cluster could reuse the version of {item:?}"));
        }

        let row = rows.remove(&*String::from_utf8_lossy(item.key.as_bytes()));
        let is_equal = match &row {
            // A scan still shows a key that is about to be removed, but a restore drops it.
            None => {
                item.ttl_seconds.is_some_and(|ttl| ttl <= 1) || item.lease.is_some_and(has_ended)
            }
            Some((value, version, lease, lives_ms)) => {
                let seconds =
                    |less_ms| lives_ms.map(|ms| ms.saturating_sub(less_ms).div_ceil(1_000));
                (value, *version, *lease) == (&item.value, item.version.0, item.lease)
                    && (seconds(slack_ms)..=seconds(0)).contains(&item.ttl_seconds.map(u64::from))
            }
        };
        if !is_equal {
            return Err(format!("{item:?} is restored as {row:?}"));
        }
    }
    rows.pop_first().map_or(Ok(()), |extra| Err(format!("{extra:?} was not in the snapshot")))
}
