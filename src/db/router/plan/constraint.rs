//! Translates a filter into the sort keys that one indexed field can have in a matching document.

use std::ops::Range;

use kvstore_json::{
    Collation, Field, FieldTest, SORT_KEY_BYTES_MAX, SORT_KEY_END, SORT_KEY_OVERFLOW, Test,
    is_container, is_exact_sort_key,
};

use crate::injected_bugs::{self, Bug};
use crate::router::selection::Selection;

/// A range of sort keys. It also contains each of those keys followed by the rest of an entry.
pub(super) type Interval = Range<Vec<u8>>;

/// A part of an index. The parts differ in their keys for arrays and objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Section {
    Ordinary,
    Hashed,
}

/// A superset of the keys that one field has in the documents that pass a filter.
pub(super) struct Constraint {
    /// Disjoint and ascending.
    pub(super) intervals: Vec<Interval>,
    /// True if each interval has one key, which is its start.
    pub(super) is_points: bool,
    /// A bit for each test that all documents with these keys pass, except for overflow entries.
    /// Field tests are numbered before membership tests.
    pub(super) proven_tests: u64,
    /// True if the constraint differs between the sections.
    pub(super) has_containers: bool,
    /// True if one document may have several of the keys, as elements of an array.
    pub(super) may_repeat: bool,
    /// The tests of times that the keys hold as text, for which `intervals` are too wide.
    time_tests: Vec<FieldTest>,
}

impl Constraint {
    /// Combines the tests of `field`. Returns `None` if no test restricts its keys.
    pub(super) fn of_field(field: &Field, selection: &Selection, section: Section) -> Option<Self> {
        let tests = selection.tests.iter().zip(0..);
        let tests = tests.filter(|(test, _)| test.pointer() == field.pointer());
        let tests = tests.filter_map(|(test, number)| Self::of_test(field, test, number, section));

        let sets = selection.memberships.iter().zip(selection.tests.len()..);
        let sets = sets.filter(|(test, _)| test.is_one_of() && test.pointer() == field.pointer());
        let sets = sets.filter_map(|(test, number)| {
            Self::of_values(field, test.operands().map(Some), test.collation(), number, section)
        });

        tests.chain(sets).reduce(Self::intersect)
    }

    /// Returns the constraint that the membership test at `position` puts on an `each` field. Such
    /// tests cannot be combined, because different elements may pass them.
    pub(super) fn of_element(
        field: &Field,
        selection: &Selection,
        position: usize,
    ) -> Option<Self> {
        let test = &selection.memberships[position];
        if test.is_one_of() || test.pointer() != field.pointer() {
            return None;
        }

        let values = test.operands().map(Some);
        let number = selection.tests.len() + position;
        let mut element =
            Self::of_values(field, values, test.collation(), number, Section::Hashed)?;
        let may_repeat = element.intervals.len() > 1;
        element.intervals.push(point(vec![SORT_KEY_OVERFLOW]));
        Some(Self { has_containers: false, may_repeat, ..element })
    }

