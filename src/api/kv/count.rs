//! The `Count` operation.
//!
//! The position in a page token is a single key. Nodes stop at different keys, and only the matches up to
//! the earliest stop may be counted. A node therefore returns its matching keys unless a number is likely
//! to suffice (`router/tally.rs`).

use kvstore_core::error::Result;
use kvstore_core::operations::Rpc;
use kvstore_db::router::{PageLimits, ReadPage, Selection};
use kvstore_net::proto::v1::{CountRequest, CountResponse};
use tokio::time::Instant;

use super::range::PagedRead;
use super::selection;
use crate::Api;
use crate::call::Call;
use crate::memory::ELEMENT_BYTES;

/// The keys that each node returns in one step.
const STEP: PageLimits = PageLimits { items: 10_000, bytes: 512 << 10 };

/// Maximum number of steps in one call.
const STEPS_MAX: usize = 10;

impl Api {
    /// Counts the keys in one page of a range.
    pub async fn count(&self, request: CountRequest, call: Call) -> Result<CountResponse> {
        let subject = request.prefix.as_deref().unwrap_or(&request.start_key);
        self.observed(Rpc::Count, call.subject(subject), async {
            let CountRequest { start_key, end_key, prefix, filter, page_token, consistency } =
                request;
            let query = self.key_query(&start_key, &end_key, prefix.as_deref(), false, true)?;
            let selection = Selection { is_count: true, ..selection::parse(filter, &[], true)? };
            let query = self.select(query, selection, &call.caller)?;

            let mut read = self.paged_read(query, &page_token, consistency, &call).await?;
            let count = read.count(&call, |_| {}).await?;
            Ok(call.memory.settle(CountResponse { count, next_page_token: read.finish() }))
        })
        .await
    }
}

impl PagedRead<'_> {
    /// Counts the keys of up to [`STEPS_MAX`] pages, and passes each page to `inspect`.
    pub(super) async fn count(
        &mut self,
        call: &Call,
        mut inspect: impl FnMut(&mut ReadPage) + Send,
    ) -> Result<u64> {
        let mut count = 0;
        let mut add = |page: &mut ReadPage| {
            count += page.counted + page.items.len() as u64;
            inspect(page);
            Ok(())
        };

        let result = self.read_steps(call, &mut add).await;
        result.inspect_err(|_| self.release_new_snapshot())?;
        Ok(count)
    }

    /// Reads up to [`STEPS_MAX`] pages of a count or an aggregation, and passes each to `consume`.
    pub(super) async fn read_steps(
        &mut self,
        call: &Call,
        consume: &mut (dyn FnMut(&mut ReadPage) -> Result<()> + Send),
    ) -> Result<()> {
        // End the call early on a slow disk, so that the client gets a token and not a timeout.
        let now = Instant::now();
        let until = now + call.deadline.saturating_duration_since(now) / 4;

        // A step has fewer keys if each has several sort keys, so that it needs no more memory.
        let step = PageLimits { items: STEP.items / self.sort_fields().max(1), ..STEP };
        let most = step.bytes + step.items * ELEMENT_BYTES + self.sort_key_bytes(step);
        call.memory.reserve_response(most, call.deadline).await?;

        for _ in 0..STEPS_MAX {
            let mut page = self.next_job_page(step, call).await?;
            consume(&mut page)?;
            if !self.has_more() || Instant::now() >= until {
                break;
            }
        }
        Ok(())
    }
}
