//! Generates the rows that a shard receives in a split, a resharding or a migration.

use bytes::Bytes;
use kvstore_core::cluster::ShardLayout;
use kvstore_core::command::etcd::{Record, RecordMeta};
use kvstore_core::command::{CopiedRow, Outcome, Reshard};
use kvstore_core::types::{Key, Version};
use rand::RngExt as _;
use rand::seq::IteratorRandom as _;

use super::Generator;
use crate::state_machine::etcd::replay::{ReplayedWrite, replay_rows};
use crate::state_machine::record::{RecordedOutcome, document_key, document_row};
use crate::state_machine::request_rows;
use crate::state_machine::row_router::RowRouter;

impl Generator {
    /// Returns an upper bound on the versions in all parts, including a part in the current entry.
    /// A shard must not open below it, because later writes would reuse those versions.
    pub(super) fn highest_copied_version(&self) -> Version {
        if !self.workload.is_etcd {
            return self.last_version.next();
        }

        let part = self.copying.and_then(|copying| copying.parts).unwrap_or(0);
        Version(self.first_replayed_revision(part) + 1)
    }

    const fn first_replayed_revision(&self, part: u64) -> u64 {
        self.last_version.0 + 2 * (part + 1)
    }

    /// Returns a part with documents and the request ids of batches.
    /// The part may be a duplicate or follow a gap.
    pub(super) fn source_rows(&mut self, attempt: u64) -> Reshard {
        let source = self.random.random_range(0..3);
        let number = u64::from(self.random.random_ratio(1, 4));
        let mut rows: Vec<_> = self.keys(8).iter().map(|key| self.row(key)).collect();

        let router = RowRouter::new(source, ShardLayout::ungrouped(3), ShardLayout::ungrouped(1));
        let outcome = Outcome::put_many(2);
        let batch =
            RecordedOutcome { outcome, fingerprint: None, key_hash: None, is_complete: false };
        let copies = router.route_request(&batch.encode().expect("recorded")).expect("valid");
        for id in (0..50).sample(&mut self.random, 10) {
            let lives_ms = self.random.random_range(0..20_000);
            rows.extend(request_rows::restored(
                &format!("{id}"),
                copies[0].value.clone(),
                lives_ms,
            ));
        }
        Reshard::Rows { attempt, source, number, rows }
    }

    pub(super) fn row(&mut self, key: &Key) -> CopiedRow {
        let value = self.value();
        let lease = self.random.random_ratio(1, 4).then(|| self.lease().id);
        let row = document_row(&value, self.last_version.next(), lease);
        let expires = lease.is_none() && !self.workload.is_etcd && self.random.random();
        CopiedRow {
            key: Bytes::copy_from_slice(&document_key(key.as_bytes())),
            value: self.random.random_ratio(4, 5).then(|| row.into()),
            lives_ms: expires.then(|| self.random.random_range(0..4_000)),
        }
    }

    /// Returns two revisions of a migration, which continue those of the previous `part`.
    pub(super) fn replay(&mut self, part: u64) -> Vec<CopiedRow> {
        let revision = self.first_replayed_revision(part);
        let keys = self.keys(3);

        let mut writes = Vec::new();
        for key in &keys {
            let lease = self.random.random_ratio(1, 4).then(|| self.lease().id);
            let meta = RecordMeta::after_write(None, revision, lease);
            writes.push(ReplayedWrite::Put(Record { key: key.clone(), value: self.value(), meta }));
        }
        writes.extend(keys.into_iter().take(1).map(|key| ReplayedWrite::Delete(key, revision + 1)));
        replay_rows(&writes, self.random.random_range(0..1_000))
    }
}
