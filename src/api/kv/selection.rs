//! Validates the `filter`, `membership`, `fields` and `delimiter` of a read, and the `pointer` of a
//! Get.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_core::access::Caller;
use kvstore_core::cluster::Capability;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::Value;
use kvstore_db::budget::Charge;
use kvstore_db::router::{Query, Selection};
use kvstore_json::{MembershipTest, Pointer, select};
use kvstore_net::proto::v1::{self, FieldTest, membership_test};
use kvstore_storage::engine::KeyRange;

use super::query::readable_from;
use super::{query_options, validate};
use crate::Api;
use crate::memory::{CallMemory, ELEMENT_BYTES};

/// Maximum number of tests in `filter` and `membership` together, and of pointers in `fields`. Each
/// is a pass over a document.
pub(super) const TERMS_MAX: usize = 32;

/// Maximum total size of the pointers and operands of a selection.
const TEXT_BYTES_MAX: usize = 16 << 10;

impl Api {
    /// Adds `selection` to a plain query of `caller`.
    pub(super) fn select(
        &self,
        query: Query,
        selection: Selection,
        caller: &Caller,
    ) -> Result<Query> {
        let selection = self.selection_for(selection, query.range(), caller)?;
        Ok(query.selecting(selection))
    }

    /// Infers the selection's times, and sets what the plans for `caller` may do within `range`.
    /// Returns `None` for a plain read.
    pub(super) fn selection_for(
        &self,
        mut selection: Selection,
        range: KeyRange<'_>,
        caller: &Caller,
    ) -> Result<Option<Arc<Selection>>> {
        if selection == Selection::default() {
            return Ok(None);
        }

        if selection.has_time_operand() && self.has_capability(Capability::InferredTimes)? {
            selection = selection.inferring_times();
        }
        selection.readable_from = readable_from(caller, range);
        selection.may_tally = selection.is_count;
        Ok(Some(Arc::new(selection)))
    }

    /// True if all nodes have `capability`. Fails while the cluster version is unknown, because a
    /// guess could change the result of a request.
    pub(crate) fn has_capability(&self, capability: Capability) -> Result<bool> {
        Ok(self.0.cluster.version()? >= capability.since())
    }
}

/// Validates a request's `filter` and `fields`.
pub(super) fn parse(
    filter: Vec<FieldTest>,
    fields: &[String],
    keys_only: bool,
) -> Result<Selection> {
    for (name, count) in [("filter", filter.len()), ("fields", fields.len())] {
        if count > TERMS_MAX {
            return Err(Error::limit("terms of a query", name, TERMS_MAX, count, "entries"));
        }
    }
    if keys_only && !fields.is_empty() {
        let message = "fields and keys_only are mutually exclusive: set fields to get parts of the values, or keys_only to get no values";
        return Err(Error::new(Reason::InvalidRequest, message));
    }

    let selection = Selection {
        tests: filter.into_iter().map(validate::field_test).collect::<Result<_>>()?,
        fields: fields.iter().map(|field| validate::pointer(field)).collect::<Result<_>>()?,
        ..Selection::default()
    };

    let bytes = selection.text_bytes();
    if bytes > TEXT_BYTES_MAX {
        let what = "the text of filter and fields";
        return Err(Error::limit("size of a query", what, TEXT_BYTES_MAX, bytes, "bytes"));
    }
    check_disjoint(fields)?;
    Ok(selection)
}

/// Validates a request's `membership` and `index`, and adds them to `basic`.
pub(super) fn parse_extended(
    basic: Selection,
    membership: &[v1::MembershipTest],
    index: &str,
) -> Result<Selection> {
    check_extended_size(&basic, membership)?;

    let memberships = membership.iter().map(membership_test).collect::<Result<_>>()?;
    Ok(Selection { memberships, index: query_options::index(index)?, ..basic })
}

/// Checks that `basic`, with its ordering, and `membership` fit into the limits. Call this before
/// parsing `membership`, because a parsed operand is many times larger than its text.
fn check_extended_size(basic: &Selection, membership: &[v1::MembershipTest]) -> Result<()> {
    let tests = basic.tests.len() + membership.len();
    if tests > TERMS_MAX {
        let what = "filter with membership";
        return Err(Error::limit("terms of a query", what, TERMS_MAX, tests, "entries"));
    }

    let operand_bytes = |request: &v1::MembershipTest| match &request.test {
        Some(
            membership_test::Test::Contains(text)
            | membership_test::Test::ContainsAny(text)
            | membership_test::Test::OneOf(text),
        ) => text.len(),
        _ => 0,
    };
    let added: usize = membership.iter().map(|it| it.pointer.len() + operand_bytes(it)).sum();
    let bytes = basic.text_bytes() + added;
    if bytes > TEXT_BYTES_MAX {
        let what = "the text of filter, membership, order_by, sort and fields";
        return Err(Error::limit("size of a query", what, TEXT_BYTES_MAX, bytes, "bytes"));
    }
    Ok(())
}

