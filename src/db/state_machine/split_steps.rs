//! Applies the steps of a resharding or a restore. `split.rs` defines the stages, and `row_router.rs`
//! the rows that a target receives.

use std::time::Duration;

use kvstore_core::command::{CopiedRow, Reshard, Split};
use kvstore_core::error::Result;
use kvstore_core::types::Version;
use kvstore_storage::util::time::Timestamp;

use super::documents::DocumentWrite;
use super::key_history::rows::HistoryRowKey;
use super::locks::{self, UnresolvedCounts};
use super::record::{self, RowKey, StoredDocument};
use super::request_rows::{self, RequestRecord};
use super::split::{self, SplitState};
use super::{CommandBatch, PendingRow, RowOverlay, etcd, leases};
use crate::injected_bugs::{self, Bug};

impl CommandBatch<'_> {
    /// Applies a step. Returns false if the step is rejected.
    pub(super) fn split(&mut self, step: &Split) -> Result<bool> {
        let Some(mut mark) = SplitState::after(self.head.mark, step) else { return Ok(false) };
        if self.head.mark != Some(mark) && self.bypasses_replay(step)? {
            return Ok(false);
        }
        if self.is_premature(step) {
            return Ok(false);
        }

        debug_assert!(mark.follows(self.head.mark), "a fenced attempt changes nothing");

        if let Split::AlignClock { elapsed_ms, .. } = step {
            let origin = *mark.origin.get_or_insert(self.now);
            self.align_clock(origin.saturating_add(Duration::from_millis(*elapsed_ms)))?;
        }

        let held_expiry = self.head.holds_expiry();

        // A duplicate step leaves the state unchanged, and must not be applied twice.
        let previous = self.head.mark.replace(mark);
        if previous == Some(mark) {
            return Ok(true);
        }
        if previous.is_some_and(SplitState::is_merging) && !mark.is_merging() {
            split::forget_parts(self.batch.part_for(0));
        }

        let is_etcd = self.is_etcd();
        let had_copied = self.etcd.has_copied;
        self.etcd.has_copied |=
            is_etcd && matches!(step, Split::Receive { .. } | Split::Rows { .. });
        match step {
            Split::Receive { .. } => {
                self.forget_resumption()?;
                self.discard_data();
            }
            Split::Rows { rows, .. } if is_etcd && etcd::replay::is_replay(rows) => {
                // A replay would not see the entry's earlier steps. Its sender checks the progress.
                if !had_copied {
                    self.replay(rows)?;
                }
            }
            Split::Rows { rows, .. } => self.copy_rows(rows, mark)?,
            Split::Serve { last_version, .. } if is_etcd => self.open_history(last_version.0)?,
            Split::Serve { last_version, .. } => {
                self.head.last_version = self.head.last_version.max(*last_version);
                if !self.head.has_continuous_log() {
                    self.write_resync_marker();
                }
            }
            Split::Begin { .. } | Split::Close { .. } | Split::AlignClock { .. } => {}
        }

        if held_expiry && self.head.is_open() {
            self.advance_to(self.now)?;
        }
        Ok(true)
    }

    /// Applies a step that only a resharding uses. Returns false if the step is rejected.
    pub(super) fn reshard(&mut self, step: &Reshard) -> Result<bool> {
        // A cluster in etcd mode always has one shard.
        let known = self.head.mark.filter(|_| !self.is_etcd());
        let Some(mark) = known.and_then(|it| it.after_reshard(step)) else { return Ok(false) };

        debug_assert!(mark.follows(known), "a fenced attempt changes nothing");

        match step {
            Reshard::Drain { .. } => {}
            Reshard::ContinueLog { .. } => self.continue_change_log(),
            Reshard::Checkpoint { attempt, sequence, state } => {
                return self.store_checkpoint(*attempt, *sequence, state);
            }
            Reshard::Resume { attempt, copy } if attempt == copy => {
                return Ok(known == Some(mark) && self.make_resumable(*copy, mark));
            }
            Reshard::Resume { copy, .. } => return self.resume_copy(*copy, mark),
            Reshard::DropLeases { .. } => return self.drop_leases(),
            Reshard::Rows { source, number, rows, .. } => {
                let key = split::parts_key(*source);
                let received = self.row(&key)?.map_or(Ok(0), |row| split::decode_parts(&row))?;
                if *number != received && !self.is_speculative {
                    return Ok(*number < received);
                }

                self.put_row(key, (received + 1).to_le_bytes().to_vec(), None);
                self.copy_rows(rows, mark)?;
            }
        }

        self.head.mark = Some(mark);
        Ok(true)
    }

    /// True if `step` would end a stage whose work is unfinished.
    fn is_premature(&self, step: &Split) -> bool {
        match step {
            // Locks are not copied, so closing would lose write intents and suspended expiry times.
            Split::Close { .. } => {
                self.head.drained_by().is_some()
                    && self.head.unfinished.held > 0
                    && !injected_bugs::is(Bug::CloseWithPreparedTxn)
            }
            // A resharding or a second restore must not open a partly loaded shard.
            Split::Begin { .. } => {
                self.rules.is_version_5()
                    && self.head.copying().is_some_and(|copying| copying.parts.is_some())
            }
            _ => false,
        }
    }

    /// Empties a target before it receives a copy.
    fn discard_data(&mut self) {
        assert!(!self.head.is_open(), "a shard that serves clients keeps its data");

        self.forget_documents();
        self.batch.delete_range(&record::REQUEST, &record::REQUESTS_END);
        self.batch.delete_range(&locks::DECISION, &locks::DECISIONS_END);
        self.batch.delete_range(&locks::LOCK, &locks::HELD_END);
        self.pending.clear();
        self.rows.clear();
        self.head.unfinished = UnresolvedCounts::default();
        self.forgets = true;
        self.forget_expiries();
        self.forget_leases();
        self.forget_index_rows();
        self.discard_key_history();
        self.forget_usage();
        if self.is_etcd() {
            self.forget_history();
        } else {
            self.write_resync_marker();
        }
    }

    fn copy_rows(&mut self, rows: &[CopiedRow], mark: SplitState) -> Result<()> {
        assert!(!self.head.is_open(), "copied rows never overwrite the writes of clients");

        let origin = mark.origin.unwrap_or(self.clock);
        rows.iter().try_for_each(|row| self.copy(row, origin, mark.is_merging()))
    }

    /// Stores a copied row. Its TTL is measured from `origin`.
    fn copy(&mut self, row: &CopiedRow, origin: Timestamp, is_merging: bool) -> Result<()> {
        if let Some(id) = leases::rows::id_of(&row.key) {
            return self.copy_lease(id, row, origin);
        }
        if let Some(name) = HistoryRowKey::decode(&row.key) {
            return self.copy_history(name, row, origin);
        }

        let expires_at = row.lives_ms.map(|ms| origin.saturating_add(Duration::from_millis(ms)));
        if let Some((&record::DOCUMENT, key)) = row.key.split_first() {
            let expires_at = expires_at.map(|at| self.held_expiry(at));
            return self.copy_document(key, row.value.as_deref(), expires_at);
        }

        // In a `Split::Rows` step, the rows that release 0.4.0 can read must replace the stored row.
        let key = RowKey::from(row.key.as_ref());
        let request = row.value.as_deref().and_then(RequestRecord::decode);
        if (is_merging || request_rows::is_merged(row))
            && let Some(expires_at) = expires_at
            && let Some(request) = request
        {
            return self.merge_request_row(key, request, expires_at);
        }

        let row = if let Some(value) = &row.value {
            self.batch.put(&[&key], &[value], expires_at);
            Some(PendingRow::request(request, expires_at))
        } else {
            self.batch.delete(&[&key]);
            None
        };
        self.pending.insert(key, RowOverlay { row });
        Ok(())
    }

    /// Stores or removes a copied document, and rebuilds its expiry index and lease rows.
    fn copy_document(
        &mut self,
        key: &[u8],
        row: Option<&[u8]>,
        expires_at: Option<Timestamp>,
    ) -> Result<()> {
        if self.is_etcd() {
            debug_assert!(expires_at.is_none(), "a restore in etcd mode rejects keys with a ttl");
            self.index_copied(key, row)?;
        }

        let Some(row) = row else { return self.write_document(key, DocumentWrite::Delete) };
        self.write_document(key, DocumentWrite::Copy { row, expires_at })?;

        let stored = StoredDocument::decode(row);
        if let Some(at) = expires_at {
            self.note_expiry(key, stored.map_or(Version::ABSENT, |stored| stored.version), at);
        }
        stored.and_then(|stored| stored.lease).map_or(Ok(()), |id| self.attach_copied(key, id))
    }
}
