//! Compares a prefix of a backup with the live cluster, for a dry run or an exact restore.
//!
//! The plan is kept in a temporary engine. Applying it makes exactly the writes that it lists, each
//! conditional on the version that the comparison saw, so a concurrent write is never overwritten.
//!
//! | Row | Key | Value |
//! |---|---|---|
//! | saved key | `01`, key | remaining TTL in milliseconds (8, 0 for none), the document's row; empty if the restore skips the key |
//! | saved key that exists | `02`, key | the version to overwrite (8); empty to leave the key alone |
//! | key to delete | `03`, key | its version (8) |

use futures::future::LocalBoxFuture;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Value, Version};
use kvstore_db::raft::blocking::blocking;
use kvstore_db::state_machine::record::{StoredDocument, document_row};
use kvstore_db::tasks::spawn_blocking;
use kvstore_net::Client;
use kvstore_net::proto::v1::{DeleteRequest, Item, RangeRequest, item};
use kvstore_storage::engine::KeyRange;
use kvstore_storage::util::coding::Cursor;

use super::{ConflictPolicy, LiveRestore, Write};
use crate::BackupError;
use crate::restore::{RestoreReport, joined};
use crate::scratch_engine::ScratchEngine;

const SAVED: u8 = 1;
const EXISTING: u8 = 2;
const EXTRA: u8 = 3;

/// The number of keys that a plan lists for each kind of change.
const EXAMPLES_MAX: usize = 10;

/// The error in a comparison of TTLs, which reads round to seconds.
const TTL_TOLERANCE_MS: u64 = 2_000;

/// The writes that make a prefix match a backup.
pub struct RestorePlan {
    restore: LiveRestore,
    rows: ScratchEngine,
    /// True if the plan deletes extra keys, and leaves equal and leased keys alone.
    is_exact: bool,
    /// The expected result.
    pub report: RestoreReport,
    pub created: PlannedKeys,
    pub overwritten: PlannedKeys,
    pub deleted: PlannedKeys,
}

/// The keys with one kind of change.
#[derive(Default)]
pub struct PlannedKeys {
    pub count: u64,
    /// The first few keys.
    pub examples: Vec<String>,
}

impl LiveRestore {
    /// Scans the destination prefix, and plans the restore. Writes nothing to the cluster.
    pub fn plan<'a>(
        &'a self,
        client: &'a Client,
        is_exact: bool,
    ) -> LocalBoxFuture<'a, Result<RestorePlan, BackupError>> {
        Box::pin(async move {
            self.check_conflicts(client).await?;
            self.check_mode(client).await?;

            let restore = self.clone();
            let mut plan =
                joined(spawn_blocking(move || RestorePlan::new(restore, is_exact))).await?;

            let mut request = RangeRequest { keys_only: !is_exact, ..self.part.destination() };
            loop {
                let page = client.range(request.clone()).await?;
                self.progress.advance(page.items.len() as u64);
                blocking(|| page.items.iter().try_for_each(|item| plan.compare(item)))?;

                if page.next_page_token.is_empty() {
                    break;
                }
                request.page_token = page.next_page_token;
            }

            blocking(|| plan.summarize())?;
            Ok(plan)
        })
    }
}

impl RestorePlan {
    /// Stores the backup's keys. Performs blocking I/O.
    fn new(restore: LiveRestore, is_exact: bool) -> Result<Self> {
        let mut rows = ScratchEngine::open()?;
        let report = restore.read(|key, row| {
            let key = [&[SAVED], key.as_bytes()];
            let Some(row) = row else { return rows.put(&key, &[]) };

            let document = document_row(&row.value, Version(row.meta.mod_revision), None);
            rows.put(&key, &[&row.lives_ms.unwrap_or(0).to_le_bytes(), &document])
        })?;
        rows.commit()?;

        let [created, overwritten, deleted] = Default::default();
        Ok(Self { restore, rows, is_exact, report, created, overwritten, deleted })
    }

    /// Decides what happens to a key of the cluster.
    fn compare(&mut self, item: &Item) -> Result<()> {
        let key = item.key.as_bytes();
        let version = item.version.to_le_bytes();
        let is_leased = item.lease.is_some();

        let Some(saved) = self.rows.reader().get(&[&[SAVED], key].concat())? else {
            let is_extra = self.is_exact && !is_leased;
            return if is_extra { self.rows.put(&[&[EXTRA], key], &[&version]) } else { Ok(()) };
        };
        if saved.value.is_empty() {
            return Ok(());
        }

        let (value, lives_ms) = decode_saved(&saved.value)?;
        if self.restore.part.existing != ConflictPolicy::Replace || self.is_exact && is_leased {
            self.report.kept += 1;
        } else if self.is_exact && self.is_equal(item, &value, lives_ms) {
            self.report.unchanged += 1;
        } else {
            return self.rows.put(&[&[EXISTING], key], &[&version]);
        }

        // The key is not written, so it is not revived either.
        let is_revived = !self.restore.aging.is_counted && self.restore.aging.has_elapsed(lives_ms);
        self.report.elapsed = self.report.elapsed.saturating_sub(is_revived.into());
        self.rows.put(&[&[EXISTING], key], &[])
    }

