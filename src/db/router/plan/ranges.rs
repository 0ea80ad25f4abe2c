//! Derives the ranges of an index's entries from the constraints on its fields.
//!
//! The first fields that have a set of values are **fixed**: each combination of their values gives
//! one range. The next field bounds those ranges, and the remaining fields are tested on each entry.

use kvstore_json::{Field, SORT_KEY_END, SORT_KEY_OVERFLOW, push_sort_key};
use kvstore_storage::engine::KeyRange;

use super::constraint::{Constraint, Section};
use super::path::AccessPath;
use crate::router::selection::Selection;
use crate::state_machine::indexes::ShardIndex;
use crate::state_machine::record::RowKey;

/// The most ranges that are merged. Each needs an open scan in every shard.
pub(in crate::router) const MERGED_RANGES_MAX: usize = 64;

/// The most ranges from the values of several fields.
const PRODUCT_MAX: usize = 256;

/// The most ranges from the values of one field.
const RANGES_MAX: usize = 1024;

/// The most `contains` tests for which one index offers a path.
pub(in crate::router) const ELEMENT_TESTS_MAX: usize = 4;

/// Adjacent entries of one index and scope. The bounds omit the prefix of the section.
#[derive(Clone)]
pub(in crate::router) struct EntryRange {
    /// True if every entry that passes belongs to a document that passes the filter.
    pub(in crate::router) is_exact: bool,
    pub(super) section: Section,
    pub(super) start: RowKey,
    pub(super) end: RowKey,
    /// The number of fixed fields, and the length of their keys.
    pub(super) fixed_fields: usize,
    pub(super) fixed_bytes: usize,
    /// The length of the keys of the fixed fields that precede the sort fields.
    pub(super) leading_bytes: usize,
}

/// The constraint on each field of an index.
pub(super) struct Constraints {
    ordinary: Vec<Option<Constraint>>,
    /// Empty unless the hashed section is useful and complete.
    hashed: Vec<Option<Constraint>>,
}

/// Builds the access paths of one index for one query.
pub(super) struct PathBuilder<'a> {
    index: &'a ShardIndex,
    scope: &'a [u8],
    range: KeyRange<'a>,
    selection: &'a Selection,
    fields: &'a [Field],
    /// The number of fields that must be fixed for the entries to be in result order, or `None` if
    /// the index does not end with the sort fields.
    leading_fields: Option<usize>,
}

impl Constraints {
    pub(super) fn of(&self, section: Section) -> &[Option<Constraint>] {
        match section {
            Section::Ordinary => &self.ordinary,
            Section::Hashed => &self.hashed,
        }
    }

    /// Returns the number of tests that the entries of `section` answer.
    pub(super) fn proven_tests(&self, section: Section) -> usize {
        let tests = self.of(section).iter().flatten().fold(0, |all, it| all | it.proven_tests);
        tests.count_ones() as usize
    }
}

impl<'a> PathBuilder<'a> {
    /// `scope` must contain `range`.
    pub(super) fn new(
        index: &'a ShardIndex,
        scope: &'a [u8],
        range: KeyRange<'a>,
        selection: &'a Selection,
    ) -> Self {
        let fields = index.definition.stored_fields();
        let sort_fields = selection.order.as_ref().map_or(&[][..], |order| &order.fields);
        let leading_fields = fields.strip_suffix(sort_fields).map(<[Field]>::len);
        Self { index, scope, range, selection, fields, leading_fields }
    }

    /// Appends the paths. There are none if the index neither bounds nor orders the query.
    pub(super) fn build(&self, paths: &mut Vec<AccessPath<'a>>) {
        let Selection { tests, memberships, .. } = self.selection;
        let first = self.fields[0].pointer();
        let is_tested = tests.iter().any(|test| test.pointer() == first)
            || memberships.iter().any(|test| test.pointer() == first);
        if !is_tested && self.leading_fields != Some(0) {
            return;
        }

        let Some(each) = self.fields.iter().find(|field| field.is_each()) else {
            return self.build_with(None, paths);
        };

        let first_path = paths.len();
        let fits = |test: &usize| Constraint::of_element(each, self.selection, *test).is_some();
        for test in (0..memberships.len()).filter(fits).take(ELEMENT_TESTS_MAX) {
            if paths[first_path..].iter().all(|path| path.ranges.len() <= PRODUCT_MAX) {
                self.build_with(Some(test), paths);
            }
        }
    }

    /// Appends the paths that use the membership test at `element_test` for the `each` field.
    fn build_with(&self, element_test: Option<usize>, paths: &mut Vec<AccessPath<'a>>) {
        let constraints = self.constraints(element_test);
        if constraints.ordinary[0].is_none() && self.leading_fields != Some(0) {
            return;
        }
        if constraints.hashed.is_empty() {
            return paths.push(self.path(constraints, Section::Ordinary));
        }

        let mut hashed = self.path(constraints, Section::Hashed);
        let Some(order) = &self.selection.order else { return paths.push(hashed) };

        // Arrays and objects in a sort field are ties, but the hashed section sorts them by hash.
        let ordinary = self.path(self.constraints(element_test), Section::Ordinary);
        hashed.streams &= order.fields.len() == 1 && ordinary.streams;
        if hashed.streams {
            split_at_containers(&mut hashed.ranges, ordinary.ranges);
        } else if ordinary.streams {
            paths.push(ordinary);
        }
        paths.push(hashed);
    }

