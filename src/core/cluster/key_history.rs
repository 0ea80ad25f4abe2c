//! The history policies, which choose the keys that keep past versions, and their catalog.

use std::ops::RangeInclusive;
use std::time::Duration;

use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};
use kvstore_storage::util::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::history_time::TimeRecords;
use super::{KeyPattern, KeyScope};

/// Maximum number of history policies in a cluster.
pub const HISTORY_POLICIES_MAX: usize = 64;

/// Maximum number of policies with a pattern. Every write is matched against each of them.
pub(super) const PATTERNS_MAX: usize = 8;

const IS_READY: u8 = 1;
const HAS_PATTERN: u8 = 2;
const HAS_PENDING_LIMITS: u8 = 4;

/// Added to the number of policies if time records follow them.
const HAS_TIME_RECORDS: u64 = 128;

/// The limits of the history of the keys in one scope.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryPolicy {
    /// The catalog generation that created the policy, so an id is never reused.
    pub id: u64,
    /// The covered keys.
    #[serde(flatten)]
    pub scope: KeyScope,
    /// The number of versions that each key keeps, including the newest.
    pub versions: u32,
    /// How long a version is kept after it was replaced.
    pub keep_seconds: u32,
    /// The history time from which the history covers every key. `None` until all shards have
    /// finished the backfill.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_since: Option<u64>,
    /// Lower limits that wait for the end of a grace period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending: Option<PendingLimits>,
}

/// The limits that a policy will have after its grace period.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingLimits {
    /// See [`HistoryPolicy::versions`].
    pub versions: u32,
    /// See [`HistoryPolicy::keep_seconds`].
    pub keep_seconds: u32,
    /// The end of the grace period, in milliseconds since 1970.
    pub from_ms: u64,
}

/// All history policies of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryCatalog {
    /// Increases with every change. It is 0 if no policy was ever created.
    pub generation: u64,
    /// The patterns and then the prefixes, each ordered by their text. No key has two policies.
    pub policies: Vec<HistoryPolicy>,
    /// The clock epochs and the purges.
    #[serde(default, skip_serializing_if = "TimeRecords::is_empty")]
    pub times: TimeRecords,
}

impl HistoryPolicy {
    /// The allowed values of `versions`.
    pub const VERSIONS: RangeInclusive<u32> = 2..=250;
    /// The default of `versions`.
    pub const DEFAULT_VERSIONS: u32 = 20;
    /// The default of `keep_seconds`: 90 days.
    pub const DEFAULT_KEEP_SECONDS: u32 = 90 * 24 * 60 * 60;
    /// Maximum length of a prefix or a pattern.
    pub const SCOPE_BYTES_MAX: usize = 1024;

    /// Returns a policy with the default limits that is not ready.
    pub const fn new(id: u64, scope: KeyScope) -> Self {
        Self {
            id,
            scope,
            versions: Self::DEFAULT_VERSIONS,
            keep_seconds: Self::DEFAULT_KEEP_SECONDS,
            complete_since: None,
            pending: None,
        }
    }

    /// Returns the limits on versions and seconds that were set last, even if they do not apply yet.
    pub fn requested_limits(&self) -> (u32, u32) {
        self.pending.map_or((self.versions, self.keep_seconds), |it| (it.versions, it.keep_seconds))
    }

    /// Returns how long a version is kept after it was replaced.
    pub fn keep(&self) -> Duration {
        Duration::from_secs(self.keep_seconds.into())
    }

    /// Returns [`Self::keep`] in milliseconds.
    pub fn keep_ms(&self) -> u64 {
        u64::from(self.keep_seconds) * 1000
    }

    /// True once all shards have finished the backfill.
    pub const fn is_ready(&self) -> bool {
        self.complete_since.is_some()
    }

    /// Returns the earliest history time for which the history knows which keys existed, or `None`
    /// if the policy is not ready.
    pub(crate) fn earliest(&self, times: &TimeRecords, now_ms: u64) -> Option<Timestamp> {
        let retained = times.cut_at(now_ms.saturating_sub(self.keep_ms()));
        Some(Timestamp::from_millis(self.complete_since?).max(retained))
    }

    /// Appends the binary encoding: id, scope (slice), versions, seconds and flags (1), and then
    /// `complete_since` and the fields of `pending` if they exist. Numbers are varints.
    pub fn put(&self, buffer: &mut Vec<u8>) {
        put_varint(buffer, self.id);
        put_slice(buffer, self.scope.as_str().as_bytes());
        put_varint(buffer, self.versions.into());
        put_varint(buffer, self.keep_seconds.into());

        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        buffer.push(
            flag(self.is_ready(), IS_READY)
                | flag(!self.scope.is_prefix(), HAS_PATTERN)
                | flag(self.pending.is_some(), HAS_PENDING_LIMITS),
        );

        let pending =
            self.pending.map(|it| [it.versions.into(), it.keep_seconds.into(), it.from_ms]);
        for number in self.complete_since.into_iter().chain(pending.into_iter().flatten()) {
            put_varint(buffer, number);
        }
    }

