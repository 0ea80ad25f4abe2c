//! The digest that the cluster's keys must have, computed from etcd's responses.
//!
//! A digest is a sum over records, so events can update it. etcd is therefore read in full while the
//! applications still run, and not again during the cut-over.

use std::collections::HashMap;

use bytes::Bytes;
use kvstore_backup::record_digest;
use kvstore_net::proto::etcd::mvccpb::event::EventType;
use kvstore_net::proto::etcd::mvccpb::{Event, KeyValue};

use super::loader::meta_of;

#[derive(Debug, Default)]
pub(super) struct SourceDigest {
    sum: u64,
    /// The revision of the last event.
    revision: i64,
    /// The digests of that revision's puts, because etcd's `prev_kv` ignores them.
    puts: HashMap<Bytes, u64>,
}

impl SourceDigest {
    pub(super) const fn sum(&self) -> u64 {
        self.sum
    }

    pub(super) fn add(&mut self, record: &KeyValue) {
        self.sum = self.sum.wrapping_add(digest_of(record));
    }

    /// Applies an event with `prev_kv`. The sum becomes wrong if a compaction has removed that value.
    pub(super) fn update(&mut self, event: &Event) {
        let Some(record) = &event.kv else { return };
        if self.revision != record.mod_revision {
            self.revision = record.mod_revision;
            self.puts.clear();
        }

        let is_put = event.r#type() == EventType::Put;
        let previous = event.prev_kv.as_ref().filter(|_| !is_put || record.version > 1);
        let replaced = self.puts.remove(&record.key).or_else(|| previous.map(digest_of));
        self.sum = self.sum.wrapping_sub(replaced.unwrap_or(0));

        if is_put {
            let digest = digest_of(record);
            self.sum = self.sum.wrapping_add(digest);
            self.puts.insert(record.key.clone(), digest);
        }
    }
}

fn digest_of(record: &KeyValue) -> u64 {
    record_digest(&record.key, &record.value, &meta_of(record))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_give_the_digest_of_the_final_state() {
        let record = |mod_revision, version| KeyValue {
            key: "k".into(),
            mod_revision,
            version,
            ..KeyValue::default()
        };
        let mut digest = SourceDigest::default();
        digest.add(&record(2, 1));

        // Revision 4 puts and then deletes the key.
        for (kind, current, previous) in [
            (EventType::Put, record(3, 2), Some(record(2, 1))),
            (EventType::Put, record(4, 3), Some(record(3, 2))),
            (EventType::Delete, record(4, 0), Some(record(3, 2))),
            (EventType::Put, record(5, 1), None),
        ] {
            digest.update(&Event { r#type: kind.into(), kv: Some(current), prev_kv: previous });
        }
        assert_eq!(digest.sum(), digest_of(&record(5, 1)));
    }
}
