//! Lists the access paths with which a shard can serve a query. `select/competition.rs` chooses
//! among them by their measured cost.
//!
//! Each replica plans each page with its own catalog, because every path gives the same results in
//! the same order. For the same reason, page tokens do not name an index.

mod constraint;
mod path;
mod ranges;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::beyond_prefix;
use kvstore_json::{Collation, Field, Pointer};

use self::constraint::{Constraint, Section};
pub(super) use self::path::{AccessPath, Entry};
use self::ranges::PathBuilder;
pub(super) use self::ranges::{ELEMENT_TESTS_MAX, EntryRange, MERGED_RANGES_MAX};
use super::advice::{self, ScanAdvice};
use super::query::Query;
use super::selection::{Order, Selection};
use crate::state_machine::indexes::{ShardCatalog, ShardIndex};

/// Plans one query for the shards that have one catalog.
#[derive(Clone, Copy)]
pub(super) struct Planner<'a> {
    pub(super) catalog: &'a ShardCatalog,
    pub(super) query: &'a Query,
    pub(super) selection: &'a Selection,
}

impl<'a> Planner<'a> {
    /// Returns the usable paths, with the most promising first.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if no ready index provides the query's ordering, or if its named index
    /// cannot serve it. NOT_ALLOWED if the necessary index spans keys that the client may not read.
    pub(super) fn usable_paths(self) -> Result<Vec<AccessPath<'a>>> {
        let mut paths = self.all_paths();
        paths.retain(|path| path.index.is_ready() && self.may_read(path));

        // Only a streaming path guarantees that an ordered query works at any size.
        let can_order = paths.iter().any(|path| path.streams);
        if let Some(name) = &self.selection.index {
            paths.retain(|path| path.index.definition.name() == name);
            if paths.is_empty() {
                return Err(self.cannot_use(name));
            }
        }
        if let Some(order) = self.selection.order.as_ref().filter(|_| !can_order) {
            return Err(self.cannot_order(order));
        }

