//! The rule-based query planner, which chooses a shard's index for one page of a query.
//!
//! An index fits if its scope contains the query's key range, and the filter has an `equal` test for
//! each of its fields. The last field of an index for an ordered query must be the ordered field
//! instead. There are no statistics: the fitting index with the most fields wins, then the oldest.
//!
//! Each replica plans with its own catalog, because every fitting index gives the same results in
//! the same order. For the same reason, page tokens do not name an index.

use kvstore_json::{FieldTest, Pointer, SORT_KEY_END, Test};

use super::query::Query;
use super::selection::{Order, Selection};
use crate::cluster::{INDEX_FIELDS_MAX, IndexDefinition};
use crate::error::{Error, Reason, Result};
use crate::shard::IndexRange;
use crate::state_machine::indexes::{ShardCatalog, ShardIndex};
use crate::storage::{Direction, KeyRange};
use crate::types::beyond_prefix;

/// The length to which the fields are shortened in the name of a suggested index.
const SUGGESTED_NAME_BYTES: usize = 48;

/// Returns the index entries that `query` must examine, or `None` if it must scan its key range.
///
/// # Errors
///
/// For an ordered query, FAILED_PRECONDITION if no fitting index is ready, and NOT_ALLOWED if
/// all fitting indexes span keys that the client may not read.
pub(super) fn choose<'a>(
    catalog: &'a ShardCatalog,
    query: &'a Query,
    selection: &Selection,
) -> Result<Option<IndexRange<'a>>> {
    let usable = fitting(catalog, query, selection)
        .filter(|(index, scope)| index.is_ready() && may_read(selection, scope));
    let best = usable.min_by_key(|(index, _)| std::cmp::Reverse(index.definition.fields().len()));

    match (best, &selection.order) {
        (Some((index, scope)), _) => Ok(Some(entries(index, scope, query, selection))),
        (None, Some(order)) => Err(cannot_order(catalog, query, selection, order)),
        (None, None) => Ok(None),
    }
}

/// Explains why [`choose`] has returned `None`. The text names only indexes that cover the range.
pub(super) fn scan_reason(catalog: &ShardCatalog, query: &Query, selection: &Selection) -> String {
    if let Some((index, _)) = fitting(catalog, query, selection).next() {
        return format!("the index {} is still building", index.definition.name());
    }
    if !selection.may_use_index() {
        return "the query has neither an ordering nor an equality test".to_owned();
    }

    let mut covering = catalog.indexes.iter().filter(|it| scope_of(it, query.range()).is_some());
    let untested = covering.find_map(|index| {
        let field =
            index.definition.fields().iter().find(|it| equality(selection, it).is_none())?;
        Some((index.definition.name(), field.as_str()))
    });
    match untested {
        Some((name, field)) => format!("the index {name} also needs an equality test of {field:?}"),
        None => "no index covers the key range".to_owned(),
    }
}

/// Returns the indexes that fit the query, each with the scope that contains the key range.
fn fitting<'a>(
    catalog: &'a ShardCatalog,
    query: &'a Query,
    selection: &Selection,
) -> impl Iterator<Item = (&'a ShardIndex, &'a [u8])> {
    let fits = |index: &&ShardIndex| {
        let has_last_field = selection
            .order
            .as_ref()
            .is_none_or(|order| index.definition.fields().last() == Some(&order.field));
        let mut equal = equal_fields(index, selection).iter();
        has_last_field && equal.all(|field| equality(selection, field).is_some())
    };

    let indexes = catalog.indexes.iter().filter(|_| selection.may_use_index()).filter(fits);
    indexes.filter_map(|index| Some((index, scope_of(index, query.range())?)))
}

/// Returns the scope of `index` that contains all keys of `range`, if there is one.
fn scope_of<'k>(index: &ShardIndex, range: KeyRange<'k>) -> Option<&'k [u8]> {
    index.definition.scope(range.start).filter(|scope| contains(scope, range))
}

/// True if `range` ends among the keys with `prefix`.
fn contains(prefix: &[u8], range: KeyRange<'_>) -> bool {
    beyond_prefix(prefix).is_none_or(|beyond| range.end.is_some_and(|end| end <= &beyond[..]))
}

/// An ordered scan examines entries of the whole scope, and its page token may contain one of them.
fn may_read(selection: &Selection, scope: &[u8]) -> bool {
    selection.order.as_ref().is_none_or(|order| scope.len() >= order.readable_from)
}

/// Returns the fields of `index` that need an `equal` test.
fn equal_fields<'i>(index: &'i ShardIndex, selection: &Selection) -> &'i [Pointer] {
    let fields = index.definition.fields();
    &fields[..fields.len() - usize::from(selection.order.is_some())]
}

fn equality<'s>(selection: &'s Selection, field: &Pointer) -> Option<&'s FieldTest> {
    selection.tests.iter().find(|test| test.test() == Test::Equal && test.pointer() == field)
}

