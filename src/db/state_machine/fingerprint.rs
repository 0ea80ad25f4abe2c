//! A 128-bit XXH3 fingerprint of a change, with which a shard distinguishes an idempotent retry
//! from a different write that reuses the request id.
//!
//! Two changes have the same fingerprint if their kind, keys, values, TTL and condition are equal.
//! Fingerprints are stored on disk, so the computation must never change. A test pins some values.
//!
//! The hash is not cryptographic: it catches client mistakes, but not deliberate collisions.

use kvstore_core::command::{Change, LeaseCommand, TtlSeconds, Txn, TxnStep};
use kvstore_core::types::{Key, Value, Version};
use xxhash_rust::xxh3::xxh3_128;

/// Size of a fingerprint in bytes.
pub(super) const FINGERPRINT_BYTES: usize = 16;

const PUT: u8 = 1;
const DELETE: u8 = 2;
const PUT_MANY: u8 = 3;
const TICK: u8 = 4;
const SPLIT: u8 = 5;
const TXN: u8 = 6;
const HISTORY: u8 = 7;
const DELETE_MANY: u8 = 9;
const TXN_STEP: u8 = 8;
const LEASE: u8 = 11;
const ROLLBACK: u8 = 20;
const TXN_WITH_JOBS: u8 = 21;

const JSON: u8 = 1;
const RAW: u8 = 2;

/// The hash of a change, stored with its request id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint(pub(super) [u8; FINGERPRINT_BYTES]);

impl Fingerprint {
    /// The fingerprint of `change`.
    pub(crate) fn of(change: &Change) -> Self {
        let (kind, content, ttl, if_version) = match change {
            Change::Put { key, value, ttl, if_version } => {
                (PUT, entry(key, value), *ttl, *if_version)
            }
            Change::Delete { key, if_version } => {
                (DELETE, xxh3_128(key.as_bytes()), None, *if_version)
            }
            Change::PutMany { part_of: Some(batch), .. } => return Self(*batch),
            Change::PutMany { entries, ttl, .. } => return Self::of_many(entries, *ttl),
            Change::Tick | Change::Check { .. } => (TICK, 0, None, None),
            // Split steps need no content hash, because their attempt number and batch sequence
            // number identify a retry.
            Change::Split(_) | Change::Reshard(_) => (SPLIT, 0, None, None),
            // Change log updates have no request id.
            Change::History(_) => (HISTORY, 0, None, None),
            // Each attempt of a grant proposes a different id.
            Change::Lease(LeaseCommand::Grant { ttl, .. }) => (LEASE, 0, Some(*ttl), None),
            // The server proposes these commands without a request id.
            Change::Lease(_)
            | Change::Etcd(_)
            | Change::Index(_)
            | Change::KeyHistory(_)
            | Change::Quota(_) => (LEASE, 0, None, None),
            Change::Txn(txn) => return Self::of_txn(txn),
            Change::DeleteMany { keys, upto } => {
                let hashes = keys.iter().map(|key| xxh3_128(key.as_bytes()));
                (DELETE_MANY, hashes.fold(0, u128::wrapping_add), None, *upto)
            }
            // A Commit step uses the fingerprint of the entire transaction, so that it also matches
            // an earlier attempt that ran as a single-shard transaction.
            Change::TxnStep(step, _) => match &**step {
                TxnStep::Commit(commit) => return Self(commit.fingerprint),
                _ => (TXN_STEP, 0, None, None),
            },
        };
        Self::new(kind, content, ttl, if_version)
    }

    /// The raw bytes, which a Commit step and the part of a batch carry.
    pub const fn bytes(self) -> [u8; FINGERPRINT_BYTES] {
        self.0
    }

    /// The fingerprint of [`Change::Txn`].
    pub(crate) fn of_txn(txn: &Txn) -> Self {
        Self::new(TXN, xxh3_128(&txn.fingerprint_input()), None, None)
    }

    /// The fingerprint of a transaction with placeholders for jobs, given the jobs' encoded options.
    pub(crate) fn of_txn_with_jobs(txn: &Txn, options: &[u8]) -> Self {
        Self::new(TXN_WITH_JOBS, xxh3_128(&[&Self::of_txn(txn).0, options].concat()), None, None)
    }

    /// The fingerprint of a rollback, given its encoded steps.
    pub(crate) fn of_rollback(steps: &[u8]) -> Self {
        Self::new(ROLLBACK, xxh3_128(steps), None, None)
    }

    /// The fingerprint of [`Change::PutMany`].
    pub fn of_many(entries: &[(Key, Value)], ttl: Option<TtlSeconds>) -> Self {
        Self::of_entries(entries.iter(), ttl)
    }

