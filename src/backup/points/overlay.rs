//! Opens a restore point: verifies its base and the segments since the anchor, and loads the segments
//! into a temporary engine, whose rows replace those of the base.
//!
//! | Row | Key | Value |
//! |---|---|---|
//! | document | `01`, key | shard id (4), expiry time (8, 0 for none), the document's row; empty if the key is absent |
//! | lease | `02`, id (8, big-endian) | TTL (4), owner |
//! | key history | see `overlay/key_history.rs` | |

mod key_history;

use std::collections::{BTreeMap, VecDeque};

use futures::future::LocalBoxFuture;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{LeaseId, ShardId};
use kvstore_db::raft::blocking::blocking;
use kvstore_db::shard::export::ExportedRow;
use kvstore_db::state_machine::record::{DOCUMENT, DOCUMENTS_END, StoredDocument, document_key};
use kvstore_net::proto::admin::LoadedLease;
use kvstore_storage::engine::KeyRange;
use kvstore_storage::util::coding::Cursor;
use uuid::Uuid;

use super::clocks::{PointClocks, PointSwitch};
use super::fallback::BaseChoice;
use super::format::{Base, PointManifest, PointName, Segment, corrupt, format_time};
use super::index::PointIndex;
use crate::scratch_engine::ScratchEngine;
use crate::target::BackupTarget;
use crate::{Progress, VerifiedBackup};

const LEASE: u8 = DOCUMENTS_END[0];

/// Maximum concurrent reads of manifests.
pub(super) const MANIFEST_READS_MAX: usize = 16;

/// Maximum concurrent reads of segments.
const SEGMENT_READS_MAX: usize = 4;

/// The changes between a backup and a restore point.
#[derive(Debug)]
pub(crate) struct Overlay {
    rows: ScratchEngine,
    clocks: PointClocks,
}

/// A document of an overlay.
pub(crate) struct OverlayDocument<'a> {
    pub(crate) key: &'a str,
    pub(crate) stored: StoredDocument<'a>,
    pub(crate) expires_ms: Option<u64>,
    /// The shard to whose clock `expires_ms` refers.
    pub(crate) shard: u32,
}

/// What a restore needs of the points after an anchor.
pub(super) struct PointPath {
    cluster: Uuid,
    pub(super) base: String,
    last: PointManifest,
    /// The segments with their points and numbers, oldest first.
    segments: VecDeque<(PointName, usize, Segment)>,
    /// Oldest first.
    pub(super) switches: Vec<PointSwitch>,
    /// The shards of all points. Those of the last layout have the last point that lists their leases.
    lease_sources: BTreeMap<u32, Option<PointName>>,
}

impl PointIndex {
    /// Opens the restorable point `name`, and verifies everything that it needs.
    ///
    /// # Errors
    ///
    /// CORRUPTION, naming the file that is missing or corrupt.
    pub async fn open(
        &self,
        target: &BackupTarget,
        name: PointName,
        progress: &dyn Progress,
    ) -> Result<(VerifiedBackup, BaseChoice)> {
        let open = async |base: &Base| VerifiedBackup::open(target, &base.name, progress).await;
        let (choice, base) = self.read_intact_base(target, name, open).await?;

        let path = self.path_to(target, name, choice.base.clone()).await?;
        let point = path.apply(target, base, ScratchEngine::open()?, progress).await?;
        Ok((point, choice))
    }

    /// Reads the manifests from the anchor of `base` to `name`.
    pub(super) async fn path_to(
        &self,
        target: &BackupTarget,
        name: PointName,
        base: Base,
    ) -> Result<PointPath> {
        let last = PointManifest::read(target, self.cluster, name).await?;

        // Read ahead, because one round trip per point would take minutes in a bucket. Points of
        // other branches are skipped, so their errors do not matter.
        let times = base.anchor.time_ms + 1..name.time_ms;
        let candidates = self
            .points
            .iter()
            .rev()
            .filter(|it| it.chain == name.chain && times.contains(&it.time_ms));
        let read = async |name: &PointName| {
            (*name, PointManifest::read(target, self.cluster, *name).await)
        };
        let mut candidates = stream::iter(candidates).map(read).buffered(MANIFEST_READS_MAX);

        let mut wanted = last.predecessor;
        let mut path = PointPath {
            cluster: self.cluster,
            base: base.name,
            last: last.clone(),
            segments: VecDeque::new(),
            switches: Vec::new(),
            lease_sources: BTreeMap::new(),
        };
        path.prepend(&last);
        while let Some((candidate, manifest)) = candidates.next().await {
            if Some(candidate) == wanted {
                let manifest = manifest?;
                wanted = manifest.predecessor;
                path.prepend(&manifest);
            }
        }

        match wanted {
            Some(anchor) if anchor == base.anchor => Ok(path),
            Some(missing) => {
                Err(corrupt(target, &missing.path(self.cluster), "the file is missing"))
            }
            None => Err(self.incomplete(target, name)),
        }
    }