/// Returns the entries of `index` that may match the rest of the query.
fn entries<'a>(
    index: &'a ShardIndex,
    scope: &'a [u8],
    query: &Query,
    selection: &Selection,
) -> IndexRange<'a> {
    let tests = equal_fields(index, selection).iter().filter_map(|it| equality(selection, it));
    let mut range = IndexRange {
        index,
        scope,
        equal: tests.flat_map(FieldTest::operand_sort_key).collect(),
        is_ordered: selection.order.is_some(),
        start: Vec::new(),
        end: vec![SORT_KEY_END],
    };

    let Some(order) = &selection.order else {
        // Entries with equal fields are in key order.
        range.start = range.bound(&[], query.range().start);
        if let Some(end) = query.range().end {
            range.end = range.bound(&[], end);
        }
        return range;
    };

    for test in selection.tests.iter().filter(|test| *test.pointer() == order.field) {
        let matching = test.sort_key_range();
        range.start = range.start.max(matching.start);
        range.end = range.end.min(matching.end);
    }

    match (query.ordered_after(), query.direction()) {
        (None, _) => {}
        (Some((sort_key, key)), Direction::Forward) => {
            let next = range.bound(sort_key, &[key, &[0]].concat());
            range.start = range.start.max(next);
        }
        (Some((sort_key, key)), Direction::Reverse) => {
            let last = range.bound(sort_key, key);
            range.end = range.end.min(last);
        }
    }
    range
}

/// Returns the error for an ordered query that has no usable index.
fn cannot_order(
    catalog: &ShardCatalog,
    query: &Query,
    selection: &Selection,
    order: &Order,
) -> Error {
    let field = order.field.as_str();
    let readable = fitting(catalog, query, selection).find(|(_, scope)| may_read(selection, scope));

    if let Some((index, _)) = readable {
        let name = index.definition.name();
        let message = format!(
            "ordering by {field:?} needs the index {name}, which is still building; `kvstore index list` shows its progress"
        );
        return Error::new(Reason::FailedPrecondition, message).with("index", name);
    }

    if let Some((index, scope)) = fitting(catalog, query, selection).next() {
        let message = format!(
            "ordering with the index {} needs read permission on all keys with the prefix {:?}; an index with a longer prefix or with segments needs less",
            index.definition.name(),
            String::from_utf8_lossy(scope)
        );
        return Error::new(Reason::NotAllowed, message);
    }

    let needs = format!("ordering by {field:?} needs an index that covers the key range");
    match suggest(catalog, query.range(), selection, order) {
        Ok(definition) => {
            let command = definition.create_command();
            Error::new(Reason::FailedPrecondition, format!("{needs}; create it with: {command}"))
                .with("command", command)
        }
        Err(why) => Error::new(Reason::FailedPrecondition, format!("{needs}, but {why}")),
    }
}

/// Returns the narrowest index that fits an ordered query, with an unused name.
fn suggest(
    catalog: &ShardCatalog,
    range: KeyRange<'_>,
    selection: &Selection,
    order: &Order,
) -> Result<IndexDefinition, String> {
    let mut fields: Vec<String> = Vec::new();
    for test in selection.tests.iter().filter(|test| test.test() == Test::Equal) {
        let field = test.pointer().to_string();
        if fields.len() + 1 < INDEX_FIELDS_MAX
            && *test.pointer() != order.field
            && !fields.contains(&field)
        {
            fields.push(field);
        }
    }
    fields.push(order.field.to_string());

    let words = fields.iter().flat_map(|field| field.split(|it: char| !it.is_ascii_alphanumeric()));
    let words: Vec<_> = std::iter::once("by").chain(words.filter(|it| !it.is_empty())).collect();
    let mut stem = words.join("-");
    stem.truncate(SUGGESTED_NAME_BYTES);

    let is_free = |name: &String| catalog.indexes.iter().all(|it| it.definition.name() != name);
    let numbered = (2..=catalog.indexes.len() + 1).map(|number| format!("{stem}-{number}"));
    let name = std::iter::once(stem.clone()).chain(numbered).find(is_free);
    let name = name.expect("there are more names than indexes");

    IndexDefinition::new(&name, common_prefix(range), &fields, None)
}

/// Returns the longest text with which all keys of `range` start.
fn common_prefix(range: KeyRange<'_>) -> &str {
    let end = range.end.unwrap_or_default();
    let shared = range.start.iter().zip(end).take_while(|(a, b)| a == b).count();

    // The end of the range of a prefix differs from that prefix in the last byte.
    let longer = range.start.get(..=shared).filter(|prefix| contains(prefix, range));
    let prefix = longer.unwrap_or(&range.start[..shared]);
    prefix.utf8_chunks().next().map_or("", |chunk| chunk.valid())
}