    /// True if `item` has the saved value, and a TTL that could have counted down from the saved one.
    fn is_equal(&self, item: &Item, value: &Value, lives_ms: Option<u64>) -> bool {
        let has_value = match (&item.content, value) {
            (Some(item::Content::Value(text)), Value::Json(saved)) => text.as_bytes() == saved,
            (Some(item::Content::Raw(bytes)), Value::Raw(saved)) => bytes == saved,
            _ => false,
        };
        let has_ttl = match (item.ttl, lives_ms) {
            (Some(ttl), Some(lives_ms)) => {
                let shortest_ms =
                    lives_ms.saturating_sub(self.restore.aging.age_ms() + TTL_TOLERANCE_MS);
                (shortest_ms..=lives_ms + TTL_TOLERANCE_MS).contains(&(u64::from(ttl) * 1_000))
            }
            (ttl, lives_ms) => ttl.is_none() && lives_ms.is_none(),
        };
        has_value && has_ttl
    }

    fn summarize(&mut self) -> Result<()> {
        self.rows.commit()?;

        let [mut created, mut overwritten, mut deleted]: [PlannedKeys; 3] = Default::default();
        self.writes(&mut |write| {
            let keys = match &write {
                Write::Put(put) if put.if_version == Some(0) => &mut created,
                Write::Put(_) => &mut overwritten,
                Write::Delete(_) => &mut deleted,
            };
            keys.count += 1;
            if keys.examples.len() < EXAMPLES_MAX {
                keys.examples.push(write.key().to_owned());
            }
            Ok(())
        })?;

        self.report.keys = created.count + overwritten.count;
        self.report.deleted = deleted.count;
        self.created = created;
        self.overwritten = overwritten;
        self.deleted = deleted;
        Ok(())
    }

    /// Generates the planned writes. Puts come first, so that an interrupted restore loses nothing.
    fn writes(&self, send: &mut dyn FnMut(Write) -> Result<()>) -> Result<()> {
        let text = |key: &[u8]| String::from_utf8(key[1..].to_vec()).map_err(|_| malformed());
        let version = |row: &[u8]| Cursor::new(row).u64().ok_or_else(malformed);

        self.rows.scan(KeyRange::new(&[SAVED], Some(&[EXISTING])), |key, saved| {
            let existing = self.rows.reader().get(&[&[EXISTING], &key[1..]].concat())?;
            if saved.is_empty() || existing.as_ref().is_some_and(|it| it.value.is_empty()) {
                return Ok(());
            }

            let if_version = existing.map_or(Ok(0), |existing| version(&existing.value))?;
            let (value, lives_ms) = decode_saved(saved)?;
            send(Write::Put(self.restore.put(text(key)?, value, lives_ms, Some(if_version))?))
        })?;

        self.rows.scan(KeyRange::new(&[EXTRA], None), |key, row| {
            let if_version = Some(version(row)?);
            send(Write::Delete(DeleteRequest {
                key: text(key)?,
                if_version,
                ..DeleteRequest::default()
            }))
        })
    }

    /// Makes the planned writes. Keys that have changed since the comparison count as kept.
    pub fn apply(self, client: &Client) -> LocalBoxFuture<'_, Result<RestoreReport, BackupError>> {
        Box::pin(async move {
            let restore = self.restore.clone();
            let planned = self.report;
            let produce = move |send: &mut dyn FnMut(Write) -> Result<()>| {
                self.writes(send).map(|()| planned)
            };

            let report = restore.write(client, planned.keys + planned.deleted, produce).await?;
            if report.kept > 0 {
                restore.progress.warn(&format!(
                    "other clients changed {} of the keys during the restore, and their values were kept; stop the prefix's writers and run the command again",
                    report.kept
                ));
            }
            Ok(RestoreReport { kept: planned.kept + report.kept, ..report })
        })
    }
}

fn decode_saved(row: &[u8]) -> Result<(Value, Option<u64>)> {
    let mut cursor = Cursor::new(row);
    let lives_ms = cursor.u64().ok_or_else(malformed)?;
    let document = StoredDocument::decode(cursor.rest()).ok_or_else(malformed)?;
    Ok((document.value(), (lives_ms > 0).then_some(lives_ms)))
}

fn malformed() -> Error {
    Error::new(Reason::Corruption, "a temporary file of the restore has a malformed row")
}