    pub(super) fn incomplete(&self, target: &BackupTarget, name: PointName) -> Error {
        corrupt(target, &name.path(self.cluster), "the restore point does not lead to a backup")
    }
}

impl PointPath {
    fn prepend(&mut self, point: &PointManifest) {
        // `PointManifest::read` rejects a manifest whose predecessor is not older.
        if let Some((later, ..)) = self.segments.front() {
            assert!(point.name.time_ms < later.time_ms, "segments are applied oldest first");
        }

        for (number, segment) in point.segments.iter().enumerate().rev() {
            self.segments.push_front((point.name, number, *segment));
        }

        let has_last_layout = self.switches.is_empty();
        for shard in &point.shards {
            let source = self.lease_sources.entry(shard.shard).or_default();
            if shard.lists_leases && has_last_layout {
                source.get_or_insert(point.name);
            }
        }
        self.switches.splice(..0, point.switches.iter().cloned());
    }

    /// Loads the segments into `rows`, and turns `base` into the state of the last point.
    pub(super) fn apply<'a>(
        &'a self,
        target: &'a BackupTarget,
        mut base: VerifiedBackup,
        rows: ScratchEngine,
        progress: &'a dyn Progress,
    ) -> LocalBoxFuture<'a, Result<VerifiedBackup>> {
        Box::pin(async move {
            let last = &self.last;
            let invalid = |cause: &str| corrupt(target, &last.name.path(self.cluster), cause);
            let clocks = PointClocks::new(&self.switches, &last.shards)
                .ok_or_else(|| invalid("the earlier restore points have unrelated shards"))?;

            let ids: Vec<_> = base.contents.shards.iter().map(|it| ShardId(it.shard)).collect();
            let chain = base.contents.anchor.map(|anchor| anchor.chain);
            if !clocks.has_layout(&ids)
                || chain != Some(last.name.chain)
                || !base.contents.consistent
            {
                let cause =
                    format!("the backup {:?} is not the base of this restore point", self.base);
                return Err(invalid(&cause));
            }

            let rows = self.load(target, rows, progress).await?;
            base.overlay = Some(Overlay { rows, clocks });

            // The shards keep their ids, to which the base's prepared transactions refer.
            let last_version =
                last.shards.iter().map(|it| it.summary.last_version).max().unwrap_or(0);
            for shard in &mut base.contents.shards {
                shard.last_version = shard.last_version.max(last_version);
            }
            if let Some(layout) = self.switches.last().map(|switch| switch.targets.layout) {
                base.contents.key_groups = layout.key_groups.filter(|_| layout.shards > 1);
            }

            base.point_indexes = last.indexes.clone().unwrap_or_default();
            base.point_quotas = last.quotas.clone();
            base.name = format_time(last.name.time_ms);
            base.contents.made_ms = last.name.time_ms;
            base.checksum = crc32c::crc32c_append(base.checksum, &last.name.id.to_le_bytes());
            Ok(base)
        })
    }

    async fn load(
        &self,
        target: &BackupTarget,
        mut rows: ScratchEngine,
        progress: &dyn Progress,
    ) -> Result<ScratchEngine> {
        progress.begin(self.segments.iter().map(|(.., segment)| segment.bytes).sum());
        let reads = self.segments.iter().copied().map(|(name, number, segment)| async move {
            let path = name.segment_path(self.cluster, number);
            let content = segment.read(target, &path).await?;
            progress.advance(segment.bytes);
            Ok::<_, Error>((name, path, content))
        });

        let mut reads = stream::iter(reads).buffered(SEGMENT_READS_MAX);
        while let Some((name, path, content)) = reads.try_next().await? {
            if !blocking(|| load_segment(&mut rows, &content, name, &self.lease_sources))? {
                return Err(corrupt(target, &path, "the segment has a malformed row"));
            }
        }
        blocking(|| rows.commit())?;
        Ok(rows)
    }
}

