//! The `Range` operation, and the pagination that it shares with `Count`, `Query` and `Aggregate`.

use std::time::Duration;

use kvstore_core::access::{Permission, allow};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_core::types::Key;
use kvstore_db::budget::Charge;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::router::{
    Filter, Freshness, PageLimits, Query, ReadPage, Router, Selection, Snapshot,
};
use kvstore_net::proto::v1::{self, RangeRequest, RangeResponse};

use super::range_reply::RangeReply;
use super::{selection, snapshots, validate};
use crate::Api;
use crate::call::Call;

/// How long a snapshot is kept after its last page, so that a client that lost the response can
/// retry.
const LAST_PAGE_KEPT: Duration = Duration::from_secs(10);

/// The form in which a transport prefers the items of a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ItemFormat {
    Typed,
    /// The protobuf wire format, if the router can produce it directly.
    Encoded,
}

/// One authorized call of a paginated read.
pub(super) struct PagedRead<'a> {
    api: &'a Api,
    router: &'a Router,
    query: Query,
    freshness: Freshness,
    /// True until the first page of a linearizable read without a snapshot has been read.
    is_unstarted: bool,
    /// The snapshot, if this call took it.
    new_snapshot: Option<Snapshot>,
    /// The position of the last row that this call examined, unless the range has ended.
    position: Option<Vec<u8>>,
    _selection: Option<Charge>,
}

impl Api {
    /// Reads one page of a range.
    pub async fn range(&self, request: RangeRequest, call: Call) -> Result<RangeResponse> {
        self.range_as(ItemFormat::Typed, request, call).await.map(|reply| reply.response)
    }

    /// As [`Self::range`], with the items in the given format.
    pub(crate) async fn range_as(
        &self,
        format: ItemFormat,
        request: RangeRequest,
        call: Call,
    ) -> Result<RangeReply> {
        let subject = request.prefix.as_deref().unwrap_or(&request.start_key);
        self.observed(Rpc::Range, call.subject(subject), async {
            let RangeRequest {
                start_key,
                end_key,
                prefix,
                limit,
                reverse,
                keys_only,
                page_token,
                consistency,
                filter,
                fields,
                delimiter,
            } = request;
            let prefix = prefix.unwrap_or_default();
            let query = self.key_query(&start_key, &end_key, Some(&prefix), reverse, keys_only)?;
            let limits = validate::page_limits(limit, &self.0.limits)?;
            let mut selection = selection::parse(filter, &fields, keys_only)?;
            if !delimiter.is_empty() {
                validate::bound(&delimiter, "delimiter", &self.0.limits)?;
                (selection.delimiter, selection.delimiter_from) = (delimiter, prefix.len());
            }
            let query = self.select(query, selection, &call.caller)?;
            let mut read = self.paged_read(query, &page_token, consistency, &call).await?;
            if format == ItemFormat::Encoded {
                read.query.allow_encoded_items();
            }

            let watch_token = read.watch_token(&start_key, &end_key, prefix)?;
            let page = read.only_page(limits, &call).await?;
            let response = RangeResponse {
                items: page.items.into_iter().map(v1::Item::from).collect(),
                prefixes: page.prefixes.into_iter().map(Key::into_string).collect(),
                next_page_token: read.finish(),
                watch_token,
            };
            Ok(call.memory.settle(RangeReply { response, encoded_items: page.encoded_items }))
        })
        .await
    }

    /// Resumes `query` at `page_token`, authorizes it, and takes a snapshot if one is needed.
    pub(super) async fn paged_read(
        &self,
        query: Query,
        page_token: &str,
        consistency: i32,
        call: &Call,
    ) -> Result<PagedRead<'_>> {
        let freshness = validate::freshness(consistency, &self.0.limits)?;
        let is_first = page_token.is_empty();
        let query = if is_first { query } else { query.resume(page_token)? };
        let wants_snapshot = validate::is_snapshot(consistency);
        if wants_snapshot && !is_first && query.snapshot().is_none() {
            let message = "page_token is from a range read that did not use consistency SNAPSHOT; restart from the first page";
            return Err(Error::new(Reason::InvalidPageToken, message));
        }

        let router = self.router(allow(&call.caller, Permission::ReadRange(query.range()))?);
        let charge = selection::charge(query.selection(), &call.memory)?;

        let mut read = PagedRead {
            api: self,
            router,
            query,
            freshness,
            is_unstarted: is_first && !wants_snapshot && freshness == Freshness::Linearizable,
            new_snapshot: None,
            position: None,
            _selection: charge,
        };
        if is_first && wants_snapshot {
            Box::pin(read.start_snapshot(call)).await?;
        }
        Ok(read)
    }
}