/// Validates one entry of `membership`.
fn membership_test(request: &v1::MembershipTest) -> Result<MembershipTest> {
    let invalid = |reason, why: &str| {
        let shown = validate::shown_pointer(&request.pointer);
        Error::new(reason, format!("the membership test of {shown:?} {why}")).with("pointer", shown)
    };

    let pointer = validate::pointer(&request.pointer)?;
    let (parsed, expected) = match &request.test {
        Some(membership_test::Test::Contains(text)) => {
            (MembershipTest::contains(pointer, text), "JSON text, so a string needs quotes")
        }
        Some(membership_test::Test::OneOf(text)) => {
            (MembershipTest::one_of(pointer, text), r#"a JSON array, such as ["open","paid"]"#)
        }
        Some(membership_test::Test::ContainsAny(text)) => (
            MembershipTest::contains_any(pointer, text),
            r#"a JSON array, such as ["gift","rush"]"#,
        ),
        _ => {
            let why = "has no operand; set contains, contains_any or one_of";
            return Err(invalid(Reason::InvalidRequest, why));
        }
    };

    parsed.map_err(|error| {
        let why = format!("has an invalid operand: {error}; the operand must be {expected}");
        invalid(Reason::InvalidJson, &why)
    })
}

/// True if a request may select `fields` beside a filter of `filter_bytes`.
pub(crate) fn are_valid_fields(fields: &[String], filter_bytes: usize) -> bool {
    parse(Vec::new(), fields, false)
        .is_ok_and(|it| it.text_bytes() + filter_bytes <= TEXT_BYTES_MAX)
}

/// Estimates the memory of a parsed pointer, which has an allocation for each step.
pub(super) fn pointer_bytes(pointer: &Pointer) -> usize {
    let text = pointer.as_str();
    2 * text.len() + (1 + text.matches('/').count()) * ELEMENT_BYTES
}

/// Estimates the memory of a parsed selection.
pub(super) fn memory_bytes(selection: &Selection) -> usize {
    let tests =
        selection.tests.iter().map(|it| pointer_bytes(it.pointer()) + 8 * it.operand().len());
    // Each element of an array operand has its own allocation, for as little as two bytes of text.
    let memberships = selection.memberships.iter();
    let memberships = memberships.map(|it| pointer_bytes(it.pointer()) + 32 * it.operand().len());
    let collated = selection.ignore_case.iter().chain(&selection.as_time);
    let pointers = selection.output_pointers().chain(collated);

    tests.chain(memberships).chain(pointers.map(pointer_bytes)).sum()
}

/// Counts `selection` against the client's memory budget until the result is dropped.
pub(super) fn charge(selection: Option<&Selection>, memory: &CallMemory) -> Result<Option<Charge>> {
    selection.map_or(Ok(None), |selection| memory.charge_stream(memory_bytes(selection)))
}

/// Rejects overlapping fields, because they could multiply the size of a document. A size check
/// during the read would instead let one document block a scan or a watch.
fn check_disjoint(fields: &[String]) -> Result<()> {
    for (position, inner) in fields.iter().enumerate() {
        for (other, outer) in fields.iter().enumerate() {
            let rest = inner.strip_prefix(outer.as_str()).filter(|_| other != position);
            if rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/')) {
                let message =
                    format!("fields overlap: {outer:?} already includes {inner:?}; remove one");
                return Err(Error::new(Reason::InvalidPointer, message));
            }
        }
    }
    Ok(())
}

/// Returns a copy of the part of `value` at `pointer`, so that the document's memory can be freed.
pub(super) fn part(value: &Value, pointer: &Pointer) -> Result<Value> {
    let (part, what) = match value {
        Value::Json(text) => (select(text, pointer), "the document"),
        Value::Raw(_) => (None, "a raw value"),
    };
    part.map(|part| Value::Json(Bytes::copy_from_slice(part))).ok_or_else(|| {
        Error::new(Reason::FieldNotFound, format!("{what} has no part at {:?}", pointer.as_str()))
    })
}
