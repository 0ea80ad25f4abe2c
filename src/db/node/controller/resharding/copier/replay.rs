//! Copies the rows that changed between a checkpoint and the start of the copier that resumes from it.
//!
//! | Rows | How their changes are found |
//! |---|---|
//! | documents | the change log names their keys |
//! | key history | the timelines of those keys list the new versions, and trim markers delete the dropped ones |
//! | request ids | their expiry times show when they were recorded, and nothing deletes them |
//! | leases | the targets have dropped them, so all are copied again |

use std::collections::BTreeSet;
use std::ops::Range;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::Version;
use kvstore_storage::engine::Reader;
use kvstore_storage::util::caching::without_caching;

use super::super::checkpoint::{Obstacle, Watermark};
use super::super::resumption::abandon_copy;
use super::{Copier, ROUND_BYTES, read};
use crate::injected_bugs::{self, Bug};
use crate::raft::state::changes::NOTE_BYTES;
use crate::state_machine::copied_history::rows_since;
use crate::state_machine::key_history::rows as history_rows;
use crate::state_machine::record::{DOCUMENT, document_key};
use crate::state_machine::{changed_keys, is_resync_marker, read_changes};

/// The bytes of the change log that are read at a time.
const PAGE_BYTES: usize = 256 << 10;

/// The row keys in a part of the change log, and the number of the change after that part.
type LoggedKeys = (BTreeSet<Vec<u8>>, u64);

impl Copier<'_> {
    /// Advances the position to `tracked_since`, from which the changed keys are tracked in memory.
    pub(super) async fn replay(&mut self, tracked_since: Watermark) -> Result<()> {
        debug_assert!(self.is_resumed, "a new copy has no changes to replay");

        // The change log comes first, because it is being trimmed.
        if !injected_bugs::is(Bug::ResumeWithoutReplay) {
            self.replay_log(tracked_since.next_change).await?;
        }
        self.rescan_unlogged_rows().await?;

        self.position.synced = tracked_since;
        self.checkpoints.save_if_advanced(&self.position).await
    }

    async fn replay_log(&mut self, end: u64) -> Result<()> {
        let Self { node, job, source, .. } = *self;
        while self.position.synced.next_change < end {
            let numbers = self.position.synced.next_change..end;
            let engine = self.replica()?.state().engine();
            let copied = Version(self.position.synced.last_version);
            let logged =
                read(move || without_caching(|| logged_keys(&*engine, numbers, copied))).await?;
            let (keys, next) = match logged {
                Ok(logged) => logged,
                Err(_) if injected_bugs::is(Bug::ResumeAfterTrim) => break,
                Err(obstacle) => {
                    let copy = job.copy.expect("only a resumable copy has a checkpoint");
                    return Err(
                        abandon_copy(node, &source.route, job.attempt, copy, obstacle).await
                    );
                }
            };

            self.copy_keys(keys).await?;
            assert!(next <= end, "later changes are tracked in memory");
            self.position.synced.next_change = next;
            self.checkpoints.save_if_advanced(&self.position).await?;
            self.limit_backlog().await?;
        }
        Ok(())
    }

    async fn rescan_unlogged_rows(&mut self) -> Result<()> {
        let end = self.position.cursor.clone().min(vec![DOCUMENT]);
        let synced = self.position.synced;
        let job = self.job;

        let mut start = history_rows::END.to_vec();
        while start < end {
            self.limit_backlog().await?;
            let _permit = job.chunks.acquire().await;
            self.match_origin().await?;

            let reader = self.reader()?;
            let end = end.clone();
            let (chunk, next) =
                read(move || without_caching(|| reader.rescan(&start, &end, synced))).await?;
            self.send(chunk).await?;
            start = next;
        }
        Ok(())
    }

    /// Copies the tracked keys if there are many, without advancing the position.
    async fn limit_backlog(&mut self) -> Result<()> {
        if self.changes.bytes()? > ROUND_BYTES {
            Box::pin(self.copy_keys(self.changes.take()?)).await?;
        }
        Ok(())
    }
}

/// Reads the first of the changes in `numbers`, until their keys fill a round. `copied` is the last
/// version before those changes. Blocks on disk reads.
fn logged_keys(
    engine: &dyn Reader,
    mut numbers: Range<u64>,
    copied: Version,
) -> Result<Result<LoggedKeys, Obstacle>> {
    let malformed = || Error::new(Reason::Corruption, "a change log record is malformed");
    let catalog = history_rows::read_catalog(engine)?.unwrap_or_default();
    let mut keys = BTreeSet::new();
    let mut bytes = 0;

    while !numbers.is_empty() && bytes < ROUND_BYTES {
        let page = read_changes(engine, numbers.start, PAGE_BYTES)?;
        let Some(page) = page.filter(|page| !page.rows.is_empty()) else {
            return Ok(Err(Obstacle::TrimmedLog));
        };

        for (row, _) in page.rows.iter().zip(&mut numbers) {
            if is_resync_marker(row) {
                return Ok(Err(Obstacle::OversizedChange));
            }
            for key in changed_keys(row).ok_or_else(malformed)? {
                if !keys.insert(document_key(key.as_bytes()).to_vec()) {
                    continue;
                }
                bytes += key.len() + NOTE_BYTES;

                let Some(policy) = catalog.covering(key.as_bytes()) else { continue };
                for row_key in rows_since(engine, policy.id, key.as_bytes(), copied)? {
                    bytes += row_key.len() + NOTE_BYTES;
                    keys.insert(row_key.to_vec());
                }
            }
            if bytes >= ROUND_BYTES {
                break;
            }
        }
    }
    Ok(Ok((keys, numbers.start)))
}
