//! The `Query` operation: a range read or count that may also be ordered by fields, test
//! membership, ignore case, compare times, name its index and report its plan.

use kvstore_core::access::{Caller, Permission, Rights, allow};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_core::types::beyond_prefix;
use kvstore_db::router::{Query, ReadPage, Selection};
use kvstore_net::proto::v1::{self, QueryPlan, QueryRequest, QueryResponse};
use kvstore_storage::engine::KeyRange;

use super::{query_options, selection, validate};
use crate::Api;
use crate::call::Call;

/// The `query_version` of responses, from which clients learn that no request field was ignored.
const QUERY_VERSION: u32 = 3;

/// Maximum number of items in a page that is ordered by several fields, so that their sort keys fit
/// into a message between nodes whatever the configured page limit.
const SORTED_ITEMS_MAX: usize = 10_000;

impl Api {
    /// Reads or counts one page of a query.
    pub async fn query(&self, request: QueryRequest, call: Call) -> Result<QueryResponse> {
        let subject = if request.prefix.is_empty() { &request.start_key } else { &request.prefix };
        self.observed(Rpc::Query, call.subject(subject), self.query_page(request, call)).await
    }

    async fn query_page(&self, mut request: QueryRequest, call: Call) -> Result<QueryResponse> {
        check_count_options(&request)?;
        let mut limits = validate::page_limits(request.limit, &self.0.limits)?;
        if request.sort.len() > 1 {
            limits.items = limits.items.min(SORTED_ITEMS_MAX);
        }

        let query = self.authorized_query(&mut request, &call.caller)?;
        let is_empty = query.range().is_empty();
        let mut read =
            self.paged_read(query, &request.page_token, request.consistency, &call).await?;

        let mut response = QueryResponse::default();
        let mut plan = QueryPlan::default();
        if is_empty {
            // Every reader is allowed an empty range at any position, so its plan and its errors
            // could reveal the indexes of other users' keys.
        } else if request.count_only {
            response.count = read.count(&call, |page| add_to_plan(&mut plan, page)).await?;
        } else {
            let mut page = read.only_page(limits, &call).await?;
            add_to_plan(&mut plan, &mut page);
            response.count = page.items.len() as u64;
            response.items = page.items.into_iter().map(v1::Item::from).collect();
        }

        response.query_version = QUERY_VERSION;
        response.plan = request.explain.then_some(plan);
        response.next_page_token = read.finish();
        Ok(call.memory.settle(response))
    }

    /// Validates and authorizes the query of `request`, and takes the tests out of the request.
    fn authorized_query(&self, request: &mut QueryRequest, caller: &Caller) -> Result<Query> {
        let keys_only = request.keys_only || request.count_only;
        let (order, reverse) = query_options::order(request)?;
        let QueryRequest { start_key, end_key, prefix, .. } = &*request;
        let query = self.key_query(start_key, end_key, Some(prefix), reverse, keys_only)?;

        let filter = std::mem::take(&mut request.filter);
        let membership = std::mem::take(&mut request.membership);
        let basic = Selection {
            order,
            explain: request.explain,
            is_count: request.count_only,
            ..selection::parse(filter, &request.fields, keys_only)?
        };

        let selection = selection::parse_extended(basic, &membership, &request.index)?;
        let selection =
            query_options::collate(selection, &request.ignore_case, &request.as_time, &[])?;

        // Authorize the range before a page token narrows it, because the plan depends on its bounds.
        allow(caller, Permission::ReadRange(query.range())).map(drop)?;
        self.select(query, selection, caller)
    }
}

/// Rejects the options that would have no effect on a count.
fn check_count_options(request: &QueryRequest) -> Result<()> {
    let options = [
        ("limit", request.limit.is_some()),
        ("keys_only", request.keys_only),
        ("fields", !request.fields.is_empty()),
    ];
    let conflict = options.into_iter().find(|(_, is_set)| request.count_only && *is_set);
    let Some((name, _)) = conflict else { return Ok(()) };

    let message =
        format!("count_only and {name} are mutually exclusive, because a count returns no items");
    Err(Error::new(Reason::InvalidRequest, message).with("field", name))
}

/// Returns the length of the shortest prefix of the range's start under which `caller` may read all
/// keys. Returns `usize::MAX` if there is no such prefix, or if a page token could move the start
/// past keys that `caller` may not read.
pub(super) fn readable_from(caller: &Caller, range: KeyRange<'_>) -> usize {
    let Some(rights) = caller.rights() else { return 0 };
    if !rights.read.covers(range) {
        return usize::MAX;
    }

    let start = range.start;
    // A binary search applies, because a longer prefix has a subset of the keys.
    let (mut low, mut high) = (0, start.len() + 1);
    while low < high {
        let middle = usize::midpoint(low, high);
        if may_read_prefix(caller, &start[..middle]) {
            high = middle;
        } else {
            low = middle + 1;
        }
    }

    if low <= start.len() { low } else { usize::MAX }
}

/// True if `caller` may read every key that starts with `prefix`.
pub(crate) fn may_read_prefix(caller: &Caller, prefix: &[u8]) -> bool {
    covers_prefix(caller.rights(), prefix)
}

/// As [`may_read_prefix`], for a caller's `rights`, which are `None` on an open node.
pub(super) fn covers_prefix(rights: Option<&Rights>, prefix: &[u8]) -> bool {
    rights.is_none_or(|rights| {
        rights.read.covers(KeyRange::new(prefix, beyond_prefix(prefix).as_deref()))
    })
}

/// True if `caller` may read some key that starts with `prefix`.
pub(crate) fn may_read_some(caller: &Caller, prefix: &str) -> bool {
    let overlaps = |own: &String| own.starts_with(prefix) || prefix.starts_with(own.as_str());
    caller.rights().is_none_or(|rights| rights.read.prefixes().iter().any(overlaps))
}

/// Moves the report of `page` into `plan`. The pages of one count read the same shards, so their
/// shard counts are not added up.
pub(super) fn add_to_plan(plan: &mut QueryPlan, page: &mut ReadPage) {
    let Some(report) = page.report.take() else { return };

    plan.indexes.extend(report.indexes);
    plan.indexes.sort_unstable();
    plan.indexes.dedup();

    plan.shards_read = plan.shards_read.max(report.shards);
    plan.shards_scanned = plan.shards_scanned.max(report.scanned_shards);
    plan.rows_examined += report.rows_examined;
    plan.entries_examined += report.entries_examined;
    plan.rows_skipped += report.rows_skipped;
    if plan.scan_reason.is_empty() {
        plan.scan_reason = report.scan_reason;
        plan.advice = report.advice;
    }
}