impl PagedRead<'_> {
    /// Takes a snapshot, and moves to the start of the range in it.
    async fn start_snapshot(&mut self, call: &Call) -> Result<()> {
        let open = &self.api.0.snapshots;
        let snapshot = open.take(self.router, &self.query, &call.memory, call.deadline).await?;

        self.query = self.query.clone().within(snapshot.id);
        self.new_snapshot = Some(snapshot);
        self.position = None;
        Ok(())
    }

    /// As [`Self::next_page`], for a job that adds up its pages, so that they must show one state. If
    /// the first page is not the last, the job starts again in a snapshot. Small jobs therefore take no
    /// snapshot, which would pause the writes of a cluster with several shards.
    pub(super) async fn next_job_page(
        &mut self,
        limits: PageLimits,
        call: &Call,
    ) -> Result<ReadPage> {
        if std::mem::take(&mut self.is_unstarted) {
            let page = self.next_page(limits, call).await?;
            if !self.has_more() || injected_bugs::is(Bug::JobWithoutSnapshot) {
                return Ok(page);
            }

            drop(page);
            Box::pin(self.start_snapshot(call)).await?;
        }
        self.next_page(limits, call).await
    }

    /// Reserves memory for the response, and reads the one page that the call returns.
    pub(super) async fn only_page(&mut self, limits: PageLimits, call: &Call) -> Result<ReadPage> {
        let growth = self.query.selection().map_or(0, Selection::growth_bytes);
        let stored = self.api.read_bytes(limits.items, self.query.keys_only());
        let most = (stored + limits.items.saturating_mul(growth)).min(limits.bytes);
        call.memory.reserve_response(most + self.sort_key_bytes(limits), call.deadline).await?;

        self.next_page(limits, call).await
    }

    /// Returns the most memory that the sort keys of a page can take.
    pub(super) fn sort_key_bytes(&self, limits: PageLimits) -> usize {
        self.query.selection().map_or(0, |selection| selection.sort_key_bytes(limits.items))
    }

    /// Returns the number of fields by which the read is ordered.
    pub(super) fn sort_fields(&self) -> usize {
        self.query.selection().map_or(0, |selection| selection.sort_fields().len())
    }

    /// Reads the call's first page, or the next page if [`Self::has_more`] is true.
    async fn next_page(&mut self, limits: PageLimits, call: &Call) -> Result<ReadPage> {
        let mut rest = self.query.clone();
        if let Some(position) = &self.position {
            rest = rest.after(position);
        }
        let page = self.router.read_page(rest, limits, self.freshness, call.deadline).await;
        let open = &self.api.0.snapshots;
        let mut page = page.map_err(|error| open.explain(self.query.snapshot(), error))?;
        self.position = page.take_position();
        Ok(page)
    }

    pub(super) const fn has_more(&self) -> bool {
        self.position.is_some()
    }

    /// Releases the snapshot if this call took it, because the client of a failed call has no token.
    pub(super) fn release_new_snapshot(&self) {
        if let Some(snapshot) = &self.new_snapshot {
            self.api.0.snapshots.end(self.router, snapshot.id, Duration::ZERO);
        }
    }

    /// Extends or releases the snapshot, and returns the token of the next page.
    pub(super) fn finish(self) -> String {
        let open = &self.api.0.snapshots;
        match self.query.snapshot() {
            Some(id) if self.has_more() => open.expires(id, snapshots::IDLE_MAX),
            Some(id) if self.new_snapshot.is_some() => open.end(self.router, id, Duration::ZERO),
            Some(id) => open.end(self.router, id, LAST_PAGE_KEPT),
            None => {}
        }
        self.position.map_or_default(|position| self.query.token(&position))
    }

    /// Returns the token that starts a watch of the same keys at the new snapshot.
    fn watch_token(&self, start: &str, end: &str, prefix: String) -> Result<Option<String>> {
        let Some(snapshot) = &self.new_snapshot else { return Ok(None) };
        let has_bounds = !start.is_empty() || !end.is_empty();
        if has_bounds && !prefix.is_empty() {
            return Ok(None);
        }
        let prefixes = if prefix.is_empty() { Vec::new() } else { vec![prefix] };
        // An empty range cannot be watched.
        let Ok(filter) = Filter::new(Vec::new(), &prefixes, start, end) else { return Ok(None) };
        snapshot.watch_token(self.router, &filter)
    }
}