    /// Reads what [`Self::put`] wrote. Returns `None` if it is malformed.
    pub fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let id = cursor.varint()?;
        let text = str::from_utf8(cursor.slice()?).ok()?;
        let mut policy = Self::new(id, text.into());
        policy.versions = cursor.varint()?.try_into().ok()?;
        policy.keep_seconds = cursor.varint()?.try_into().ok()?;

        let flags = cursor.u8().filter(|it| *it <= IS_READY | HAS_PATTERN | HAS_PENDING_LIMITS)?;
        if flags & HAS_PATTERN != 0 {
            policy.scope = KeyScope::Pattern(KeyPattern::from_stored(text).ok()?);
        }
        if flags & IS_READY != 0 {
            policy.complete_since = Some(cursor.varint()?);
        }
        if flags & HAS_PENDING_LIMITS != 0 {
            policy.pending = Some(PendingLimits {
                versions: cursor.varint()?.try_into().ok()?,
                keep_seconds: cursor.varint()?.try_into().ok()?,
                from_ms: cursor.varint()?,
            });
        }
        policy.is_valid().then_some(policy)
    }

    pub(super) fn is_valid(&self) -> bool {
        let limits = [(self.versions, self.keep_seconds), self.requested_limits()];
        self.scope.as_str().len() <= Self::SCOPE_BYTES_MAX
            && limits.iter().all(|(versions, keep)| Self::VERSIONS.contains(versions) && *keep > 0)
    }
}

impl HistoryCatalog {
    /// True if no policy was ever created.
    pub const fn is_unused(&self) -> bool {
        self.generation == 0
    }

    /// Returns the policy that covers `key`.
    pub fn covering(&self, key: &[u8]) -> Option<&HistoryPolicy> {
        let (patterns, prefixes) = self.by_kind();

        // Prefixes do not nest, so only the last prefix at or before the key can match.
        let end = prefixes.partition_point(|policy| policy.scope.as_str().as_bytes() <= key);
        prefixes[..end].last().into_iter().chain(patterns).find(|policy| policy.scope.contains(key))
    }

    /// Returns the policy that has exactly this scope.
    pub fn find(&self, scope: &KeyScope) -> Option<&HistoryPolicy> {
        self.policies.iter().find(|policy| policy.scope == *scope)
    }

    /// Returns the policies with a pattern, and the policies with a prefix.
    pub fn by_kind(&self) -> (&[HistoryPolicy], &[HistoryPolicy]) {
        self.policies.split_at(self.policies.iter().take_while(|it| !it.scope.is_prefix()).count())
    }

    /// True if there is a policy, and the shards date its versions with their history clocks.
    pub fn uses_clock(&self) -> bool {
        !self.policies.is_empty() && self.times.current_epoch().is_some()
    }

    /// True if release 0.6.0 cannot read the catalog, or the rows that it describes.
    pub fn needs_version_7(&self) -> bool {
        !self.times.is_empty()
            || self.policies.iter().any(|it| !it.scope.is_prefix() || it.pending.is_some())
    }

    /// Returns the earliest wall time to which `policy` can roll a prefix back, if it is ready.
    pub fn earliest_ms(&self, policy: &HistoryPolicy, now_ms: u64) -> Option<u64> {
        let earliest = policy.earliest(&self.times, now_ms)?;
        Some(self.times.to_millis(earliest).max(self.times.known_since_ms()))
    }

    /// Returns the policy with this id.
    pub fn get(&self, id: u64) -> Option<&HistoryPolicy> {
        self.policies.iter().find(|policy| policy.id == id)
    }

    /// True if the catalog is within its limits, its scopes are ordered and disjoint, and its ids
    /// are distinct generations.
    pub fn is_valid(&self) -> bool {
        let has_own_id = |policy: &HistoryPolicy| {
            (1..=self.generation).contains(&policy.id) && self.get(policy.id) == Some(policy)
        };
        let are_ordered = |left: &HistoryPolicy, right: &HistoryPolicy| {
            left.scope.sort_key() < right.scope.sort_key() && !left.scope.overlaps(&right.scope)
        };
        let is_disjoint = |policy: &HistoryPolicy| {
            self.policies.iter().all(|it| it.id == policy.id || !it.scope.overlaps(&policy.scope))
        };

        let (patterns, _) = self.by_kind();
        self.policies.len() <= HISTORY_POLICIES_MAX
            && patterns.len() <= PATTERNS_MAX
            && self.policies.iter().all(|policy| policy.is_valid() && has_own_id(policy))
            && self.policies.is_sorted_by(are_ordered)
            && patterns.iter().all(is_disjoint)
            && self.times.is_valid()
    }

    /// Appends the binary encoding: generation and number of policies (varints), the policies, and
    /// the time records if there are any.
    pub fn put(&self, buffer: &mut Vec<u8>) {
        let flag = if self.times.is_empty() { 0 } else { HAS_TIME_RECORDS };
        put_varint(buffer, self.generation);
        put_varint(buffer, self.policies.len() as u64 | flag);

        for policy in &self.policies {
            policy.put(buffer);
        }
        if !self.times.is_empty() {
            self.times.put(buffer);
        }
    }

