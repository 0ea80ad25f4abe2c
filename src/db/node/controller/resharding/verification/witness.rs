//! A witness's side of a comparison: hashes the selected rows of its replica. It keeps no state between
//! requests, so it may restart or install a snapshot during a copy.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_core::error::Result;
use kvstore_storage::engine::{Direction, EntryRef, KeyRange, Reader};
use kvstore_storage::util::caching::without_caching;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::super::copier::read;
use super::messages::{CompareRequest, CompareResponse, RPC, RowDigest, Selection};
use super::wait_for_index;
use crate::node::Node;
use crate::raft::state::changes::written_index;
use crate::raft::types::GroupId;
use crate::state_machine::last_version;
use crate::state_machine::row_kinds::copied_prefixes;

/// Maximum number of selections that a node reads at a time.
const READS_MAX: usize = 16;

/// The limits of a page. They exceed those of a chunk, so a second page is needed only if clients
/// have added many rows to the selection since the copier read it.
pub(super) const PAGE_ROWS_MAX: usize = 20_000;
const PAGE_BYTES_MAX: usize = 8 << 20;

/// Limits a node's reads for the copiers of other nodes.
pub(in super::super) struct WitnessPermits(Semaphore);

impl Default for WitnessPermits {
    fn default() -> Self {
        Self(Semaphore::new(READS_MAX))
    }
}

/// Responds to an encoded [`CompareRequest`].
pub(in crate::node) async fn respond(node: Arc<Node>, payload: Bytes) -> Option<Bytes> {
    let request = RPC.decode_request(&payload)?;
    let failed = |error| CompareResponse { error: Some(error), ..CompareResponse::default() };
    Some(RPC.encode_response(&handle(&node, request).await.unwrap_or_else(failed)))
}

async fn handle(node: &Node, request: CompareRequest) -> Result<CompareResponse, String> {
    let replica = node.replica_with_id(GroupId(request.group), request.replica)?;
    wait_for_index(node, &replica, request.index).await?;

    let permit = node.resharder.witness_permits.0.acquire();
    let _permit = timeout(node.settings.election_timeout, permit)
        .await
        .map_err(|_| format!("the node already runs {READS_MAX} comparisons"))?;

    let engine = replica.state().engine();
    let response = read(move || without_caching(|| compare(&*engine, &request))).await;
    response.map_err(|error| error.message().to_owned())
}

/// Hashes one page of the selection. Blocks on disk reads.
pub(super) fn compare(engine: &dyn Reader, request: &CompareRequest) -> Result<CompareResponse> {
    let selection = &request.selection;
    let mut page = Page::default();
    let next = if selection.keys.is_empty() {
        page.scan(engine, selection)?
    } else {
        page.look_up(engine, selection)?
    };

    let is_equal = next.is_none() && RowDigest::sum(&page.rows) == request.sum;
    let rows = if is_equal { Vec::new() } else { page.rows };

    // The index is read last, so that it covers every write that the response reflects.
    let clock_ms = engine.clock().as_millis();
    let last_version = last_version(engine)?.0;
    let index = written_index(engine)?;
    Ok(CompareResponse { error: None, index, clock_ms, last_version, is_equal, rows, next })
}

/// The rows of one response. Both ways to fill it return the start of the next page.
#[derive(Default)]
struct Page {
    rows: Vec<RowDigest>,
    bytes: usize,
}

impl Page {
    fn scan(&mut self, engine: &dyn Reader, selection: &Selection) -> Result<Option<Bytes>> {
        for prefix in copied_prefixes() {
            let start = prefix.max(&selection.start[..]);
            let end = selection.end.as_deref();
            if !start.starts_with(prefix) || end.is_some_and(|end| end <= start) {
                continue;
            }

            let mut scan = engine.scan(KeyRange::new(start, end), Direction::Forward)?;
            while let Some(row) = scan.next()?.filter(|row| row.key.starts_with(prefix)) {
                if self.is_full() {
                    return Ok(Some(Bytes::copy_from_slice(row.key)));
                }
                self.add(row);
            }
        }
        Ok(None)
    }

    fn look_up(&mut self, engine: &dyn Reader, selection: &Selection) -> Result<Option<Bytes>> {
        for key in selection.keys.iter().filter(|key| **key >= selection.start) {
            if self.is_full() {
                return Ok(Some(key.clone()));
            }
            engine.get_with(key, &mut |row| self.add(row))?;
        }
        Ok(None)
    }

    const fn is_full(&self) -> bool {
        self.rows.len() >= PAGE_ROWS_MAX || self.bytes >= PAGE_BYTES_MAX
    }

    fn add(&mut self, row: EntryRef<'_>) {
        self.bytes += row.key.len() + row.value.len();
        self.rows.push(RowDigest::new(row.key, row.value, row.expires_at));
    }
}
