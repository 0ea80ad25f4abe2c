//! The files of restore points.
//!
//! | path | contents |
//! |---|---|
//! | `points/index/CLUSTER/TIME-ID-CHAIN-ANCHOR-INTERVAL-KIND.json` | a point's manifest, which is written last |
//! | `points/index/CLUSTER/base` | the newest backup that has an anchor |
//! | `points/index/CLUSTER/base-NAME` | the same, if the bucket forbids overwriting `base` |
//! | `points/index/CLUSTER/head` | the restorable point that was written last |
//! | `points/index/CLUSTER/writer-ID` | the history of a writer, if the cluster has several |
//! | `points/data/CLUSTER/TIME-ID-CHAIN-NUMBER.seg` | a segment: one Zstandard frame with the rows of `shard/export` |
//!
//! The names alone determine the restorable windows and what a prune keeps, because reading a week
//! of manifests from a bucket would take many minutes. All files except segments are JSON with a
//! checksum, like the manifest of a backup.

use kvstore_core::cluster::{IndexCatalog, QuotaCatalog};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_db::raft::blocking::blocking;
use kvstore_db::shard::export::ShardSummary;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::clocks::{PointClocks, PointSwitch};
use super::history::WriterId;
use super::users::PointUsers;
use crate::manifest::{seal, unseal};
use crate::target::{BackupTarget, Fault};

pub(super) const INDEX: &str = "points/index";
pub(super) const DATA: &str = "points/data";

/// The format version of a point's manifest and segments.
pub(super) const VERSION: u32 = 1;

/// The version of a point with `switches`. Release 0.5.0 rejects such a point, and therefore every
/// restore that would combine several layouts.
pub(super) const VERSION_SWITCHES: u32 = 2;

/// The version of a point whose segments may have the history of keys.
pub(super) const VERSION_KEY_HISTORY: u32 = 3;

/// The version of a point whose key history has clock epochs.
pub(super) const VERSION_HISTORY_TIMES: u32 = 4;

/// Maximum size of a segment's rows. Written segments are much smaller.
const ROW_BYTES_MAX: usize = 256 << 20;

/// The fastest Zstandard level, because the archiver shares its node with clients.
const COMPRESSION_LEVEL: i32 = 1;

/// Identifies a restore point within its cluster. Ordered by time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PointName {
    /// A time just after the point's snapshot. It increases along a chain.
    pub time_ms: u64,
    /// Random. The upper half identifies the writer, except in the points of release 0.4.0.
    pub(super) id: u64,
    pub(crate) chain: u64,
    /// The time of the base's anchor, or 0 if the point has no base.
    pub(super) anchor_ms: u64,
    /// The interval between points, in seconds.
    pub(super) interval: u64,
    /// True if much more than one interval of changes lies between the predecessor and this point.
    pub(super) follows_gap: bool,
}

/// A backup from which points can be restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Base {
    pub(crate) name: String,
    pub(crate) anchor: PointName,
}

/// The contents of a restore point.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PointManifest {
    pub(super) version: u32,
    pub(super) name: PointName,
    /// `None` for the first point of a chain, which has no segments.
    pub(super) predecessor: Option<PointName>,
    pub(super) base: Option<Base>,
    /// The number of points after the anchor, including this one.
    pub(super) depth: u64,
    pub(super) shards: Vec<PointShard>,
    /// The switches since the predecessor, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) switches: Vec<PointSwitch>,
    pub(super) segments: Vec<Segment>,
    /// The cluster's secondary indexes, or `None` if it has never had any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) indexes: Option<IndexCatalog>,
    /// The cluster's quotas.
    #[serde(default, skip_serializing_if = "QuotaCatalog::is_unused")]
    pub(super) quotas: QuotaCatalog,
    /// The cluster's users, or `None` if a release before 0.7.0 wrote the point.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) users: Option<PointUsers>,
    /// The node that wrote the point, with its host and data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) origin: Option<String>,
    /// Why the time just before this point cannot be restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) gap_cause: Option<String>,
}