        paths.sort_by_key(AccessPath::rank);
        Ok(paths)
    }

    /// True if both planners return the same paths for the same query.
    pub(super) fn has_same_indexes(self, other: Self) -> bool {
        let state = |it: &'a ShardIndex| (it.id, it.is_ready(), it.has_hashes(), &it.definition);
        self.catalog.indexes.iter().map(state).eq(other.catalog.indexes.iter().map(state))
    }

    /// Explains why a shard was scanned. The text names only indexes that cover the key range and
    /// have a field of the query.
    pub(super) fn scan_reason(self) -> String {
        if !self.selection.delimiter.is_empty() {
            return "a listing with a delimiter uses no index".to_owned();
        }
        if !self.selection.may_use_index() {
            return "the query has neither a filter nor an ordering".to_owned();
        }

        let paths = self.all_paths();
        let closest = paths.iter().min_by_key(|it| (!self.may_read(it), !it.index.is_ready()));
        if let Some(path) = closest {
            let name = path.index.definition.name();
            return match (self.may_read(path), path.index.is_ready()) {
                (false, _) => needs_permission(path),
                (true, false) => format!("the index {name} is still building"),
                (true, true) => format!("a scan was cheaper than the index {name}"),
            };
        }

        let related = self.covering().filter_map(|(index, _)| {
            let position = index.definition.fields().iter().position(|it| self.is_tested(it))?;
            Some((position, index))
        });
        match related.min_by_key(|(position, _)| *position) {
            Some((_, index)) => {
                format!("the index {} {}", index.definition.name(), self.needed_test(index))
            }
            None => "no index on a tested field covers the key range".to_owned(),
        }
    }

    /// Recommends an index for a query that was scanned, unless an equally good index exists or is
    /// building.
    pub(super) fn advice(self) -> Option<ScanAdvice> {
        if !self.selection.may_use_index() {
            return None;
        }

        let paths = self.all_paths();
        let readable = paths.iter().filter(|path| self.may_read(path));
        let usable: Vec<_> = readable.map(|path| &*path.index.definition).collect();
        advice::for_scan(self.catalog, self.query, self.selection, &usable)
    }

    fn is_tested(self, pointer: &Pointer) -> bool {
        self.selection.tests.iter().any(|test| test.pointer() == pointer)
            || self.selection.memberships.iter().any(|test| test.pointer() == pointer)
    }

    /// Returns the paths of all indexes, including unfinished and unauthorized indexes.
    fn all_paths(self) -> Vec<AccessPath<'a>> {
        let mut paths = Vec::new();
        for (index, scope) in self.covering() {
            PathBuilder::new(index, scope, self.query.range(), self.selection).build(&mut paths);
        }
        paths
    }

    /// Returns the indexes that have the whole key range in one scope, each with that scope.
    fn covering(self) -> impl Iterator<Item = (&'a ShardIndex, &'a [u8])> {
        let range = self.query.range();
        self.catalog.indexes.iter().filter_map(move |index| {
            let scope = index.definition.scope(range.start)?;
            let beyond = beyond_prefix(scope);
            let ends_within = beyond.is_none_or(|it| range.end.is_some_and(|end| end <= &it[..]));
            ends_within.then_some((index, scope))
        })
    }

    /// False if a page token or a report could reveal entries of keys that the client may not read.
    fn may_read(self, path: &AccessPath<'_>) -> bool {
        // The permission that an ordering needs does not depend on the filter.
        let is_ordering = path.streams && self.selection.order.is_some();
        path.scope.len() >= self.selection.readable_from || !is_ordering && path.stays_in_range()
    }

    /// Describes what the filter lacks for a covering index that has no path.
    fn needed_test(self, index: &ShardIndex) -> String {
        let fields = index.definition.expressions();
        let is_tested = |field: &Field| {
            Constraint::of_field(field, self.selection, Section::Ordinary).is_some()
        };
        let each = fields.iter().find(|field| field.is_each());
        let field = each.filter(|_| is_tested(&fields[0])).unwrap_or(&fields[0]);

        let pointer = field.pointer().as_str();
        let test = if field.is_each() { "a contains test" } else { "a comparison" };
        let collation = match (field.collation(), self.selection.collation(field.pointer())) {
            (indexed, tested) if indexed == tested => "",
            (Collation::Insensitive, _) => " that ignores case",
            (Collation::Time, _) => " as a time",
            (_, Collation::Time) => " as text instead of as a time",
            _ => " that does not ignore case",
        };
        format!("needs {test} of {pointer:?}{collation}")
    }

    /// Returns the error for a named index that has no usable path.
    fn cannot_use(self, name: &str) -> Error {
        // One message for both cases hides the indexes on other users' keys.
        let Some((index, _)) = self.covering().find(|(it, _)| it.definition.name() == name) else {
            let message = format!(
                "there is no index {name} that covers the key range; the range must lie within the index's prefix or pattern, and within one partition, which `kvstore index list` shows"
            );
            return Error::new(Reason::FailedPrecondition, message);
        };

        match self.all_paths().iter().find(|path| path.index.id == index.id) {
            Some(path) if self.may_read(path) => still_building("the query", index),
            Some(path) => Error::new(Reason::NotAllowed, needs_permission(path)),
            None => {
                let needs = self.needed_test(index);
                let message =
                    format!("the index {name} cannot serve this query, because it {needs}");
                Error::new(Reason::FailedPrecondition, message)
            }
        }
    }

    /// Returns the error for an ordered query that has no usable streaming path.
    fn cannot_order(self, order: &Order) -> Error {
        let Self { catalog, query, selection } = self;
        let paths = self.all_paths();

        match paths.iter().filter(|path| path.streams).min_by_key(|path| !self.may_read(path)) {
            Some(path) if self.may_read(path) => {
                still_building(&format!("ordering by {:?}", order.to_string()), path.index)
            }
            Some(path) => {
                let problem = format!(
                    "ordering with {}; an index with a longer prefix, a pattern or segments needs less",
                    needs_permission(path)
                );
                advice::with_advice(Reason::NotAllowed, &problem, catalog, query, selection)
            }
            None => advice::missing_index(catalog, query, selection),
        }
    }
}

fn still_building(subject: &str, index: &ShardIndex) -> Error {
    let name = index.definition.name();
    let message = format!(
        "{subject} needs the index {name}, which is still building; `kvstore index list` shows its progress"
    );
    Error::new(Reason::FailedPrecondition, message).with("index", name)
}

fn needs_permission(path: &AccessPath<'_>) -> String {
    format!(
        "the index {} needs read permission on all keys with the prefix {:?}",
        path.index.definition.name(),
        String::from_utf8_lossy(path.scope)
    )
}