    fn constraints(&self, element_test: Option<usize>) -> Constraints {
        let of_section = |section| -> Vec<_> {
            let of_field = |field: &Field| match element_test.filter(|_| field.is_each()) {
                Some(test) => Constraint::of_element(field, self.selection, test),
                None => Constraint::of_field(field, self.selection, section),
            };
            self.fields.iter().map(of_field).collect()
        };

        let ordinary = of_section(Section::Ordinary);
        let uses_hashes =
            self.index.has_hashes() && ordinary.iter().flatten().any(|it| it.has_containers);
        let hashed = if uses_hashes { of_section(Section::Hashed) } else { Vec::new() };
        Constraints { ordinary, hashed }
    }

    /// Returns the path that looks up arrays and objects in `section`.
    fn path(&self, constraints: Constraints, section: Section) -> AccessPath<'a> {
        let (combinations, fixed_fields) = self.fix_fields(&constraints, section);
        let streams = self.streams(fixed_fields, combinations.len());
        let ranges_max = if streams { MERGED_RANGES_MAX } else { PRODUCT_MAX };
        let intervals_max = (ranges_max / combinations.len().max(1)).max(1);

        let tests = self.selection.tests.len() + self.selection.memberships.len();
        let may_overflow = self.fields[fixed_fields..].iter().any(Field::is_each);

        let mut ranges = Vec::with_capacity(combinations.len());
        for fixed in combinations {
            let is_proven = constraints.proven_tests(fixed.section) == tests;
            let bounded = |start: &[u8], end: &[u8]| EntryRange {
                is_exact: fixed.is_exact && is_proven && !may_overflow,
                start: concat(&[&fixed.start, start]),
                end: concat(&[&fixed.start, end]),
                ..fixed
            };

            let next = constraints.of(fixed.section).get(fixed_fields).and_then(Option::as_ref);
            match next.map(|constraint| &constraint.intervals[..]) {
                None => ranges.push(bounded(&[], &[SORT_KEY_END])),
                Some(all @ [first, .., last]) if all.len() > intervals_max => {
                    ranges.push(bounded(&first.start, &last.end));
                }
                Some(all) => ranges.extend(all.iter().map(|it| bounded(&it.start, &it.end))),
            }
        }

        let end = self.range.end.and_then(|end| end.strip_prefix(self.scope));
        let keys = KeyRange::new(&self.range.start[self.scope.len()..], end);
        AccessPath { index: self.index, scope: self.scope, ranges, streams, keys, constraints }
    }

    /// Returns a range without an end for each combination of values, and the number of fields that
    /// they fix.
    fn fix_fields(&self, constraints: &Constraints, section: Section) -> (Vec<EntryRange>, usize) {
        let mut ranges = vec![EntryRange {
            is_exact: true,
            section: Section::Ordinary,
            start: RowKey::new(),
            end: RowKey::new(),
            fixed_fields: 0,
            fixed_bytes: 0,
            leading_bytes: 0,
        }];

        for (field, constraint) in constraints.of(section).iter().enumerate() {
            let Some(Constraint { intervals: values, is_points: true, .. }) = constraint else {
                return (ranges, field);
            };

            let ranges_max = match ranges.len().min(values.len()) {
                _ if self.streams(field, ranges.len()) => MERGED_RANGES_MAX,
                1 => RANGES_MAX,
                _ => PRODUCT_MAX,
            };
            if ranges.len() * values.len() > ranges_max {
                return (ranges, field);
            }

            let pairs = ranges.iter().flat_map(|range| values.iter().map(move |it| (range, it)));
            ranges =
                pairs.map(|(range, it)| self.fix_next(range, &it.start, constraints)).collect();
        }
        (ranges, self.fields.len())
    }

    /// Narrows `range` to the entries that have `key` in their next field.
    fn fix_next(&self, range: &EntryRange, key: &[u8], constraints: &Constraints) -> EntryRange {
        let field = range.fixed_fields;
        let is_hash = constraints.ordinary[field].as_ref().is_some_and(|it| !it.contains(key));
        let is_leading = self.leading_fields.is_some_and(|leading| field < leading);

        EntryRange {
            is_exact: range.is_exact && key != [SORT_KEY_OVERFLOW],
            section: if is_hash { Section::Hashed } else { range.section },
            start: concat(&[&range.start, key]),
            end: RowKey::new(),
            fixed_fields: field + 1,
            fixed_bytes: range.fixed_bytes + key.len(),
            leading_bytes: range.leading_bytes + if is_leading { key.len() } else { 0 },
        }
    }

    fn streams(&self, fixed_fields: usize, ranges: usize) -> bool {
        self.leading_fields.is_some_and(|leading| fixed_fields >= leading)
            && ranges <= MERGED_RANGES_MAX
    }
}

/// Restricts `hashed` to the documents whose only sort field is a scalar, and adds the parts of
/// `ordinary` that have the other documents.
fn split_at_containers(hashed: &mut Vec<EntryRange>, ordinary: Vec<EntryRange>) {
    let mut first_container = Vec::new();
    push_sort_key(Some(b"[]"), &mut first_container);
    let boundary =
        |range: &EntryRange| concat(&[&range.start[..range.leading_bytes], &first_container]);

    for range in hashed.iter_mut() {
        range.end = boundary(range).min(range.end.clone());
    }
    for range in ordinary {
        hashed.push(EntryRange { start: boundary(&range).max(range.start), ..range });
    }
    hashed.retain(|range| range.start < range.end);
}

pub(super) fn concat(parts: &[&[u8]]) -> RowKey {
    let mut joined = RowKey::with_capacity(parts.iter().map(|part| part.len()).sum());
    for part in parts {
        joined.extend(*part);
    }
    joined
}