/// A shard in a restore point.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PointShard {
    pub(super) shard: u32,
    pub(super) summary: ShardSummary,
    /// True if the segments list all leases of the shard. Otherwise they are as in the predecessor.
    pub(super) lists_leases: bool,
}

/// The sizes and the checksum of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Segment {
    pub(super) bytes: u64,
    row_bytes: usize,
    crc32c: u32,
}

impl PointName {
    pub(super) const fn writer(self) -> WriterId {
        WriterId::of_point_id(self.id)
    }

    pub(super) fn path(self, cluster: Uuid) -> String {
        let kind = if self.follows_gap { "gap" } else { "next" };
        format!(
            "{INDEX}/{cluster}/{}-{}-{}-{kind}.json",
            self.stem(),
            self.anchor_ms,
            self.interval
        )
    }

    pub(super) fn segment_path(self, cluster: Uuid, number: usize) -> String {
        format!("{DATA}/{cluster}/{}-{number}.seg", self.stem())
    }

    /// Records this point as the cluster's newest, even if other points have later times.
    pub(super) async fn publish_as_head(self, target: &BackupTarget, cluster: Uuid) -> Result<()> {
        match write_json(target, &Self::head_path(cluster), &self).await {
            // A bucket may forbid overwrites. Readers also consider the point with the latest time.
            Err(error) if Fault::Locked.caused(&error) => Ok(()),
            result => result,
        }
    }

    /// Returns the head that was published last. Newer points may have been written since.
    pub(super) async fn published_head(
        target: &BackupTarget,
        cluster: Uuid,
    ) -> Result<Option<Self>> {
        read_json(target, &Self::head_path(cluster)).await
    }

    fn head_path(cluster: Uuid) -> String {
        format!("{INDEX}/{cluster}/head")
    }

    fn stem(self) -> String {
        format!("{:013}-{:016x}-{:016x}", self.time_ms, self.id, self.chain)
    }

    /// Parses the path of a manifest. Returns `None` unless kvstore would generate exactly this path.
    pub(super) fn of_path(path: &str) -> Option<(Uuid, Self)> {
        let (cluster, stem, rest) = Self::split(path, INDEX)?;
        let mut fields = rest.split('-');

        let name = Self {
            anchor_ms: fields.next()?.parse().ok()?,
            interval: fields.next()?.parse().ok()?,
            follows_gap: fields.next()? == "gap.json",
            ..stem
        };
        (name.path(cluster) == path).then_some((cluster, name))
    }

    /// Like [`Self::of_path`], for a segment. Only the time, id and chain of the result are set.
    pub(super) fn of_segment_path(path: &str) -> Option<Self> {
        let (cluster, stem, rest) = Self::split(path, DATA)?;
        let number = rest.strip_suffix(".seg")?.parse().ok()?;
        (stem.segment_path(cluster, number) == path).then_some(stem)
    }

    fn split<'a>(path: &'a str, folder: &str) -> Option<(Uuid, Self, &'a str)> {
        let (cluster, file) = path.strip_prefix(folder)?.strip_prefix('/')?.split_once('/')?;
        let mut fields = file.splitn(4, '-');
        let stem = Self {
            time_ms: fields.next()?.parse().ok()?,
            id: u64::from_str_radix(fields.next()?, 16).ok()?,
            chain: u64::from_str_radix(fields.next()?, 16).ok()?,
            anchor_ms: 0,
            interval: 0,
            follows_gap: false,
        };
        Some((Uuid::try_parse(cluster).ok()?, stem, fields.next()?))
    }
}

impl Base {
    /// Offers this backup to the cluster's archiver. The backup must be complete.
    pub(crate) async fn publish(&self, target: &BackupTarget, cluster: Uuid) -> Result<()> {
        match write_json(target, &Self::path(cluster), self).await {
            Err(error) if Fault::Locked.caused(&error) => {
                write_json(target, &format!("{}-{}", Self::path(cluster), self.name), self).await
            }
            result => result,
        }
    }

