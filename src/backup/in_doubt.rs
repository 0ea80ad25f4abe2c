//! Resolves the in-doubt cross-shard transactions of a backup, which were prepared on a
//! participant but not yet finished there.
//!
//! A consistent backup contains the primary shard's decision for each such transaction that
//! committed. The reader applies the pending writes of those transactions, and drops the rest,
//! because they can never commit after a restore.

use std::collections::BTreeMap;

use kvstore_core::command::{PrepareNumber, TxnId};
use kvstore_core::error::{Error, Result};
use kvstore_core::types::ShardId;
use kvstore_db::shard::export::UnfinishedVersions;
use kvstore_db::state_machine::locks::{
    Decision, ResolvedIntent, Verdict, decided_rows, locked_rows,
};
use kvstore_storage::engine::{Checkpoint, EntryRef};

use super::prepared::VerifiedBackup;

/// The commit decisions in a backup, by primary shard and transaction id.
pub(super) struct Decisions(BTreeMap<(ShardId, TxnId), Decision>);

impl Decisions {
    pub(super) fn read(prepared: &VerifiedBackup) -> Result<Self> {
        let mut decisions = BTreeMap::new();
        for (shard, rows) in prepared.contents.shards.iter().zip(&prepared.shards) {
            rows.read(decided_rows(), |entry: EntryRef<'_>| {
                if let Some((id, decision)) = Decision::of_row(entry.key, entry.value)? {
                    decisions.insert((ShardId(shard.shard), id), decision);
                }
                Ok::<_, Error>(())
            })?;
        }
        Ok(Self(decisions))
    }

    /// Returns a shard's committed write intents by key. They override the shard's stored rows.
    pub(super) fn resolved_intents(
        &self,
        shard: u32,
        rows: &Checkpoint,
    ) -> Result<BTreeMap<String, ResolvedIntent>> {
        let mut fates = BTreeMap::new();
        rows.read(locked_rows(), |entry: EntryRef<'_>| {
            ResolvedIntent::read(entry.key, entry.value, &mut fates, |home, id, vote| {
                self.verdict(shard, home, id, vote).map(|verdict| verdict.succeeded)
            })
        })?;
        Ok(fates)
    }

    /// Returns the versions that those intents add to the history of their keys.
    pub(super) fn unfinished_versions(
        &self,
        shard: u32,
        rows: &Checkpoint,
    ) -> Result<UnfinishedVersions> {
        let mut versions = UnfinishedVersions::default();
        rows.read(locked_rows(), |entry: EntryRef<'_>| {
            versions
                .add(entry.key, entry.value, |home, id, vote| self.verdict(shard, home, id, vote))
        })?;
        Ok(versions)
    }

    /// If the transaction has committed with this Prepare, returns its verdict.
    fn verdict(
        &self,
        shard: u32,
        home: ShardId,
        id: TxnId,
        vote: PrepareNumber,
    ) -> Option<Verdict> {
        let decision = self.0.get(&(home, id))?;
        decision.votes.contains(&(ShardId(shard), vote)).then(|| decision.verdict())
    }
}
