//! Writes one restore point per round: takes a snapshot, exports its changes, and stores them.
//!
//! A writer continues from the newest manifest of its history. If two writers overlap after an
//! election, the chain forks and both branches are valid, so writers need no fencing.
//!
//! Nothing here delays the trimming of change logs. If needed changes are gone, a new chain begins.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::{IndexCatalog, QuotaCatalog, SwitchRecord};
use kvstore_core::error::{Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::raft::types::random_id;
use kvstore_db::router::Router;
use kvstore_storage::util::time::Clock;
use uuid::Uuid;

use super::clocks::PointSwitch;
use super::divergence::DivergenceDetector;
use super::format::{
    Base, PointManifest, PointName, VERSION, VERSION_HISTORY_TIMES, VERSION_KEY_HISTORY,
    VERSION_SWITCHES, unless_corrupt,
};
use super::history::WriterId;
use super::index::{CLOCK_TOLERANCE_MS, IDLE_INTERVAL_MS};
use super::segments::SegmentWriter;
use super::snapshot::{PointSnapshot, Reads};
use super::users::PointUsers;
use crate::manifest::path_of;
use crate::target::BackupTarget;

/// After this many consecutive rounds whose snapshot has expired, a new chain begins, because the
/// backlog is evidently too large to export.
const EXPIRIES_MAX: u32 = 3;

/// The cause of a new chain after [`EXPIRIES_MAX`].
pub(super) const EXPIRED: &str = "snapshots expired before their changes were stored";

/// A chain needs a newer base beyond this many points, which bounds the work of a restore.
const DEPTH_MAX: u64 = 20_000;

/// Changes that are not archived for two intervals and this long make a gap.
const GAP_SLACK: Duration = Duration::from_secs(5);

/// The cause of a gap before a writer's first point.
const NO_WRITER: &str = "no node could write restore points, for example during a restart, or continuous backup was disabled";

/// Appends points to a cluster's chain.
pub(super) struct PointWriter {
    reads: Reads,
    target: BackupTarget,
    cluster: Uuid,
    clock: Arc<dyn Clock>,
    /// The last point, once it has been loaded or written.
    head: Option<PointManifest>,
    /// The last time at which `head` was known to contain all changes.
    covered_ms: u64,
    pub(super) detector: DivergenceDetector,
    /// Describes this node in manifests.
    origin: String,
    /// Why the changes since `covered_ms` have not been archived.
    pub(super) delay_cause: Option<String>,
    /// A published backup that is not a base of this branch.
    rejected: Option<Base>,
    /// The number of backup jobs that had ended when the published base was last found unchanged.
    jobs_ended: Option<u64>,
    /// The number of consecutive snapshots of `layout` that have expired.
    expiries: u32,
    /// The first shard of the last snapshot.
    layout: Option<ShardId>,
}

/// A snapshot that is about to become a point. Dropping the round releases the snapshot.
pub(super) struct Round {
    pub(super) snapshot: PointSnapshot,
    time_ms: u64,
    /// The base, with the number of points between its anchor and this round.
    base: Option<(Base, u64)>,
    indexes: Option<IndexCatalog>,
    quotas: QuotaCatalog,
    users: PointUsers,
}

impl Drop for PointWriter {
    fn drop(&mut self) {
        self.set_head(None);
    }
}

impl PointWriter {
    pub(super) fn new(
        reads: Reads,
        target: BackupTarget,
        clock: Arc<dyn Clock>,
        location: &str,
    ) -> Result<Self> {
        let node = reads.agent.node()?;
        let cluster = node.cluster();
        let id = WriterId::of_point_id(random_number());

        Ok(Self {
            detector: DivergenceDetector::new(id, reads.clone(), target.clone(), cluster),
            origin: format!("node {} at {location}", node.name()),
            delay_cause: Some(NO_WRITER.to_owned()),
            cluster,
            reads,
            target,
            clock,
            head: None,
            covered_ms: 0,
            rejected: None,
            jobs_ended: None,
            expiries: 0,
            layout: None,
        })
    }

    /// True if the last point has a base.
    pub(super) fn is_restorable(&self) -> bool {
        self.head.as_ref().is_some_and(|head| head.base.is_some())
    }

    /// Returns the reason why the current chain is not restorable, if it follows another chain.
    pub(super) fn discontinuity(&self) -> Option<&str> {
        self.head.as_ref().filter(|head| head.base.is_none())?.gap_cause.as_deref()
    }

    /// True if the chain needs a backup.
    pub(super) fn needs_base(&self) -> bool {
        self.head.as_ref().is_some_and(|head| head.base.is_none() || head.depth > DEPTH_MAX)
    }

    /// Takes the snapshot for the next point. Returns `None` if no point is needed.
    pub(super) async fn begin(&mut self) -> Result<Option<Round>> {
        let started_ms = self.clock.now().as_millis();
        self.load_head(started_ms).await?;
        self.detector.check().await?;

        let is_idle = self.is_idle(started_ms).await?;
        if is_idle {
            self.covered_ms = started_ms;
            self.delay_cause = None;
            self.detector.publish(self.head.as_ref()).await?;
        }

        // An idle cluster also adopts a new backup immediately, which replaces a corrupt chain.
        let jobs_ended =
            self.reads.agent.node()?.meta().state().map(|state| state.backup_jobs().ended);
        if is_idle && !self.needs_base() && jobs_ended == self.jobs_ended {
            return Ok(None);
        }

        // The base must have been complete before the snapshot, so choose it first. This also
        // spares the cluster a write pause while the target is broken.
        let base = self.choose_base().await?;
        let head_base = self.head.as_ref().and_then(|head| head.base.as_ref());
        if is_idle && base.as_ref().map(|(base, _)| base) == head_base {
            self.jobs_ended = jobs_ended;
            return Ok(None);
        }

        let snapshot = self.reads.snapshot().await?;
        let indexes = self.index_catalog()?;
        let quotas = self.quota_catalog()?;
        // After the snapshot, so that a point has every revocation that preceded one of its writes.
        let users = PointUsers::current(&self.reads).await?;

        // Read the clock afterwards, so that a point contains nothing later than its time.
        let earliest_ms = self.head.as_ref().map_or(1, |head| head.name.time_ms + 1);
        let time_ms = self.clock.now().as_millis().max(earliest_ms);
        Ok(Some(Round { snapshot, time_ms, base, indexes, quotas, users }))
    }

    /// Stores the point of `round`, and returns its name.
    pub(super) async fn finish(&mut self, round: &Round, interval: Duration) -> Result<PointName> {
        // A switch ends every snapshot, which says nothing about the size of the backlog.
        let layout = round.snapshot.views.shards().next();
        if std::mem::replace(&mut self.layout, layout) != layout {
            self.expiries = 0;
        }

        let manifest = self.export(round, interval).await;
        if manifest.as_ref().is_err_and(|error| error.reason() == Reason::SnapshotGone) {
            self.expiries += 1;
        }
        let manifest = manifest?;
        self.assert_chained(&manifest);
        manifest.write(&self.target, self.cluster).await?;

        let name = manifest.name;
        self.delay_cause = None;
        self.expiries = 0;
        self.covered_ms = name.time_ms;
        self.set_head(Some(manifest));

        self.detector.publish(self.head.as_ref()).await?;
        Ok(name)
    }

    /// Asserts that a new point either begins a chain or directly follows the head. A broken link
    /// would otherwise be stored, and found only when a restore needs the point.
    ///
    /// The head may have been read from the target, so this must hold whatever the head contains.
    fn assert_chained(&self, point: &PointManifest) {
        let anchor_ms = point.base.as_ref().map_or(0, |base| base.anchor.time_ms);
        assert_eq!(point.name.anchor_ms, anchor_ms, "a point's name has the time of its anchor");

        let Some(predecessor) = point.predecessor else {
            assert!(point.base.is_none(), "the first point of a chain has no base");
            assert!(point.segments.is_empty(), "the first point of a chain has no changes");
            return;
        };

        let head = self.head.as_ref().map(|head| head.name);
        assert_eq!(Some(predecessor), head, "a point follows the head");
        assert_eq!(point.name.chain, predecessor.chain, "a point is in its predecessor's chain");
        assert!(point.name.time_ms > predecessor.time_ms, "times increase along a chain");
    }

    /// Replaces the last point, which is also the anchor for this node's backups.
    fn set_head(&mut self, head: Option<PointManifest>) {
        *self.reads.agent.archiver().head.lock() = head.as_ref().map(|head| head.name);
        self.head = head;
    }

    async fn load_head(&mut self, now_ms: u64) -> Result<()> {
        // Later points would inherit the time of a head from a clock that was ahead.
        let latest_ms = now_ms + CLOCK_TOLERANCE_MS;
        if self.head.as_ref().is_some_and(|head| head.name.time_ms <= latest_ms) {
            return Ok(());
        }

        self.set_head(None);
        if let Some(head) = self.detector.choose_head(latest_ms).await? {
            self.covered_ms = head.name.time_ms;
            self.set_head(Some(head));
        }
        Ok(())
    }

    /// Returns the cluster's index catalog, or `None` if the cluster has never had an index.
    fn index_catalog(&self) -> Result<Option<IndexCatalog>> {
        let state = self.reads.agent.node()?.meta().state();
        Ok(state.map(|state| state.indexes().clone()).filter(|catalog| !catalog.is_unused()))
    }

    fn quota_catalog(&self) -> Result<QuotaCatalog> {
        let state = self.reads.agent.node()?.meta().state();
        Ok(state.map_or_default(|state| state.quotas().clone()))
    }

    /// True if the last point is recent, and no change log, catalog or user has changed since.
    async fn is_idle(&self, now_ms: u64) -> Result<bool> {
        let is_recent = |head: &&PointManifest| now_ms < head.name.time_ms + IDLE_INTERVAL_MS;
        let Some(head) = self.head.as_ref().filter(is_recent) else { return Ok(false) };

        // A history is listed only once it has a point.
        let lacks_point = self.detector.has_diverged && head.name.writer() != self.detector.writer;
        if lacks_point
            || head.indexes != self.index_catalog()?
            || head.quotas != self.quota_catalog()?
            || !PointUsers::current(&self.reads).await?.are_in(head)
        {
            return Ok(false);
        }

        let state = self.reads.agent.node()?.meta().state();
        if state.is_some_and(|state| state.key_history().generation > head.history_generation()) {
            return Ok(false);
        }

        let read = |router: Router, deadline| async move {
            router.snapshots().change_log_ends(deadline).await
        };
        let archived = head.shards.iter().map(|it| (ShardId(it.shard), it.summary.position.next));
        Ok(self.reads.run(0, read).await?.into_iter().eq(archived))
    }

    /// Returns the newest usable base, and the number of points after its anchor.
    async fn choose_base(&mut self) -> Result<Option<(Base, u64)>> {
        let state = self.reads.agent.node()?.meta().state();
        let recorded = state.as_ref().and_then(|state| state.last_base());
        let published = Base::published(&self.target, self.cluster, recorded).await?;
        let Some(head) = &self.head else { return Ok(None) };

        let is_new =
            |base: &Base| ![&head.base, &self.rejected].iter().any(|it| it.as_ref() == Some(base));

        // A copy of this cluster can publish a backup whose anchor is a common predecessor.
        let is_own = |base: &Base| recorded.is_none_or(|name| name == base.name);

        if let Some(mut base) = published.filter(is_new).filter(is_own) {
            if let Some(depth) = self.depth_of(head, base.anchor).await?
                && self.exists(&base).await?
            {
                if injected_bugs::is(Bug::UnanchoredBase) {
                    self.rejected = Some(base.clone());
                    base.anchor = head.name;
                }
                return Ok(Some((base, depth)));
            }
            tracing::debug!(?base, head = ?head.name, "a backup cannot be the base of this branch");
            self.rejected = Some(base);
        }

        match &head.base {
            Some(base) if self.exists(base).await? => Ok(Some((base.clone(), head.depth))),
            _ => Ok(None),
        }
    }

    /// Returns the number of points after `anchor` up to `head`, if `anchor` is on this branch.
    async fn depth_of(&self, head: &PointManifest, anchor: PointName) -> Result<Option<u64>> {
        let mut name = Some(head.name).filter(|head| head.chain == anchor.chain);
        let mut depth = 0;
        while let Some(later) = name.filter(|name| name.time_ms > anchor.time_ms) {
            let manifest = PointManifest::read(&self.target, self.cluster, later).await;
            name = unless_corrupt(manifest)?.and_then(|manifest| manifest.predecessor);
            depth += 1;
        }
        Ok((name == Some(anchor)).then_some(depth))
    }

    /// True unless the backup or its anchor has been removed or archived.
    async fn exists(&self, base: &Base) -> Result<bool> {
        Ok(self.target.has_magic(&path_of(&base.name), b"{").await?
            && self.target.has_magic(&base.anchor.path(self.cluster), b"{").await?)
    }

    /// Stores the segments of a point, and returns its manifest.
    async fn export(&self, round: &Round, interval: Duration) -> Result<PointManifest> {
        let name = PointName {
            time_ms: round.time_ms,
            id: self.detector.writer.point_id(random_number()),
            chain: random_number(),
            anchor_ms: 0,
            interval: interval.as_secs(),
            follows_gap: false,
        };
        let first = PointManifest {
            version: VERSION,
            name,
            predecessor: None,
            base: None,
            depth: 0,
            shards: round.snapshot.summarize().await?,
            switches: Vec::new(),
            segments: Vec::new(),
            indexes: round.indexes.clone(),
            quotas: round.quotas.clone(),
            users: Some(round.users.clone()),
            origin: Some(self.origin.clone()),
            gap_cause: None,
        };
        let Some(head) = &self.head else {
            let cause = "the earlier restore points have data that this cluster lacks";
            let gap_cause = self.detector.has_diverged.then(|| cause.to_owned());
            return Ok(PointManifest { gap_cause, ..first });
        };

        let cause = match round.snapshot.switches_since(&head.shards).await? {
            None => {
                "the cluster was resharded, and has not kept the earlier change logs".to_owned()
            }
            Some(_) if self.expiries >= EXPIRIES_MAX => EXPIRED.to_owned(),
            Some(switches) => {
                let mut next = self.successor(head, &first, &switches, round, interval);
                let segments =
                    SegmentWriter::new(&self.target, self.cluster, &round.snapshot, &mut next);
                match segments.store(head, &switches).await? {
                    None => return Ok(next),
                    Some(cause) => cause,
                }
            }
        };

        tracing::warn!(
            "continuous backup has a gap until the next backup completes, because {cause}"
        );
        Ok(PointManifest { gap_cause: Some(cause), ..first })
    }

    /// Describes the point that follows `head` and has the state of `first`, without its segments.
    fn successor(
        &self,
        head: &PointManifest,
        first: &PointManifest,
        switches: &[SwitchRecord],
        round: &Round,
        interval: Duration,
    ) -> PointManifest {
        let mut next = first.clone();
        next.predecessor = Some(head.name);
        next.name.chain = head.name.chain;
        if !switches.is_empty() {
            next.version = VERSION_SWITCHES;
            next.switches = switches.iter().map(PointSwitch::from).collect();
        }
        if next.history_generation() > 0 {
            let mut marks = next.shards.iter().filter_map(|shard| shard.summary.key_history);
            let has_epochs = marks.any(|mark| mark.has_epochs);
            next.version = if has_epochs { VERSION_HISTORY_TIMES } else { VERSION_KEY_HISTORY };
        }

        let uncovered = Duration::from_millis(round.time_ms.saturating_sub(self.covered_ms));
        next.name.follows_gap = uncovered > 2 * interval + GAP_SLACK;
        next.gap_cause = if head.base.is_none() {
            head.gap_cause.clone()
        } else if round.base.is_none() {
            Some("the backup that the restore points need was removed".to_owned())
        } else {
            let slow = "the target or the export was slow, or the clock was changed";
            next.name.follows_gap.then(|| self.delay_cause.as_deref().unwrap_or(slow).to_owned())
        };

        if let Some((base, depth)) = &round.base {
            next.name.anchor_ms = base.anchor.time_ms;
            next.base = Some(base.clone());
            next.depth = depth + 1;
        }

        // A restore reads only the points after the anchor, so a new base needs the users and all
        // leases.
        let has_new_base = next.base != head.base;
        if let Some(users) = next.users.as_mut().filter(|it| !has_new_base && it.are_in(head)) {
            users.omit_document();
        }
        for (position, shard) in next.shards.iter_mut().enumerate() {
            let has_changed = if switches.is_empty() {
                shard.summary.lease_hash != head.shards[position].summary.lease_hash
            } else {
                !injected_bugs::is(Bug::UnlistedMovedLeases)
            };
            shard.lists_leases = has_new_base || has_changed;
        }
        next
    }
}

fn random_number() -> u64 {
    u64::from_str_radix(&random_id()[..16], 16).expect("an id has 32 hexadecimal digits")
}
