//! The streaming `Scan` operation. The next page is read only after the client has consumed the
//! previous one, so memory use does not grow with the range and a client that stops reading pauses
//! the scan.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::{Stream, stream};
use kvstore_core::access::{Caller, Permission, allow};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_db::budget::Charge;
use kvstore_db::router::{Freshness, PageLimits, Query, ReadItem, Selection};
use kvstore_net::proto::v1::{ScanRequest, ScanResponse};
use tokio::time::{Duration, Instant};

use crate::call::Call;
use crate::kv::{RunningCall, selection, snapshots, validate};
use crate::memory::{CallMemory, ELEMENT_BYTES};
use crate::{Api, CertificateExpiry};

/// Page limits: large enough to amortize the cost of a page, and small enough to buffer a page for
/// each of thousands of slow readers.
const STEP: PageLimits = PageLimits { items: 1_000, bytes: 256 << 10 };

/// How long one page may wait for durability if the call has no deadline.
const STEP_DEADLINE: Duration = Duration::from_secs(30);

struct State {
    api: Api,
    caller: Caller,
    expiry: Option<Arc<CertificateExpiry>>,
    memory: CallMemory,
    /// `None` after the last page was read.
    query: Option<Query>,
    freshness: Freshness,
    /// True if the scan must take a snapshot before it reads the first page.
    wants_snapshot: bool,
    deadline: Option<Instant>,
    /// Number of items left until the client's limit.
    left: u64,
    ready: VecDeque<ReadItem>,
    /// Counts the items in `ready` against the client's memory budget.
    page: Option<Charge>,
    _selection: Option<Charge>,
}

impl Api {
    /// Starts a scan. An invalid request fails before the first item.
    ///
    /// The stream ends with an error if a page cannot be read, the deadline expires or the node
    /// stops.
    pub fn scan(
        &self,
        request: ScanRequest,
        call: Call,
    ) -> Result<impl Stream<Item = Result<ScanResponse>> + Send + use<>> {
        let subject = request.prefix.as_deref().unwrap_or(&request.start_key);
        let started = RunningCall::now(Rpc::Scan, call.subject(subject));
        let state = self.begin_scan(request, call);
        self.record(&started, None, state.as_ref().err());
        Ok(stream::unfold(Some(state?), |state| async {
            let mut state = state?;
            match state.next().await {
                Ok(Some(item)) => Some((Ok(item), Some(state))),
                Ok(None) => None,
                Err(error) => Some((Err(error), None)),
            }
        }))
    }

    fn begin_scan(&self, request: ScanRequest, call: Call) -> Result<State> {
        self.check_serving()?;
        let ScanRequest {
            start_key,
            end_key,
            prefix,
            limit,
            reverse,
            keys_only,
            consistency,
            filter,
            fields,
        } = request;

        let query = self.key_query(&start_key, &end_key, prefix.as_deref(), reverse, keys_only)?;
        let selection = selection::parse(filter, &fields, keys_only)?;
        let query = selection::apply(query, selection, &call.caller);
        if limit == Some(0) {
            let message = "limit is 0; it must be at least 1, or omitted for no limit";
            return Err(Error::new(Reason::InvalidLimit, message));
        }

        allow(&call.caller, Permission::ReadRange(query.range())).map(drop)?;
        let wants_snapshot = validate::is_snapshot(consistency);

        Ok(State {
            _selection: selection::charge(query.selection(), &call.memory)?,
            api: self.clone(),
            caller: call.caller,
            expiry: call.expiry,
            memory: call.memory,
            page: None,
            query: Some(query),
            freshness: validate::freshness(consistency, &self.0.limits)?,
            wants_snapshot,
            deadline: call.has_client_deadline.then_some(call.deadline),
            left: limit.unwrap_or(u64::MAX),
            ready: VecDeque::new(),
        })
    }
}

impl State {
    async fn next(&mut self) -> Result<Option<ScanResponse>> {
        if self.ready.is_empty() {
            self.read().await?;
        }
        // A filter may leave many pages empty. Yield between them, so that the transport can drop
        // the stream if the client has cancelled it.
        while self.ready.is_empty() && self.query.is_some() {
            tokio::task::yield_now().await;
            self.read().await?;
        }
        Ok(self.ready.pop_front().map(ScanResponse::from))
    }

    async fn read(&mut self) -> Result<()> {
        (self.ready, self.page) = (VecDeque::new(), None);
        let Some(mut query) = self.query.take().filter(|_| self.left > 0) else { return Ok(()) };
        if self.api.0.stopping.is_cancelled() || self.api.0.traffic.is_closed() {
            return Err(self.api.0.traffic.rejection("continue the scan at another node"));
        }
        if let Some(error) = self.expiry.as_ref().and_then(|expiry| expiry.interruption()) {
            return Err(error);
        }
        let deadline = self.deadline.unwrap_or_else(|| Instant::now() + STEP_DEADLINE);
        if Instant::now() >= deadline {
            return Err(Error::new(
                Reason::DeadlineExceeded,
                "the deadline passed before the scan ended",
            ));
        }

        let items = usize::try_from(self.left).unwrap_or(usize::MAX).min(STEP.items);
        let limits = PageLimits { items, ..STEP };
        // Permissions may have changed since the last page.
        self.api.renew(&mut self.caller)?;
        let granted = allow(&self.caller, Permission::ReadRange(query.range()))?;
        let router = self.api.router(granted);

        let open = &self.api.0.snapshots;
        if std::mem::take(&mut self.wants_snapshot) {
            let snapshot = open.take(router, &query, &self.memory, deadline).await?;
            query = query.within(snapshot.id);
        }

        // Reserve enough memory for the largest allowed value, because a page holds at least one
        // item even if that item exceeds the page size.
        let growth = query.selection().map_or(0, Selection::growth_bytes);
        let most = STEP.bytes.max(self.api.limits().value_bytes + growth);
        self.memory.reserve_response(most, deadline).await?;
        self.page = self.memory.take_response();

        let page = router.read_page(query.clone(), limits, self.freshness, deadline).await;
        let mut page = page.map_err(|error| open.explain(query.snapshot(), error))?;
        if let Some(charge) = &mut self.page {
            charge.set(page.items.iter().map(|item| item.bytes() + ELEMENT_BYTES).sum());
        }
        if let Some(id) = query.snapshot() {
            open.expires(id, snapshots::IDLE_MAX);
        }

        self.left -= page.items.len() as u64;
        if let Some(last) = page.take_position().filter(|_| self.left > 0) {
            self.query = Some(query.after(&last));
        } else if let Some(id) = query.snapshot() {
            open.end(router, id, Duration::ZERO);
        }
        self.ready = page.items.into();
        Ok(())
    }
}