    /// The fingerprint of a [`Change::PutMany`] with these entries.
    pub(super) fn of_entries<'a>(
        entries: impl Iterator<Item = &'a (Key, Value)>,
        ttl: Option<TtlSeconds>,
    ) -> Self {
        // Sum the hashes to be independent of order, because batches arrive as maps and each retry
        // may have a different order.
        let entries = entries.map(|(key, value)| entry(key, value));
        Self::new(PUT_MANY, entries.fold(0, u128::wrapping_add), ttl, None)
    }

    fn new(kind: u8, content: u128, ttl: Option<TtlSeconds>, if_version: Option<Version>) -> Self {
        let mut parts = [0; 30];
        parts[0] = kind;
        parts[1] = if_version.is_some().into();
        parts[2..10].copy_from_slice(&if_version.unwrap_or_default().0.to_le_bytes());
        parts[10..14].copy_from_slice(&ttl.map_or(0, u32::from).to_le_bytes());
        parts[14..].copy_from_slice(&content.to_le_bytes());
        Self(xxh3_128(&parts).to_le_bytes())
    }
}

/// The hash of a key with its value.
fn entry(key: &Key, value: &Value) -> u128 {
    let mut parts = [0; 33];
    parts[0] = match value {
        Value::Json(_) => JSON,
        Value::Raw(_) => RAW,
    };
    parts[1..17].copy_from_slice(&xxh3_128(key.as_bytes()).to_le_bytes());
    parts[17..].copy_from_slice(&xxh3_128(value.bytes()).to_le_bytes());
    xxh3_128(&parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Key {
        Key::new(text.to_owned()).expect("a key")
    }

    fn json(text: &'static str) -> Value {
        Value::Json(text.into())
    }

    fn put(name: &str, value: Value, ttl: u32, if_version: Option<u64>) -> Change {
        let if_version = if_version.map(Version);
        Change::Put { key: key(name), value, ttl: TtlSeconds::new(ttl), if_version }
    }

    fn delete(name: &str, if_version: Option<u64>) -> Change {
        Change::Delete { key: key(name), if_version: if_version.map(Version) }
    }

    fn delete_many(names: &[&str], upto: Option<u64>) -> Change {
        let keys = names.iter().map(|name| key(name));
        Change::DeleteMany { keys: keys.collect(), upto: upto.map(Version) }
    }

    fn put_many(entries: &[(&str, &'static str)], ttl: u32) -> Change {
        let entries = entries.iter().map(|(name, value)| (key(name), json(value)));
        Change::PutMany { entries: entries.collect(), ttl: TtlSeconds::new(ttl), part_of: None }
    }

    #[test]
    fn different_changes_have_different_fingerprints() {
        let changes = [
            put("a", json("1"), 0, None),
            put("b", json("1"), 0, None),
            put("a", json("2"), 0, None),
            put("a", Value::Raw("1".into()), 0, None),
            put("a", json("1"), 1, None),
            put("a", json("1"), 0, Some(0)),
            put("a", json("1"), 0, Some(1)),
            // The same bytes, with a different boundary between key and value.
            put("ab", json("1"), 0, None),
            put("a", json("b1"), 0, None),
            delete("a", None),
            delete("b", None),
            delete("a", Some(0)),
            put_many(&[("a", "1")], 0),
            put_many(&[("a", "1")], 1),
            put_many(&[("a", "1"), ("b", "2")], 0),
            put_many(&[("a", "2"), ("b", "1")], 0),
            put_many(&[], 0),
            delete_many(&["a"], None),
            delete_many(&["a", "b"], None),
            delete_many(&["a"], Some(0)),
            Change::Tick,
        ];
        for (number, one) in changes.iter().enumerate() {
            for (other, two) in changes.iter().enumerate() {
                let equal = Fingerprint::of(one) == Fingerprint::of(two);
                assert_eq!(equal, number == other, "{one:?}, {two:?}");
            }
        }
    }

    #[test]
    fn batch_has_one_fingerprint_in_every_order() {
        let one = put_many(&[("a", "1"), ("b", "2"), ("c", "3")], 5);
        let two = put_many(&[("c", "3"), ("a", "1"), ("b", "2")], 5);
        assert_eq!(Fingerprint::of(&one), Fingerprint::of(&two));
    }

    #[test]
    fn fingerprints_match_the_values_stored_on_disk() {
        let number = |change| u128::from_be_bytes(Fingerprint::of(&change).0);
        assert_eq!(
            [
                number(put("user/1", json(r#"{"name": "John"}"#), 60, Some(7))),
                number(delete("user/1", None)),
                number(put_many(&[("a", "1"), ("b", "2")], 0)),
            ],
            [
                0x4bd8_7204_3b7f_0b98_335c_cfad_bd72_8908,
                0x8a20_ae6c_1af2_91d8_20dc_5016_6a71_b2b6,
                0x3b31_c611_8326_e3ae_4887_daf7_86a8_9919,
            ]
        );
    }
}