/// Stores the rows of a segment of `point`. Returns false if a row is malformed.
fn load_segment(
    rows: &mut ScratchEngine,
    content: &[u8],
    point: PointName,
    lease_sources: &BTreeMap<u32, Option<PointName>>,
) -> Result<bool> {
    let mut cursor = Cursor::new(content);
    let mut shard = None::<(u32, Option<PointName>)>;
    while !cursor.is_empty() {
        match (ExportedRow::read(&mut cursor), shard) {
            (Some(ExportedRow::Shard(id)), _) => shard = lease_sources.get(&id).map(|it| (id, *it)),
            (Some(ExportedRow::Document { key, expires_ms, row }), Some((shard, _)))
                if StoredDocument::decode(row).is_some() =>
            {
                let value = [&shard.to_le_bytes()[..], &expires_ms.to_le_bytes(), row];
                rows.put(&[&[DOCUMENT], key.as_bytes()], &value)?;
            }
            (Some(ExportedRow::Absent { key }), _) => {
                rows.put(&[&[DOCUMENT], key.as_bytes()], &[])?;
            }
            (Some(ExportedRow::Lease { id, ttl, owner }), Some((_, source))) if id > 0 => {
                if source == Some(point) {
                    rows.put(
                        &[&[LEASE], &id.to_be_bytes()],
                        &[&ttl.to_le_bytes(), owner.as_bytes()],
                    )?;
                }
            }
            (Some(row), Some((shard, _))) => {
                if !key_history::load(rows, row, shard)? {
                    return Ok(false);
                }
            }
            _ => return Ok(false),
        }
    }
    Ok(true)
}

impl Overlay {
    /// True if the overlay replaces or deletes the base's document `key`.
    pub(crate) fn replaces(&self, key: &str) -> Result<bool> {
        Ok(self.rows.reader().get_with(&document_key(key.as_bytes()), &mut |_| {})?)
    }

    /// Returns the time that `key` has left at the point, given its expiry time on the clock of `shard`.
    pub(crate) fn lives_ms(&self, shard: u32, key: &str, expires_ms: u64) -> Result<u64> {
        self.clocks.lives_ms(shard, key, expires_ms).ok_or_else(|| {
            let message = format!("the restore point has no clock for shard {shard}");
            Error::new(Reason::Corruption, message)
        })
    }

    /// Visits the documents whose row keys are in `range`, in key order.
    pub(crate) fn documents(
        &self,
        range: KeyRange<'_>,
        mut visit: impl FnMut(OverlayDocument<'_>) -> Result<()>,
    ) -> Result<()> {
        fn decode<'a>(key: &'a [u8], value: &'a [u8]) -> Option<OverlayDocument<'a>> {
            let mut cursor = Cursor::new(value);
            Some(OverlayDocument {
                key: std::str::from_utf8(key.get(1..)?).ok()?,
                shard: cursor.u32()?,
                expires_ms: Some(cursor.u64()?).filter(|at| *at > 0),
                stored: StoredDocument::decode(cursor.rest())?,
            })
        }

        let end = range.end.map_or(&DOCUMENTS_END[..], |end| end.min(&DOCUMENTS_END));
        self.rows.scan(KeyRange::new(range.start, Some(end)), |key, value| {
            if value.is_empty() { Ok(()) } else { visit(decode(key, value).ok_or_else(malformed)?) }
        })
    }

    /// Visits the leases. Each has its full TTL, because renewals are not archived.
    pub(crate) fn leases(
        &self,
        mut visit: impl FnMut(LeaseId, LoadedLease) -> Result<()>,
    ) -> Result<()> {
        let decode = |key: &[u8], value: &[u8]| {
            let id = LeaseId::new(u64::from_be_bytes(key.get(1..)?.try_into().ok()?))?;
            let mut cursor = Cursor::new(value);
            let granted_ttl = cursor.u32()?;
            let owner = String::from_utf8(cursor.rest().to_vec()).ok()?;

            let lives_ms = u64::from(granted_ttl) * 1_000;
            Some((id, LoadedLease { id: id.get(), granted_ttl, lives_ms, owner }))
        };
        self.rows.scan(KeyRange::new(&[LEASE], Some(&[LEASE + 1])), |key, value| {
            let (id, lease) = decode(key, value).ok_or_else(malformed)?;
            visit(id, lease)
        })
    }
}

fn malformed() -> Error {
    Error::new(Reason::Corruption, "a temporary file of the restore has a malformed row")
}
