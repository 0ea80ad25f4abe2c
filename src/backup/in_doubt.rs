//! Transactions over several shards that a backup has caught halfway: their home has committed
//! them, and another shard has yet to do its part.
//!
//! A backup of one moment has all their decisions. So whoever reads it does the writes that are
//! left, and drops those of transactions that have not committed: nobody can commit them.

use std::collections::BTreeMap;

use super::prepared::VerifiedBackup;
use crate::command::TxnId;
use crate::error::{Error, Result};
use crate::state_machine::locks::{Decision, ResolvedIntent, decided_rows, locked_rows};
use crate::storage::{Checkpoint, EntryRef};
use crate::types::ShardId;

/// The decisions in a backup, by home.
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

    /// Returns the documents of a shard that are not as its rows say, by their keys.
    pub(super) fn fates(
        &self,
        shard: u32,
        rows: &Checkpoint,
    ) -> Result<BTreeMap<String, ResolvedIntent>> {
        let mut fates = BTreeMap::new();
        rows.read(locked_rows(), |entry: EntryRef<'_>| {
            ResolvedIntent::read(entry.key, entry.value, &mut fates, |home, id, vote| {
                let decision = self.0.get(&(home, id))?;
                let is_named = decision.votes.contains(&(ShardId(shard), vote));
                is_named.then(|| decision.succeeded())
            })
        })?;
        Ok(fates)
    }
}