    #[inline]
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let position = self.intervals.partition_point(|interval| &interval.end[..] <= key);
        self.intervals.get(position).is_some_and(|interval| &interval.start[..] <= key)
            && self.time_tests.iter().all(|test| test.may_pass_text_key(key))
    }

    fn of_test(field: &Field, test: &FieldTest, number: usize, section: Section) -> Option<Self> {
        if let Some(intervals) = test.inferred_time_ranges(field) {
            return Some(Self::of_inferred_time(field, test, number, intervals));
        }

        let operand = Some(test.operand().as_bytes().trim_ascii()).filter(|it| !it.is_empty());
        let equal = Self::of_values(field, [operand], test.collation(), number, section);
        if matches!(test.test(), Test::Equal | Test::Missing) {
            return equal;
        }

        let range = if field.is_descending() {
            test.descending_sort_key_range()
        } else {
            test.sort_key_range()
        };
        let exact = equal.filter(|equal| equal.proven_tests != 0);
        let proven_tests = exact.as_ref().map_or(0, |exact| exact.proven_tests);

        let mut intervals = match (test.test(), exact) {
            (Test::NotEqual, Some(mut exact)) => {
                let excluded = exact.intervals.pop()?;
                vec![range.start..excluded.start, excluded.end..range.end]
            }
            (Test::NotEqual, None) => vec![range],
            // Each collation has its own order of strings.
            _ if test.collation() != field.collation() && operand.is_some_and(has_strings) => {
                return None;
            }
            _ => vec![range],
        };
        intervals.retain(|interval| !interval.is_empty());

        Some(Self::of_ranges(intervals, proven_tests))
    }

    fn of_inferred_time(
        field: &Field,
        test: &FieldTest,
        number: usize,
        intervals: Vec<Interval>,
    ) -> Self {
        if field.collation() != Collation::Time {
            return Self { time_tests: vec![test.clone()], ..Self::of_ranges(intervals, 0) };
        }

        // The key of the operand's text is longer than that of its instant.
        let is_exact = test.operand().len() < SORT_KEY_BYTES_MAX && number < u64::BITS as usize;
        Self::of_ranges(intervals, if is_exact { 1 << number } else { 0 })
    }

    const fn of_ranges(intervals: Vec<Interval>, proven_tests: u64) -> Self {
        Self {
            intervals,
            is_points: false,
            proven_tests,
            has_containers: false,
            may_repeat: false,
            time_tests: Vec::new(),
        }
    }

    /// Returns the constraint that the field equals one of `values`, where `None` means missing.
    fn of_values<'v>(
        field: &Field,
        values: impl IntoIterator<Item = Option<&'v [u8]>>,
        collation: Collation,
        test_number: usize,
        section: Section,
    ) -> Option<Self> {
        let mut intervals = Vec::new();
        let mut is_exact = test_number < u64::BITS as usize;
        let mut has_containers = false;

        for value in values {
            // Any collation finds one exact spelling, but not all that another collation equates.
            let collation_differs =
                collation != field.collation() && value.is_some_and(has_strings);
            if collation_differs && collation != Collation::Sensitive {
                return None;
            }

            let mut key = Vec::with_capacity(64);
            match section {
                Section::Ordinary => field.push_sort_key(value, &mut key),
                Section::Hashed => field.push_hashed_key(value, &mut key),
            }

            is_exact &= !collation_differs && is_exact_sort_key(&key);
            has_containers |= value.is_some_and(is_container);
            intervals.push(point(key));
        }

        intervals.sort_unstable_by(|a, b| a.start.cmp(&b.start));
        intervals.dedup();

        is_exact |= injected_bugs::is(Bug::TrustedInexactKey);
        let proven_tests = if is_exact { 1 << test_number } else { 0 };
        Some(Self { is_points: true, has_containers, ..Self::of_ranges(intervals, proven_tests) })
    }

    fn intersect(self, other: Self) -> Self {
        let mut intervals = Vec::new();
        for ours in &self.intervals {
            let first = other.intervals.partition_point(|theirs| theirs.end <= ours.start);
            for theirs in other.intervals[first..].iter().take_while(|it| it.start < ours.end) {
                let start = std::cmp::max(&ours.start, &theirs.start);
                let end = std::cmp::min(&ours.end, &theirs.end);
                intervals.push(start.clone()..end.clone());
            }
        }

        Self {
            intervals,
            is_points: self.is_points || other.is_points,
            proven_tests: self.proven_tests | other.proven_tests,
            has_containers: self.has_containers || other.has_containers,
            may_repeat: self.may_repeat || other.may_repeat,
            time_tests: [self.time_tests, other.time_tests].concat(),
        }
    }
}

fn point(key: Vec<u8>) -> Interval {
    let end = [&key[..], &[SORT_KEY_END]].concat();
    key..end
}

/// True if the JSON text `value` is a string, or may contain strings.
fn has_strings(value: &[u8]) -> bool {
    is_container(value) || value.trim_ascii_start().starts_with(b"\"")
}
