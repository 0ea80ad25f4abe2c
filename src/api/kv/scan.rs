//! The streaming `Scan` operation. The next page is read only after the client has consumed the
//! previous one, so memory use does not grow with the range and a client that stops reading pauses
//! the scan.
//!
//! A linearizable scan returns one state. If its first page is not the last, it starts again in a snapshot,
//! so small scans pause no writes.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::{Stream, stream};
use kvstore_core::access::{Caller, Permission, allow};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_db::budget::Charge;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::router::{
    Freshness, HeldSnapshot, PageLimits, Query, ReadItem, ReadPage, Router, Selection,
};
use kvstore_db::test_mode::is_unit_test;
use kvstore_net::proto::v1::{ScanRequest, ScanResponse};
use tokio::time::{Duration, Instant};

use crate::call::Call;
use crate::kv::{RunningCall, selection, validate};
use crate::memory::{CallMemory, ELEMENT_BYTES};
use crate::{Api, CertificateExpiry};

/// Page limits: large enough to amortize the cost of a page, and small enough to buffer a page for
/// each of thousands of slow readers.
const STEP: PageLimits = PageLimits { items: 1_000, bytes: 256 << 10 };

/// The items of a page in simulations, whose ranges are small.
const SIMULATED_STEP_ITEMS: usize = 3;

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
    /// True if the request has the consistency `SNAPSHOT`.
    wants_snapshot: bool,
    /// The snapshot, and the guard that counts it against the limit.
    snapshot: Option<(HeldSnapshot, Option<Charge>)>,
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
        let query = self.select(query, selection, &call.caller)?;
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
            snapshot: None,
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
        let Some(query) = self.query.take().filter(|_| self.left > 0) else { return Ok(()) };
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

        // Permissions may have changed since the last page.
        self.api.renew(&mut self.caller)?;
        let api = self.api.clone();
        let router = api.router(allow(&self.caller, Permission::ReadRange(query.range()))?);

        if self.wants_snapshot && self.snapshot.is_none() {
            self.start_snapshot(router, &query, deadline).await?;
        }
        let mut page = self.read_page(router, &query, deadline).await?;
        let mut position = self.position_after(&mut page);

        let is_one_state = self.freshness == Freshness::Linearizable
            && !injected_bugs::is(Bug::JobWithoutSnapshot);
        if is_one_state && position.is_some() && self.snapshot.is_none() {
            drop(page);
            self.page = None;
            self.start_snapshot(router, &query, deadline).await?;
            page = self.read_page(router, &query, deadline).await?;
            position = self.position_after(&mut page);
        }

        match (&position, &mut self.snapshot) {
            (Some(_), Some((snapshot, _))) => snapshot.extend(),
            _ => self.snapshot = None,
        }
        self.left -= page.items.len() as u64;
        self.query = position.map(|last| query.after(&last));
        self.ready = page.items.into();
        Ok(())
    }

    async fn start_snapshot(
        &mut self,
        router: &Router,
        query: &Query,
        deadline: Instant,
    ) -> Result<()> {
        let held = self.api.0.snapshots.hold(router, query, &self.memory, deadline);
        self.snapshot = Some(Box::pin(held).await?);
        Ok(())
    }

    /// Reads the first page of `query`, and counts it against the memory budget.
    async fn read_page(
        &mut self,
        router: &Router,
        query: &Query,
        deadline: Instant,
    ) -> Result<ReadPage> {
        let step = if is_unit_test() { SIMULATED_STEP_ITEMS } else { STEP.items };
        let limits = PageLimits {
            items: usize::try_from(self.left).unwrap_or(usize::MAX).min(step),
            ..STEP
        };
        let query = match &self.snapshot {
            Some((snapshot, _)) => query.clone().within(snapshot.id()),
            None => query.clone(),
        };

        // Reserve enough memory for the largest allowed value, because a page holds at least one
        // item even if that item exceeds the page size.
        let growth = query.selection().map_or(0, Selection::growth_bytes);
        let most = STEP.bytes.max(self.api.limits().value_bytes + growth);
        self.memory.reserve_response(most, deadline).await?;
        self.page = self.memory.take_response();

        let page = router.read_page(query, limits, self.freshness, deadline).await;
        let page = page.map_err(|error| self.explain(error))?;
        if let Some(charge) = &mut self.page {
            charge.set(page.items.iter().map(|item| item.bytes() + ELEMENT_BYTES).sum());
        }
        Ok(page)
    }

    /// Returns the position at which the scan continues, unless `page` is its last page.
    fn position_after(&self, page: &mut ReadPage) -> Option<Vec<u8>> {
        page.take_position().filter(|_| self.left > page.items.len() as u64)
    }

    /// Makes the loss of a snapshot that the client has not requested a transient error, like the loss of
    /// this node.
    fn explain(&self, error: Error) -> Error {
        if error.reason() != Reason::SnapshotGone || self.wants_snapshot {
            return error;
        }
        let message = "the scan lost its snapshot, for example in a restart or a resharding; start it again, or continue after the last key, which reads a later state";
        Error::new(Reason::NotServing, message)
    }
}
