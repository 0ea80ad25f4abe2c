//! The `Aggregate` operation: a count that also totals fields (`router/totals/`).
//!
//! The page token carries the partial totals, so a node keeps only a snapshot between calls, and
//! clients need no decimal arithmetic.

use kvstore_core::access::{Caller, Permission, allow};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_db::budget::Charge;
use kvstore_db::router::{Aggregation, Group, Query, ReadPage, Selection, Totals, TotalsToken};
use kvstore_json::{Field, Pointer};
use kvstore_net::proto::v1::{
    AggregateGroup, AggregateRequest, AggregateResponse, FieldTotals, QueryPlan,
};
use prost::Message as _;

use super::query::add_to_plan;
use super::range::PagedRead;
use super::{query_options, selection, validate};
use crate::Api;
use crate::call::Call;
use crate::memory::{CallMemory, ELEMENT_BYTES};

/// The number of groups that a call formats before it lets other tasks run.
const GROUPS_PER_TURN: usize = 64;

/// The memory of a `FieldTotals` and its five allocations, without their text.
const FIELD_BYTES: usize = size_of::<FieldTotals>() + ELEMENT_BYTES;

/// Counts a growing amount of memory against the client's budget. Reserving the maximum instead
/// would let a small node run only one aggregation at a time.
struct GrowingCharge<'a> {
    memory: &'a CallMemory,
    charge: Option<Charge>,
}

impl GrowingCharge<'_> {
    fn set(&mut self, bytes: usize) -> Result<()> {
        drop(self.charge.take());
        self.charge = self.memory.charge_sibling(bytes)?;
        Ok(())
    }
}

impl Api {
    /// Totals the next part of a range.
    pub async fn aggregate(
        &self,
        request: AggregateRequest,
        call: Call,
    ) -> Result<AggregateResponse> {
        let subject = if request.prefix.is_empty() { &request.start_key } else { &request.prefix };
        self.observed(
            Rpc::Aggregate,
            call.subject(subject),
            Box::pin(self.aggregate_page(request, call)),
        )
        .await
    }

    async fn aggregate_page(
        &self,
        request: AggregateRequest,
        call: Call,
    ) -> Result<AggregateResponse> {
        let (query, aggregation) = self.authorized_aggregation(&request, &call.caller)?;
        let is_empty = query.range().is_empty();
        let token = TotalsToken::split(&request.page_token)?;
        let mut read = self.paged_read(query, token.position, request.consistency, &call).await?;

        let mut totals = token.totals(&aggregation)?;
        let mut charge = GrowingCharge { memory: &call.memory, charge: None };
        let mut response = AggregateResponse {
            plan: request.explain.then(QueryPlan::default),
            ..Default::default()
        };

        // As in Query, the plan of an empty range could reveal the indexes of other users' keys.
        if !is_empty {
            let result = read.total(&call, &mut totals, &mut response.plan, &mut charge).await;
            result.inspect_err(|_| read.release_new_snapshot())?;
        }

        let position = read.finish();
        if position.is_empty() {
            self.add_groups(&mut response, &totals, &request.fields, &mut charge).await?;
        } else {
            response.next_page_token = TotalsToken::encode(&position, &totals);
            self.check_response_size(response.encoded_len())?;
            self.check_next_request_size(request, &response.next_page_token)?;
        }
        Ok(call.memory.settle(response))
    }

    /// Validates and authorizes `request`.
    fn authorized_aggregation(
        &self,
        request: &AggregateRequest,
        caller: &Caller,
    ) -> Result<(Query, Aggregation)> {
        let (selection, aggregation) = parse(request)?;
        let keys_only = selection.aggregation.is_none();
        let AggregateRequest { start_key, end_key, prefix, .. } = request;
        let query = self.key_query(start_key, end_key, Some(prefix), false, keys_only)?;

        // Authorize the range before a page token narrows it, because the plan depends on its bounds.
        allow(caller, Permission::ReadRange(query.range())).map(drop)?;
        Ok((self.select(query, selection, caller)?, aggregation))
    }