    /// Reads what [`Self::put`] wrote. Returns `None` if it is malformed.
    pub fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let generation = cursor.varint()?;
        let count = cursor.varint()?;
        let policies = (0..count & !HAS_TIME_RECORDS).map(|_| HistoryPolicy::read(cursor));
        let policies = policies.collect::<Option<_>>()?;

        let times = match count & HAS_TIME_RECORDS {
            0 => TimeRecords::default(),
            _ => TimeRecords::read(cursor).filter(|times| !times.is_empty())?,
        };
        Some(Self { generation, policies, times }).filter(Self::is_valid)
    }
}

#[cfg(test)]
mod tests {
    use kvstore_storage::util::time::Timestamp;

    use super::*;
    use crate::cluster::history_time::PurgeRecord;

    fn catalog(prefixes: &[&str]) -> HistoryCatalog {
        let policies = (1..).zip(prefixes).map(|(id, prefix)| HistoryPolicy {
            keep_seconds: 60,
            complete_since: (id > 1).then_some(7),
            ..HistoryPolicy::new(id, (*prefix).into())
        });
        HistoryCatalog { generation: 9, policies: policies.collect(), ..HistoryCatalog::default() }
    }

    fn encode(catalog: &HistoryCatalog) -> Vec<u8> {
        let mut encoded = Vec::new();
        catalog.put(&mut encoded);
        encoded
    }

    #[test]
    fn key_is_covered_by_the_policy_of_its_prefix() {
        let three = catalog(&["a/", "b", "d/"]);
        let ids = ["a", "a/", "a/z", "a0", "bb", "c", "d/1", "e"]
            .map(|key| three.covering(key.as_bytes()).map_or(0, |policy| policy.id));

        assert_eq!(ids, [0, 1, 1, 0, 2, 0, 3, 0]);
        assert!(catalog(&[""]).covering(b"any").is_some());
    }

    #[test]
    fn stored_encodings_are_pinned() {
        let catalog = catalog(&["a", "b"]);
        let binary = b"\x09\x02\x01\x01a\x14\x3c\x00\x02\x01b\x14\x3c\x01\x07";
        let json = r#"{"generation":9,"policies":[{"id":1,"prefix":"a","versions":20,"keep_seconds":60},{"id":2,"prefix":"b","versions":20,"keep_seconds":60,"complete_since":7}]}"#;

        assert_eq!(encode(&catalog), binary);
        assert_eq!(serde_json::to_string(&catalog).expect("valid"), json);
        assert_eq!(HistoryCatalog::read(&mut Cursor::new(binary)), Some(catalog));
        for end in 0..binary.len() {
            assert_eq!(HistoryCatalog::read(&mut Cursor::new(&binary[..end])), None);
        }
    }

    #[test]
    fn encodings_of_cluster_version_7_are_pinned() {
        let mut catalog = catalog(&["a", "b"]);
        catalog.policies[0].scope = KeyScope::Pattern(KeyPattern::new("a/*/", "").expect("valid"));
        catalog.policies[1].pending =
            Some(PendingLimits { versions: 2, keep_seconds: 3, from_ms: 4 });
        catalog.times.begin_epoch(5, Timestamp::from_millis(6));
        let prefix = "c".to_owned();
        catalog.times.record_purge(PurgeRecord {
            prefix,
            is_key: true,
            removed_by: 7,
            expires_ms: 8,
        });

        let binary = b"\x09\x82\x01\x01\x04a/*/\x14\x3c\x02\x02\x01b\x14\x3c\x05\x07\x02\x03\x04\x01\x01\x05\x06\x01\x01c\x01\x07\x08";
        let json = r#"{"generation":9,"policies":[{"id":1,"pattern":"a/*/","versions":20,"keep_seconds":60},{"id":2,"prefix":"b","versions":20,"keep_seconds":60,"complete_since":7,"pending":{"versions":2,"keep_seconds":3,"from_ms":4}}],"times":{"epochs":[{"number":1,"start_ms":5,"previous_end_ms":6}],"purges":[{"prefix":"c","is_key":true,"removed_by":7,"expires_ms":8}]}}"#;

        assert_eq!(encode(&catalog), binary);
        assert_eq!(serde_json::from_str::<HistoryCatalog>(json).expect("valid"), catalog);
        assert_eq!(catalog.covering(b"a/x/y").map(|policy| policy.id), Some(1));
        assert_eq!(catalog.covering(b"a/x"), None);
        assert_eq!(HistoryCatalog::read(&mut Cursor::new(binary)), Some(catalog));
    }

    #[test]
    fn inconsistent_catalogs_do_not_decode() {
        let changes: [fn(&mut HistoryPolicy); 6] = [
            |policy| policy.id = 1,
            |policy| policy.id = 10,
            |policy| policy.scope = "ab".into(),
            |policy| policy.scope = "0".into(),
            |policy| policy.versions = 1,
            |policy| policy.keep_seconds = 0,
        ];

        for change in changes {
            let mut catalog = catalog(&["a", "b"]);
            change(&mut catalog.policies[1]);
            assert_eq!(HistoryCatalog::read(&mut Cursor::new(&encode(&catalog))), None);
        }
    }
}
