//! The `Count` operation.
//!
//! Replicas return the matching keys instead of a number, because each node stops at a different
//! key, and only the keys up to the earliest stop may be counted. A page token is therefore a single
//! key, which stays valid when shards move or split.

use kvstore_internal_core::operations::Rpc;
use tokio::time::Instant;

use super::range::PagedRead;
use super::selection;
use crate::api::Api;
use crate::api::call::Call;
use crate::api::memory::ELEMENT_BYTES;
use crate::error::Result;
use crate::prelude::*;
use crate::proto::v1::{CountRequest, CountResponse};
use crate::router::{PageLimits, ReadPage, Selection};
use crate::telemetry::Subject;

/// The keys that each node returns in one step.
const STEP: PageLimits = PageLimits { items: 10_000, bytes: 512 << 10 };

/// Maximum number of steps in one call.
const STEPS_MAX: usize = 10;

impl Api {
    /// Counts the keys in one page of a range.
    pub(in crate::api) async fn count(
        &self,
        request: CountRequest,
        call: Call,
    ) -> Result<CountResponse> {
        let subject = request.prefix.as_deref().unwrap_or(&request.start_key);
        self.observed(Rpc::Count, Subject::of(subject), async {
            let CountRequest { start_key, end_key, prefix, filter, page_token, consistency } =
                request;
            let query = self.key_query(&start_key, &end_key, prefix.as_deref(), false, true)?;
            let selection = Selection { is_count: true, ..selection::parse(filter, &[], true)? };
            let query = query.selecting(self.supported(selection)?);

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
        mut inspect: impl FnMut(&mut ReadPage),
    ) -> Result<u64> {
        // End the call early on a slow disk, so that the client gets a token and not a timeout.
        let now = Instant::now();
        let until = now + call.deadline.saturating_duration_since(now) / 4;

        let most = STEP.bytes + STEP.items * ELEMENT_BYTES + self.sort_key_bytes(STEP);
        call.memory.reserve_response(most, call.deadline).await?;

        let mut count = 0;
        for _ in 0..STEPS_MAX {
            let mut page = self.next_page(STEP, call).await?;
            count += page.items.len() as u64;
            inspect(&mut page);
            if !self.has_more() || Instant::now() >= until {
                break;
            }
        }
        Ok(count)
    }
}