    /// Formats the final `totals`. Each group repeats the `pointers`, so the response can be much
    /// larger than the totals.
    async fn add_groups(
        &self,
        response: &mut AggregateResponse,
        totals: &Totals<'_>,
        pointers: &[String],
        charge: &mut GrowingCharge<'_>,
    ) -> Result<()> {
        let mut bytes = response.encoded_len();
        for group in totals.sorted_groups() {
            let message = group_message(group, pointers);
            bytes += prost::encoding::message::encoded_len(1, &message);
            self.check_response_size(bytes)?;
            response.groups.push(message);

            let groups = response.groups.len();
            if groups.is_multiple_of(GROUPS_PER_TURN) {
                let overhead = groups * (ELEMENT_BYTES + pointers.len() * FIELD_BYTES);
                charge.set(totals.memory_bytes() + bytes + overhead)?;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    fn check_response_size(&self, bytes: usize) -> Result<()> {
        let max = self.0.limits.page_bytes;
        if bytes <= max {
            return Ok(());
        }
        Err(Error::limit(
            "kvstore.limits.page-size",
            "the size of the groups so far",
            max,
            bytes,
            "bytes",
        ))
    }

    /// Checks that the client can send `token` back, also as JSON.
    fn check_next_request_size(&self, mut request: AggregateRequest, token: &str) -> Result<()> {
        request.page_token.clear();
        let bytes = serde_json::to_vec(&request).map_or(0, |json| json.len()) + token.len();

        let max = self.0.limits.request_bytes;
        if bytes <= max {
            return Ok(());
        }
        let what = "the next request, whose page token has the groups so far,";
        Err(Error::limit("kvstore.limits.request-size", what, max, bytes, "bytes"))
    }
}

impl PagedRead<'_> {
    /// Adds the pages of one call to `totals` and `plan`.
    async fn total(
        &mut self,
        call: &Call,
        totals: &mut Totals<'_>,
        plan: &mut Option<QueryPlan>,
        charge: &mut GrowingCharge<'_>,
    ) -> Result<()> {
        charge.set(totals.memory_bytes())?;

        let mut add = |page: &mut ReadPage| {
            if let Some(plan) = plan.as_mut() {
                add_to_plan(plan, page);
            }
            totals.add_page(page)?;
            charge.set(totals.memory_bytes())
        };
        self.read_steps(call, &mut add).await
    }
}

/// Validates everything but the range. Without any columns, the selection is that of a plain count,
/// which an index can serve without the documents.
fn parse(request: &AggregateRequest) -> Result<(Selection, Aggregation)> {
    let fields = field_pointers(&request.fields)?;
    let group_by = request.group_by.as_deref().map(validate::pointer).transpose()?;
    let columns: Vec<&Pointer> = group_by.iter().chain(&fields).collect();

    // The columns stand in for a projection, so that they count towards the size of the query.
    let mut basic = selection::parse(request.filter.clone(), &[], false)?;
    basic.fields = columns.iter().copied().cloned().collect();
    let mut selection = selection::parse_extended(basic, &request.membership, &request.index)?;
    selection.fields.clear();

    // Case has no effect on a field that is only totaled, which the first call rejects.
    let grouped = &columns[..usize::from(group_by.is_some())];
    selection = query_options::collate(selection, &request.ignore_case, &[], grouped)?;
    selection =
        query_options::collate(selection, &request.ignore_case, &request.as_time, &columns)?;

    let column = |pointer: &Pointer| {
        Field::from(pointer.clone()).with_collation(selection.collation(pointer))
    };
    let aggregation =
        Aggregation::new(group_by.as_ref().map(column), fields.iter().map(column).collect());

    selection.aggregation = (!columns.is_empty()).then(|| aggregation.clone());
    selection.is_count = true;
    selection.explain = request.explain;
    Ok((selection, aggregation))
}

fn field_pointers(texts: &[String]) -> Result<Vec<Pointer>> {
    let max = Aggregation::FIELDS_MAX;
    if texts.len() > max {
        return Err(Error::limit("terms of a query", "fields", max, texts.len(), "entries"));
    }

    let mut pointers = Vec::with_capacity(texts.len());
    for text in texts {
        let pointer = validate::pointer(text)?;
        if pointers.contains(&pointer) {
            let message =
                format!("fields has {:?} twice; remove one", validate::shown_pointer(text));
            return Err(Error::new(Reason::InvalidRequest, message).with("field", "fields"));
        }
        pointers.push(pointer);
    }
    Ok(pointers)
}

fn group_message(group: &Group, pointers: &[String]) -> AggregateGroup {
    let mut message = AggregateGroup {
        value: group.value().map(str::to_owned),
        count: group.count(),
        ..Default::default()
    };
    message.fields.reserve_exact(pointers.len());

    for (pointer, summary) in pointers.iter().zip(group.summaries()) {
        let mut field = FieldTotals::default();
        field.pointer.clone_from(pointer);
        field.count = summary.count;
        field.skipped = group.count() - summary.count;
        field.sum = summary.sum;
        field.min = summary.min;
        field.max = summary.max;
        field.average = summary.average;
        message.fields.push(field);
    }
    message
}
