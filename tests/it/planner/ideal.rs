//! The cost of ideal plans, in index entries. It comes from the model alone, so it
//! also exposes an executor that is equally slow with every index.

use super::model::{
    Collation, Documents, Field, Index, Json, Operator, Part, Query, Row, SORTED_STRING_BYTES, Test,
};

/// An array with more distinct elements has an overflow entry, which every lookup examines.
pub(super) const ELEMENTS_MAX: usize = 128;

/// The cost of examining a document, in index entries.
pub(super) const DOCUMENT_COST: usize = 4;

/// The cost of starting to read one range of an index, in index entries.
const SEEK_COST: usize = 16;

/// The seeks that the planner's head start pays for. The bounds have a constant for those.
const FREE_SEEKS: usize = 8;

/// The most combinations of values whose entries the store merges, and the most that it looks up.
const MERGED_RANGES_MAX: usize = 64;
const RANGES_MAX: usize = 256;

/// The part of a query's results that a client reads.
pub(super) struct Demand<'a> {
    query: &'a Query,
    documents: &'a Documents,
    /// The last result, unless the client reads to the end.
    last: Option<Row<'a>>,
    /// The number of pages that the results fill.
    pub(super) pages: usize,
}

impl<'a> Demand<'a> {
    pub(super) fn new(query: &'a Query, documents: &'a Documents, results: &[Row<'a>]) -> Self {
        let last = query.wanted.and_then(|wanted| results.get(wanted - 1)).copied();
        let read = query.wanted.unwrap_or(usize::MAX).min(results.len() + 1);
        Self { query, documents, last, pages: query.limit.map_or(1, |limit| read.div_ceil(limit)) }
    }

    /// Returns the cost without an index, or `None` if the query needs one.
    pub(super) fn scan_cost(&self) -> Option<usize> {
        let rows = self.documents.iter().filter(|row| self.query.covers(row.0));
        self.query
            .sort
            .is_empty()
            .then(|| DOCUMENT_COST * rows.filter(|row| self.reaches(*row)).count())
    }

    /// Returns the cost with `index`, or `None` if the store need not be able to use the index.
    pub(super) fn index_cost(&self, index: &Index) -> Option<usize> {
        let query = self.query;
        let scope = index.scope(&query.prefix)?;

        let leading = &index.fields[..index.fields.len().checked_sub(query.sort.len())?];
        let mut tests: Vec<_> = leading.iter().map_while(|it| self.lookup(it)).collect();
        let rest = &index.fields[tests.len()..];
        if let Some(next) = rest.first() {
            tests.extend(self.tests_of(next).filter(|it| Operator::BOUNDS.contains(&it.operator)));
        }

        let fits = if query.sort.is_empty() { !tests.is_empty() } else { self.is_sorted_by(rest) };
        let ranges: usize = tests.iter().copied().map(ranges).product();
        if !fits || ranges > MERGED_RANGES_MAX || rest.iter().any(|field| field.is_each) {
            return None;
        }

        let has_entry = |(key, document): &Row<'_>| {
            key.starts_with(scope) && tests.iter().all(|test| self.is_candidate(test, document))
        };
        let entries: Vec<_> = self.documents.iter().filter(has_entry).collect();
        let reached: Vec<_> = entries.iter().filter(|row| self.reaches(**row)).collect();
        let fetched = reached.iter().filter(|row| query.covers(row.0)).count();

        let examined = match (query.sort.is_empty(), rest.is_empty()) {
            (false, _) => reached.len(),
            (true, true) => fetched,
            // The entries are not in key order, so each page needs all of them.
            (true, false) => entries.len() * self.pages,
        };
        Some(examined + DOCUMENT_COST * fetched)
    }

    /// Returns the cost of finding each combination of values in `index`, which `explain` omits. It
    /// can exceed the cost of scanning a small key range.
    pub(super) fn seek_cost(&self, index: &Index) -> usize {
        let lookups = index.fields.iter().map_while(|field| self.lookup(field));
        let seeks = lookups.map(ranges).product::<usize>().min(RANGES_MAX);
        SEEK_COST * seeks.saturating_sub(FREE_SEEKS)
    }

    fn reaches(&self, row: Row<'_>) -> bool {
        self.last.is_none_or(|last| self.query.order(row, last).is_le())
    }

    fn tests_of(&self, field: &Field) -> impl Iterator<Item = &'a Test> {
        let collation = self.query.collation(field.name);
        self.query.tests.iter().filter(move |test| {
            let tested = if test.infers_time(collation) { Collation::Time } else { collation };
            test.name == field.name && tested == field.collation
        })
    }

    /// Returns a test that limits `field` to a set of values.
    fn lookup(&self, field: &Field) -> Option<&'a Test> {
        self.tests_of(field).find(|test| match test.operator {
            Operator::Contains | Operator::ContainsAny => field.is_each,
            Operator::Equal | Operator::Missing | Operator::OneOf => !field.is_each,
            _ => false,
        })
    }

    /// True if `fields` are the query's ordering or its opposite.
    fn is_sorted_by(&self, fields: &[Field]) -> bool {
        let sort = &self.query.sort;
        let is_flipped = |at: usize| fields[at].is_descending != sort[at].is_descending;
        let agrees = |at: usize| {
            fields[at].name == sort[at].name
                && fields[at].collation == self.query.collation(sort[at].name)
                && is_flipped(at) == is_flipped(0)
        };
        fields.len() == sort.len() && (0..sort.len()).all(agrees)
    }

    /// True if the index entries of `document` do not show that it fails `test`.
    fn is_candidate(&self, test: &Test, document: &Json) -> bool {
        let collation = self.query.collation(test.name);
        let part = document.member(test.name, collation);
        let operand = test.operand.value(collation);

        // Hashes distinguish arrays and objects, but only a query without an ordering must use them.
        let is_tie = |left: &Part, right: &Part| {
            (matches!(left, Part::Text(_)) || !self.query.sort.is_empty())
                && left != right
                && left.sort_order(right).is_eq()
        };
        test.passes(document, collation)
            || match test.operator {
                Operator::Missing => false,
                Operator::OneOf => operand.elements().iter().any(|it| is_tie(part, it)),
                Operator::Contains | Operator::ContainsAny
                    if part.elements().len() > ELEMENTS_MAX =>
                {
                    true
                }
                Operator::Contains => part.elements().iter().any(|it| is_tie(it, operand)),
                Operator::ContainsAny => part
                    .elements()
                    .iter()
                    .any(|element| operand.elements().iter().any(|it| is_tie(element, it))),
                _ => is_tie(part, operand) || (part == operand && is_truncated(part)),
            }
    }
}

fn ranges(test: &Test) -> usize {
    match test.operator {
        Operator::OneOf => test.operand.value(Collation::Exact).elements().len().max(1),
        Operator::Contains => 2,
        Operator::ContainsAny => test.operand.value(Collation::Exact).elements().len() + 1,
        _ => 1,
    }
}

const fn is_truncated(part: &Part) -> bool {
    matches!(part, Part::Text(text) if text.len() >= SORTED_STRING_BYTES)
}