    /// Returns the backup that was published last. The cluster has `recorded` the name of its last
    /// base, which locates that base in a bucket that forbids overwrites.
    pub(super) async fn published(
        target: &BackupTarget,
        cluster: Uuid,
        recorded: Option<&str>,
    ) -> Result<Option<Self>> {
        let path = Self::path(cluster);
        let base: Option<Self> = unless_corrupt(read_json(target, &path).await)?.flatten();

        match recorded.filter(|name| base.as_ref().is_none_or(|base| base.name != *name)) {
            Some(name) => {
                let named = unless_corrupt(read_json(target, &format!("{path}-{name}")).await)?;
                Ok(named.flatten().or(base))
            }
            None => Ok(base),
        }
    }

    fn path(cluster: Uuid) -> String {
        format!("{INDEX}/{cluster}/base")
    }
}

impl PointManifest {
    /// Returns the generation of the shards' newest history catalog, or 0 if they have none.
    pub(super) fn history_generation(&self) -> u64 {
        self.shards.iter().map(PointShard::history_generation).max().unwrap_or(0)
    }

    pub(super) fn origin(&self) -> &str {
        self.origin.as_deref().unwrap_or("a node of release 0.4.0")
    }

    pub(super) async fn write(&self, target: &BackupTarget, cluster: Uuid) -> Result<()> {
        write_json(target, &self.name.path(cluster), self).await
    }

    /// Reads the manifest of the point `name`. Fails with CORRUPTION if it is missing or invalid.
    pub(super) async fn read(
        target: &BackupTarget,
        cluster: Uuid,
        name: PointName,
    ) -> Result<Self> {
        let path = name.path(cluster);
        let manifest: Option<Self> = read_json(target, &path).await?;
        let manifest = manifest.ok_or_else(|| corrupt(target, &path, "the file is missing"))?;

        if !(VERSION..=VERSION_HISTORY_TIMES).contains(&manifest.version) {
            let cause = format!(
                "the restore point has version {}; this release reads versions {VERSION} to {VERSION_HISTORY_TIMES}",
                manifest.version
            );
            return Err(Fault::Unsupported.error(format!("{}: {cause}", target.show(&path))));
        }
        // Times decrease strictly, so every walk along the predecessors ends.
        if manifest.name != name
            || manifest.predecessor.is_some_and(|it| it.time_ms >= name.time_ms)
        {
            return Err(corrupt(target, &path, "the file belongs to another restore point"));
        }
        if PointClocks::new(&manifest.switches, &manifest.shards).is_none() {
            return Err(corrupt(target, &path, "the restore point has an invalid switch"));
        }
        Ok(manifest)
    }
}

impl PointShard {
    pub(super) fn history_generation(&self) -> u64 {
        self.summary.key_history.map_or(0, |mark| mark.generation)
    }

    pub(super) fn ids(shards: &[Self]) -> impl Iterator<Item = ShardId> {
        shards.iter().map(|shard| ShardId(shard.shard))
    }
}

impl Segment {
    /// Compresses and stores `rows`.
    pub(super) async fn write(target: &BackupTarget, path: &str, rows: &[u8]) -> Result<Self> {
        let content = zstd::bulk::compress(rows, COMPRESSION_LEVEL).map_err(|error| {
            Error::new(Reason::Internal, format!("cannot compress a segment: {error}"))
        })?;
        target.write(path, &content).await?;

        let bytes = content.len() as u64;
        Ok(Self { bytes, row_bytes: rows.len(), crc32c: crc32c::crc32c(&content) })
    }

    /// Returns the segment's rows. Fails with CORRUPTION if the file is missing or invalid.
    pub(super) async fn read(self, target: &BackupTarget, path: &str) -> Result<Vec<u8>> {
        let content = target.read(path).await?;
        let content = content.ok_or_else(|| corrupt(target, path, "the file is missing"))?;
        if content.len() as u64 != self.bytes || crc32c::crc32c(&content) != self.crc32c {
            return Err(corrupt(target, path, "the file's checksum does not match"));
        }

        let rows = blocking(|| zstd::bulk::decompress(&content, self.row_bytes.min(ROW_BYTES_MAX)));
        rows.map_err(|error| corrupt(target, path, &error.to_string()))
    }
}

