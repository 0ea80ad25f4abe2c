//! Looks after the changes that a shard keeps: its leader begins the history, names the keys from
//! before that will expire, and has old changes removed. All of it goes through the log, so
//! replicas stay equal.

use std::time::Duration;

use super::{Shard, key_text};
use crate::command::{Change, ChangeLogUpdate, Command};
use crate::error::{Error, Reason, Result};
use crate::raft::Replica;
use crate::raft::blocking::offload;
use crate::state_machine::ChangeLogBounds;
use crate::state_machine::record::{DOCUMENTS_END, document_key};
use crate::storage::{Direction, KeyRange, StorageEngine};
use crate::types::Key;
use crate::util::time::Timestamp;

/// Most keys in one command.
const KEYS_MAX: usize = 1_000;

/// Most documents that are looked at for one command.
const DOCUMENTS_MAX: usize = 20_000;

/// A history may be longer than its limits by one part in this many. So old changes go in few
/// steps.
const SLACK: u32 = 8;

/// The changes that a shard keeps.
#[derive(Debug, Clone, Copy)]
pub struct ChangeLogLimits {
    /// Older ones go. With zero no history begins.
    pub time: Duration,
    /// Most bytes of them.
    pub bytes: u64,
}

impl Shard {
    /// Takes the steps that are due, if the shard is led here.
    ///
    /// # Errors
    ///
    /// Those of reads and writes. The next call goes on.
    pub async fn keep_history(&self, limits: ChangeLogLimits) -> Result<()> {
        let replica = self.route.local_replica().filter(|replica| replica.is_leader());
        let Some(replica) = replica else { return Ok(()) };
        match replica.state().history() {
            None if limits.time.is_zero() => Ok(()),
            None => {
                self.change_history(ChangeLogUpdate::default()).await?;
                self.name_expiring_keys(&replica).await
            }
            Some(marks) if !marks.is_whole => self.name_expiring_keys(&replica).await,
            Some(marks) => {
                let oldest = replica.now();
                let cut = replica.state().with_engine(|engine| cut(engine, &marks, oldest, limits));
                match cut? {
                    Some(from) => {
                        let step =
                            ChangeLogUpdate { from, is_whole: true, ..ChangeLogUpdate::default() };
                        self.change_history(step).await
                    }
                    None => Ok(()),
                }
            }
        }
    }

    async fn change_history(&self, step: ChangeLogUpdate) -> Result<()> {
        let command = Command { change: Change::History(step), request_id: None };
        self.propose(command)?.await.map(drop)
    }

    /// Names all keys that will expire, so that they leave events.
    async fn name_expiring_keys(&self, replica: &Replica) -> Result<()> {
        // A deposed leader may not have applied the entry that began the change log yet, and its
        // scan would miss keys written before that entry. The new leader does the scan instead.
        if replica.state().history().is_none() {
            return Ok(());
        }
        let mut start = document_key(&[]).to_vec();
        loop {
            let engine = replica.state().engine();
            let from = std::mem::take(&mut start);
            let found = offload(move || expiring_keys(&*engine, &from)).await;
            let (expiring, next) =
                found.map_err(|error| Error::new(Reason::Internal, error.to_string()))??;
            let is_whole = next.is_none();
            if is_whole || !expiring.is_empty() {
                self.change_history(ChangeLogUpdate { from: 0, expiring, is_whole }).await?;
            }
            match next {
                Some(next) => start = next,
                None => return Ok(()),
            }
        }
    }
}

/// Returns the number of the oldest change to keep, if it is time to remove some.
fn cut(
    engine: &dyn StorageEngine,
    marks: &ChangeLogBounds,
    now: Timestamp,
    limits: ChangeLogLimits,
) -> Result<Option<u64>> {
    let before = |age: Duration| {
        let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        Timestamp::from_millis(now.as_millis().saturating_sub(age))
    };
    let (time, bytes) = (limits.time, limits.bytes);
    let loose = (before(time + time / SLACK), bytes + bytes / u64::from(SLACK));
    if marks.first == marks.next || marks.keeps(engine, marks.first, loose.0, loose.1)? {
        return Ok(None);
    }
    marks.cut(engine, before(time), bytes).map(Some)
}

/// Returns keys that will expire, from the row `start` on, and the row where to go on.
fn expiring_keys(engine: &dyn StorageEngine, start: &[u8]) -> Result<(Vec<Key>, Option<Vec<u8>>)> {
    let mut rows = engine.scan(KeyRange::new(start, Some(&DOCUMENTS_END)), Direction::Forward)?;
    let mut expiring = Vec::new();
    for _ in 0..DOCUMENTS_MAX {
        let Some(row) = rows.next()? else { return Ok((expiring, None)) };
        if expiring.len() == KEYS_MAX {
            return Ok((expiring, Some(row.key.to_vec())));
        }
        if row.expires_at.is_some() {
            expiring.extend(row.key.get(1..).and_then(key_text));
        }
    }
    let next = rows.next()?.map(|row| row.key.to_vec());
    Ok((expiring, next))
}
