//! The fast path of range reads: a plain page of one local shard without transaction locks.
//!
//! Such a page needs neither scatter-gather nor a merge, so its rows go straight from the scan into
//! the result. In all other cases the read takes the general path, as a Get does (`get.rs`).

use kvstore_core::error::Result;
use kvstore_storage::util::blocking::without_disk;
use tokio::time::Instant;

use super::Router;
use super::encoded_items::EncodedItems;
use super::merge::{self, RESERVED_ITEMS_MAX, ReadItem, ReadPage, SHORT_SKIPS_MAX};
use super::offload::{blocking, from_disk};
use super::query::{PageLimits, Query};
use super::reads::{SHORT_MAX, prepared, should_try_elsewhere};
use super::shard_map::ShardMap;
use crate::shard::{Freshness, ReadHandle, ScannedDocument, ScannedRow};

/// Collects the rows of a page.
pub(super) trait PageBuilder: Default {
    /// Allocates space for `rows` more rows, whose key and value take about `row_bytes` each.
    fn reserve_rows(&mut self, rows: usize, row_bytes: usize);

    fn push_row(&mut self, row: &ScannedDocument<'_>, with_value: bool) -> Result<()>;

    /// Returns the page. `more` is true if more rows follow.
    fn finish(self, more: bool) -> Result<ReadPage>;
}

impl PageBuilder for Vec<ReadItem> {
    fn reserve_rows(&mut self, rows: usize, _: usize) {
        self.reserve_exact(rows);
    }

    #[inline]
    fn push_row(&mut self, row: &ScannedDocument<'_>, with_value: bool) -> Result<()> {
        ReadItem::scanned(row, with_value).map(|item| self.push(item))
    }

    fn finish(self, more: bool) -> Result<ReadPage> {
        Ok(ReadPage::plain(self, more))
    }
}

impl Router {
    /// Returns the first page of `query`, or `None` if the read must take the general path.
    pub async fn direct_page(
        &self,
        slices: ShardMap,
        query: &Query,
        limits: PageLimits,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Option<ReadPage>> {
        if query.selection().is_some() || query.range().is_empty() {
            return Ok(None);
        }
        let Some(id) = slices.only_shard_in(query.range()) else { return Ok(None) };
        let shard = self.shard_of_id(id)?;

        // Also check for locks before the read barrier, which the general path would repeat.
        let handle = shard.read_handle(freshness).filter(|handle| !handle.has_locks());
        let Some(handle) = handle else { return Ok(None) };

        let page = async {
            prepared(shard, &handle, freshness, deadline).await?;
            let page = read(&handle, query, limits).await;
            handle.check_open(freshness).and(page)
        };
        match page.await {
            Err(error) if should_try_elsewhere(shard, &handle, &error) => Ok(None),
            page => Ok(page?.inspect(|_| shard.count_read())),
        }
    }
}

/// Reads a page on this thread if it is short and cached, and otherwise on another thread. Returns
/// `None` if a key in the range is locked.
async fn read(handle: &ReadHandle, query: &Query, limits: PageLimits) -> Result<Option<ReadPage>> {
    let scan =
        if query.allows_encoded_items() { scan::<EncodedItems> } else { scan::<Vec<ReadItem>> };

    let mut only_needs_disk = false;
    if merge::is_short(query, limits) {
        match without_disk(|| scan(handle, query, limits, SHORT_SKIPS_MAX)).transpose()? {
            Some(Some(page)) => return Ok(Some(page)),
            Some(None) => {}
            None => only_needs_disk = true,
        }
    }

    let handle = handle.clone();
    let query = query.clone();
    let read = move || scan(&handle, &query, limits, u64::MAX);
    if only_needs_disk { from_disk(read).await } else { blocking(false, read).await }
}

/// Returns `None` if a key in the range is locked, or after stepping over `skips_max` dead rows.
fn scan<B: PageBuilder>(
    handle: &ReadHandle,
    query: &Query,
    limits: PageLimits,
    skips_max: u64,
) -> Result<Option<ReadPage>> {
    let (reader, is_locked) = handle.range_reader(query.range())?;
    if is_locked {
        return Ok(None);
    }

    let with_value = !query.keys_only();
    let mut scan = reader.scan(query.range(), query.direction())?;
    let mut page = B::default();
    let mut rows = 0;
    let mut bytes = 0;
    loop {
        let row = match scan.step(skips_max)? {
            Some(ScannedRow::Live(row)) if row.is_gone => continue,
            Some(ScannedRow::Live(row)) => row,
            Some(ScannedRow::Dead(_)) => return Ok(None),
            None => return page.finish(false).map(Some),
        };

        bytes += row.key.len() + if with_value { row.value_bytes() } else { 0 };
        if rows > 0 && (rows >= limits.items || bytes > limits.bytes) {
            return page.finish(true).map(Some);
        }

        // Allocate in two steps, because many ranges have far fewer rows than their limit.
        if rows == 0 || rows == SHORT_MAX {
            let row_bytes = bytes.div_ceil(rows + 1).max(1);
            let rows_max = if rows == 0 { SHORT_MAX } else { RESERVED_ITEMS_MAX };
            let expected = rows_max.min(limits.items).min(limits.bytes / row_bytes);
            page.reserve_rows(expected.saturating_sub(rows), row_bytes);
        }
        page.push_row(&row, with_value)?;
        rows += 1;
    }
}