pub(super) async fn write_json(
    target: &BackupTarget,
    path: &str,
    value: &impl Serialize,
) -> Result<()> {
    let json = serde_json::to_vec(value).expect("strings and numbers serialize to JSON");
    target.write(path, &seal(json)).await
}

pub(super) async fn read_json<T: DeserializeOwned>(
    target: &BackupTarget,
    path: &str,
) -> Result<Option<T>> {
    let Some(content) = target.read(path).await? else { return Ok(None) };
    let json = unseal(&content).map_err(|cause| corrupt(target, path, &cause))?;
    serde_json::from_slice(json).map(Some).map_err(|error| {
        let shown = target.show(path);
        Fault::Unsupported.error(format!("{shown}: the file has an unsupported format: {error}"))
    })
}

/// True if `error` is about a file that no retry can read: a corrupt, archived or unsupported file.
pub(super) fn is_unusable(error: &Error) -> bool {
    error.reason() == Reason::Corruption
        || Fault::Archived.caused(error)
        || Fault::Unsupported.caused(error)
}

/// Treats an unusable file as absent, so that a new chain or base replaces it.
pub(super) fn unless_corrupt<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if is_unusable(&error) => {
            tracing::warn!(%error, "continuous backup ignores a file that it cannot use");
            Ok(None)
        }
        result => result.map(Some),
    }
}

pub(super) fn corrupt(target: &BackupTarget, path: &str, cause: &str) -> Error {
    Error::new(Reason::Corruption, format!("{}: {cause}", target.show(path)))
}

