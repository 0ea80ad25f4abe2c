//! Tests resharding and quotas on the state machines alone, with a manual clock.

mod held_expiry;
mod quota_balances;
mod quotas;
mod records;
mod resumption;
mod retries;
mod slots;
mod steps;

use std::sync::Arc;

use kvstore_core::cluster::ShardLayout;
use kvstore_core::command::{
    CommitDecision, CopiedRow, LeaseCommand, Prepare, Reshard, Split, Txn, TxnId, TxnStep,
};
use kvstore_core::types::{RequestId, ShardId};
use kvstore_storage::engine::memory::MemoryEnvironment;
use kvstore_storage::engine::{Direction, Durability, Environment as _, KeyRange, StorageEngine};

use super::row_router::RowRouter;
use super::*;

/// The time of all entries, and therefore the origin of copied TTLs.
const NOW: Timestamp = Timestamp::from_millis(1_000_000);

/// A shard that reads its header for each entry, as after a restart or a snapshot.
struct Shard {
    engine: Arc<dyn StorageEngine>,
    rules: EntryRules,
}

impl Shard {
    fn new() -> Self {
        let engine = MemoryEnvironment::new().open("shard").expect("opens");
        Self { engine, rules: EntryRules::Version5 }
    }

    /// Returns a target of attempt 1.
    fn receiving() -> Self {
        let shard = Self::new();
        assert!(shard.split(Split::Receive { attempt: 1 }));
        shard
    }

    fn head(&self) -> ShardHeader {
        ShardHeader::read(&*self.engine).expect("reads")
    }

    fn apply_with(&self, rules: EntryRules, commands: &[Command]) -> Vec<Outcome> {
        let effect =
            apply_entry(&*self.engine, &self.head(), NOW, rules, commands.iter()).expect("applies");
        self.engine.write(&effect.batch, Durability::None).expect("writes");
        assert_eq!(self.head(), effect.head);
        effect.outcomes
    }

    fn apply(&self, command: impl Into<Command>) -> Outcome {
        self.apply_with(self.rules, &[command.into()]).remove(0)
    }

    fn split(&self, step: Split) -> bool {
        self.apply(Change::Split(step)) == Outcome::Split { done: true }
    }

    fn reshard(&self, step: Reshard) -> bool {
        self.apply(Change::Reshard(step)) == Outcome::Split { done: true }
    }

    fn receive(&self, source: u32, number: u64, rows: Vec<CopiedRow>) -> bool {
        self.reshard(Reshard::Rows { attempt: 1, source, number, rows })
    }

    fn serve(&self, last_version: Version) {
        assert!(self.split(Split::Serve { attempt: 1, last_version }));
    }

    fn version(&self, key: &Key) -> Option<Version> {
        let row = self.engine.get(&record::document_key(key.as_bytes())).expect("reads")?;
        Some(StoredDocument::decode(&row.value).expect("a document").version)
    }

    /// Returns the rows that this shard, at `position` in `source`, sends to each target.
    fn export(
        &self,
        position: u32,
        source: ShardLayout,
        target: ShardLayout,
    ) -> Vec<Vec<CopiedRow>> {
        let router = RowRouter::new(position, source, target);
        let mut parts = vec![Vec::new(); target.shards as usize];
        let mut scan = self.engine.scan(KeyRange::ALL, Direction::Forward).expect("reads");
        while let Some(row) = scan.next().expect("reads") {
            let end = row.expires_at.or_else(|| copied_leases::deadline_of(row.key, row.value));
            let lives_ms = end.map(|at| at.as_millis() - NOW.as_millis());
            let emit = |target: u32, value| {
                let key = Bytes::copy_from_slice(row.key);
                parts[target as usize].push(CopiedRow { key, value, lives_ms });
            };
            router.route(row.key, Some(row.value), emit).expect("a valid row");
        }
        parts
    }

    /// Returns the rows that this shard sends when `count` shards are merged into one.
    fn merged_rows(&self, position: u32, count: u32) -> Vec<CopiedRow> {
        self.export(position, ShardLayout::ungrouped(count), ShardLayout::ungrouped(1)).remove(0)
    }
}

fn key(text: &str) -> Key {
    Key::new(text.to_owned()).expect("a key")
}

fn value() -> Value {
    Value::Json("1".into())
}

fn put(key: &Key) -> Change {
    Change::Put { key: key.clone(), value: value(), ttl: None, if_version: None }
}

fn entries(keys: &[Key]) -> Vec<(Key, Value)> {
    keys.iter().map(|key| (key.clone(), value())).collect()
}

fn put_many(keys: &[Key]) -> Change {
    Change::PutMany { entries: entries(keys), ttl: None, part_of: None }
}

fn grant(id: LeaseId) -> Change {
    let owner = String::new();
    Change::Lease(LeaseCommand::Grant { id, ttl: TtlSeconds::MAX, owner, leases_max: 1_000 })
}

fn prepare(id: TxnId, part: Txn) -> Change {
    let prepare = Prepare { id, age: 1, home: ShardId(0), not_after: NOW, part };
    Change::txn_step(TxnStep::Prepare(prepare))
}

fn finish(id: TxnId, decided: Option<CommitDecision>) -> Change {
    Change::txn_step(TxnStep::Finish { id, decided })
}

fn with_id(id: &str, change: Change) -> Command {
    Command { change, request_id: RequestId::new(id), attribution: None }
}
