//! The history policies, which choose the keys that keep past versions, and their catalog.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::util::coding::{Cursor, put_slice, put_varint};

/// Maximum number of history policies in a cluster.
pub const HISTORY_POLICIES_MAX: usize = 64;

/// The limits of the history of the keys under one prefix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryPolicy {
    /// The catalog generation that created the policy, so an id is never reused.
    pub id: u64,
    /// The prefix of the covered keys.
    pub prefix: String,
    /// The number of versions that each key keeps, including the newest.
    pub versions: u32,
    /// How long a version is kept after it was replaced.
    pub keep_seconds: u32,
    /// The wall time, in milliseconds since 1970, from which the history covers every key. `None`
    /// until all shards have finished the backfill.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_since: Option<u64>,
}

/// All history policies of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryCatalog {
    /// Increases with every change. It is 0 if no policy was ever created.
    pub generation: u64,
    /// The policies in prefix order. No prefix starts with another.
    pub policies: Vec<HistoryPolicy>,
}

impl HistoryPolicy {
    /// The allowed values of `versions`.
    pub const VERSIONS: RangeInclusive<u32> = 2..=250;
    /// The default of `versions`.
    pub const DEFAULT_VERSIONS: u32 = 20;
    /// The default of `keep_seconds`: 90 days.
    pub const DEFAULT_KEEP_SECONDS: u32 = 90 * 24 * 60 * 60;
    /// Maximum length of `prefix`.
    pub const PREFIX_BYTES_MAX: usize = 1024;

    /// True if the policy covers `key`.
    pub fn covers(&self, key: &[u8]) -> bool {
        key.starts_with(self.prefix.as_bytes())
    }

    /// True if the policy covers some key that starts with `prefix`.
    pub fn overlaps(&self, prefix: &[u8]) -> bool {
        self.covers(prefix) || self.prefix.as_bytes().starts_with(prefix)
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

    /// Returns the earliest wall time for which the history knows which keys existed, or `None` if
    /// the policy is not ready.
    pub fn earliest_ms(&self, now_ms: u64) -> Option<u64> {
        Some(self.complete_since?.max(now_ms.saturating_sub(self.keep_ms())))
    }

    /// Appends the binary encoding: id (varint), prefix (slice), versions and seconds (varints), a
    /// ready flag (1), and then `complete_since` (varint) if the flag is set.
    pub fn put(&self, buffer: &mut Vec<u8>) {
        put_varint(buffer, self.id);
        put_slice(buffer, self.prefix.as_bytes());
        put_varint(buffer, self.versions.into());
        put_varint(buffer, self.keep_seconds.into());

        buffer.push(self.is_ready().into());
        if let Some(time) = self.complete_since {
            put_varint(buffer, time);
        }
    }

    /// Reads what [`Self::put`] wrote. Returns `None` if it is malformed.
    pub fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let policy = Self {
            id: cursor.varint()?,
            prefix: std::str::from_utf8(cursor.slice()?).ok()?.to_owned(),
            versions: cursor.varint()?.try_into().ok()?,
            keep_seconds: cursor.varint()?.try_into().ok()?,
            complete_since: match cursor.u8()? {
                0 => None,
                1 => Some(cursor.varint()?),
                _ => return None,
            },
        };
        policy.is_valid().then_some(policy)
    }

    pub(super) fn is_valid(&self) -> bool {
        self.prefix.len() <= Self::PREFIX_BYTES_MAX
            && Self::VERSIONS.contains(&self.versions)
            && self.keep_seconds > 0
    }
}

impl HistoryCatalog {
    /// True if no policy was ever created.
    pub const fn is_unused(&self) -> bool {
        self.generation == 0
    }

    /// Returns the policy that covers `key`.
    pub fn covering(&self, key: &[u8]) -> Option<&HistoryPolicy> {
        // Prefixes do not nest, so only the last prefix at or before the key can match.
        let end = self.policies.partition_point(|policy| policy.prefix.as_bytes() <= key);
        self.policies[..end].last().filter(|policy| policy.covers(key))
    }

    /// Returns the policy that has exactly this prefix.
    pub fn find(&self, prefix: &str) -> Option<&HistoryPolicy> {
        self.policies.iter().find(|policy| policy.prefix == prefix)
    }

    /// Returns the policy with this id.
    pub fn get(&self, id: u64) -> Option<&HistoryPolicy> {
        self.policies.iter().find(|policy| policy.id == id)
    }

    /// True if the catalog is within its limits, its prefixes are ordered and disjoint, and its ids
    /// are distinct generations.
    pub fn is_valid(&self) -> bool {
        let has_own_id = |policy: &HistoryPolicy| {
            (1..=self.generation).contains(&policy.id) && self.get(policy.id) == Some(policy)
        };
        let are_ordered = |left: &HistoryPolicy, right: &HistoryPolicy| {
            left.prefix < right.prefix && !left.covers(right.prefix.as_bytes())
        };

        self.policies.len() <= HISTORY_POLICIES_MAX
            && self.policies.iter().all(|policy| policy.is_valid() && has_own_id(policy))
            && self.policies.is_sorted_by(are_ordered)
    }

    /// Appends the binary encoding: generation and number of policies (varints), and the policies.
    pub fn put(&self, buffer: &mut Vec<u8>) {
        put_varint(buffer, self.generation);
        put_varint(buffer, self.policies.len() as u64);
        for policy in &self.policies {
            policy.put(buffer);
        }
    }

    /// Reads what [`Self::put`] wrote. Returns `None` if it is malformed.
    pub fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let generation = cursor.varint()?;
        let policies = (0..cursor.varint()?).map(|_| HistoryPolicy::read(cursor));

        let catalog = Self { generation, policies: policies.collect::<Option<_>>()? };
        catalog.is_valid().then_some(catalog)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn catalog(prefixes: &[&str]) -> HistoryCatalog {
        let policies = (1..).zip(prefixes).map(|(id, prefix)| HistoryPolicy {
            id,
            prefix: (*prefix).to_owned(),
            versions: 20,
            keep_seconds: 60,
            complete_since: (id > 1).then_some(7),
        });
        HistoryCatalog { generation: 9, policies: policies.collect() }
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
    fn inconsistent_catalogs_do_not_decode() {
        let changes: [fn(&mut HistoryPolicy); 6] = [
            |policy| policy.id = 1,
            |policy| policy.id = 10,
            |policy| policy.prefix = "ab".to_owned(),
            |policy| policy.prefix = "0".to_owned(),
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