/// Formats a time as `--at` accepts it, such as `2026-12-28T09:41:00.250Z`.
pub fn format_time(time_ms: u64) -> String {
    let millis = i64::try_from(time_ms).unwrap_or(i64::MAX);
    format!("{:.3}", jiff::Timestamp::from_millisecond(millis).unwrap_or(jiff::Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_generated_paths_are_recognized(
            (time_ms, id, chain, anchor_ms, follows_gap) in any::<(u64, u64, u64, u64, bool)>(),
            extra in "[ -~]{1,3}",
        ) {
            let cluster = Uuid::from_u128(id.into());
            let name = PointName { time_ms, id, chain, anchor_ms, interval: 10, follows_gap };
            let path = name.path(cluster);
            let segment = name.segment_path(cluster, 7);

            prop_assert_eq!(PointName::of_path(&path), Some((cluster, name)));
            prop_assert_eq!(PointName::of_segment_path(&segment).map(|it| it.id), Some(id));
            prop_assert_eq!(PointName::of_path(&format!("{path}{extra}")), None);
            prop_assert_eq!(PointName::of_segment_path(&format!("{segment}{extra}")), None);
            prop_assert_eq!(PointName::of_path(&segment), None);

            let record = name.writer().path(cluster);
            prop_assert_eq!(WriterId::of_path(&record), Some((cluster, name.writer())));
            prop_assert_eq!(WriterId::of_path(&format!("{record}{extra}")), None);
        }
    }

    /// A manifest of format 2, which every later release must read.
    const FORMAT_2: &str = include_str!("../../../fuzz/corpus/restore_point/manifest-2");

    async fn store_and_read(json: &str) -> Result<PointManifest> {
        let name = serde_json::from_str::<PointManifest>(json).expect("a manifest").name;
        let target = BackupTarget::in_memory(Arc::default(), None).await?;
        target.write(&name.path(Uuid::nil()), &seal(json.trim().into())).await?;
        PointManifest::read(&target, Uuid::nil(), name).await
    }

    #[tokio::test]
    async fn point_of_format_2_converts_the_expiry_times_of_each_layout() {
        let point = store_and_read(FORMAT_2).await.expect("format 2");
        let clocks = PointClocks::new(&point.switches, &point.shards).expect("valid");

        // 100 ms have passed in the second layout, and 30 ms in the third.
        assert_eq!(clocks.lives_ms(16, "a/b", 1_500), Some(370));
        assert_eq!(clocks.lives_ms(16, "a/b", 1_050), Some(0));
        assert_eq!(clocks.lives_ms(1, "a/b", 9_600), Some(470));
        assert_eq!(clocks.lives_ms(10_000, "a/b", 300), Some(70));
        assert_eq!(clocks.lives_ms(2, "a/b", 300), None);
    }

    #[tokio::test]
    async fn later_versions_and_invalid_switches_are_rejected() {
        for (valid, invalid, cause) in [
            (r#""version":2"#, r#""version":5"#, "has version 5"),
            ("[5000,9000]", "[5000]", "invalid switch"),
            (r#""shard":10000"#, r#""shard":20000"#, "invalid switch"),
            (r#""sources":{"first":0"#, r#""sources":{"first":1"#, "invalid switch"),
            (r#""first":16"#, r#""first":4294967295"#, "invalid switch"),
        ] {
            let error = store_and_read(&FORMAT_2.replace(valid, invalid)).await.expect_err(invalid);
            assert!(error.message().contains(cause), "{error}");
        }
    }

    /// The bytes of format 1, which every later release must read.
    #[tokio::test]
    async fn point_of_format_1_is_readable() {
        use kvstore_db::shard::export::ExportedRow;
        use kvstore_storage::util::coding::Cursor;

        let path = "points/index/00000000-0000-0000-0000-000000000000/\
            0000000002000-0000000000000002-0000000000000009-1000-10-next.json";
        let anchor =
            r#"{"timeMs":1000,"id":1,"chain":9,"anchorMs":0,"interval":10,"followsGap":false}"#;
        let rows = b"\x01\x10\x02\x01a\x05\x0a\x01\x07\0\0\0\0\0\0\x001\x03\x01b\x04\x08\x3c\x01o";
        let frame = [b"\x28\xb5\x2f\xfd\x20\x19\xc9\0\0", &rows[..]].concat();
        let json = format!(
            r#"{{"version":1,"name":{{"timeMs":2000,"id":2,"chain":9,"anchorMs":1000,"interval":10,"followsGap":false}},
            "predecessor":{anchor},"base":{{"name":"b","anchor":{anchor}}},"depth":1,
            "shards":[{{"shard":16,"listsLeases":true,"summary":{{"position":{{"next":4,"checksum":5}},
            "nowMs":1999,"lastVersion":7,"leaseHash":3}}}}],
            "segments":[{{"bytes":34,"rowBytes":25,"crc32c":{}}}]}}"#,
            crc32c::crc32c(&frame)
        );
        let target = BackupTarget::in_memory(Arc::default(), None).await.expect("opens");
        let (cluster, name) = PointName::of_path(path).expect("a point");
        target.write(path, &seal(json.into_bytes())).await.expect("writes");
        target.write(&name.segment_path(cluster, 0), &frame).await.expect("writes");

        let manifest = PointManifest::read(&target, cluster, name).await.expect("format 1");
        let read = manifest.segments[0].read(&target, &name.segment_path(cluster, 0)).await;

        let read = read.expect("format 1");
        let mut cursor = Cursor::new(&read);
        let rows: Vec<_> = std::iter::from_fn(|| ExportedRow::read(&mut cursor)).collect();
        let expected = [
            ExportedRow::Shard(16),
            ExportedRow::Document { key: "a", expires_ms: 5, row: b"\x01\x07\0\0\0\0\0\0\x001" },
            ExportedRow::Absent { key: "b" },
            ExportedRow::Lease { id: 8, ttl: 60, owner: "o" },
        ];
        assert_eq!(rows, expected);
        assert_eq!(manifest.shards[0].summary.last_version, 7);
        assert_eq!(format_time(name.time_ms), "1970-01-01T00:00:02.000Z");
    }
}
