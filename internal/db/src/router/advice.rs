//! Recommends the index that an ordered query lacks.
//!
//! The index should also serve the same query of other tenants, because a cluster has few indexes.
//! A key range does not show which segment names the tenant, so the first recommendation assumes that
//! all tenants share the first segment: `tenant/acme/` gets `--prefix tenant/ --segments 2`. If the
//! catalog already has such an index for other keys, as with `acme/orders/` and `globex/orders/`,
//! the recommendation covers both. The stored keys are not consulted, because the client may not be
//! allowed to learn about them.

use std::collections::BTreeSet;

use kvstore_json::{Field, Test};

use super::query::Query;
use super::selection::{Order, Selection};
use crate::cluster::{
    INDEX_FIELDS_MAX, INDEXES_MAX, INDEXES_PER_KEY_MAX, IndexDefinition, KeyGroups,
};
use crate::error::{Error, Reason};
use crate::state_machine::indexes::ShardCatalog;
use crate::storage::KeyRange;
use crate::types::beyond_prefix;

/// The length to which the fields are shortened in the name of an index.
const NAME_BYTES: usize = 48;

/// The largest set whose field is worth indexing, because each value needs its own scan.
const SET_VALUES_MAX: usize = 16;

/// The characters that usually separate segments, the most common first. Other punctuation, such as
/// `-`, also occurs within names and dates.
const DELIMITERS: [char; 4] = ['/', ':', '|', '#'];

/// Returns the error for an ordered query that no index fits.
pub(super) fn missing_index(catalog: &ShardCatalog, query: &Query, selection: &Selection) -> Error {
    let fields = ordering(selection).fields.iter().map(|it| format!("{:?}", it.pointer().as_str()));
    let fields = fields.collect::<Vec<_>>().join(", ");
    let problem = format!("ordering by {fields} needs an index that covers the key range");
    with_advice(Reason::FailedPrecondition, &problem, catalog, query, selection)
}

/// Returns an error that states `problem`, and ends with the command that makes the ordered query
/// work, or with the reason why there is none.
pub(super) fn with_advice(
    reason: Reason,
    problem: &str,
    catalog: &ShardCatalog,
    query: &Query,
    selection: &Selection,
) -> Error {
    let existing: Vec<_> = catalog.indexes.iter().map(|it| &*it.definition).collect();
    let index = match recommend(&existing, query.range(), selection) {
        Ok(index) => index,
        Err(why) => return Error::new(reason, format!("{problem}, but {why}")),
    };

    let command = index.create_command();
    let Some((max, unit)) = exceeded_limit(&existing, index.prefix()) else {
        let remark = remark(&existing, &index, selection.readable_from);
        let message = format!("{problem}; create one{remark} with: {command}");
        return Error::new(reason, message).with("command", command);
    };

    let message = format!(
        "{problem}, but the limit of {max} {unit} is reached; drop one of them (see `kvstore index list`), and then run: {command}"
    );
    Error::new(reason, message).with("command", command).with("limit", unit).with("max", max)
}

const fn ordering(selection: &Selection) -> &Order {
    selection.order.as_ref().expect("only an ordered query needs an index")
}

/// Returns an index that serves the query, and stays within the limits if that is possible.
fn recommend(
    existing: &[&IndexDefinition],
    range: KeyRange<'_>,
    selection: &Selection,
) -> Result<IndexDefinition, String> {
    let shared = common_prefix(range);
    if shared.len() < selection.readable_from {
        return Err(format!(
            "every index for this range needs read permission on all keys with the prefix {shared:?}; query each readable prefix separately"
        ));
    }

    let fields = fields(selection);
    let name = unused_name(existing, &fields);
    let expressions: Vec<_> = fields.iter().map(Field::to_string).collect();
    let scope = Scope::new(shared, selection.readable_from);
    let define = |prefix: &str| {
        let partition = scope.rule.filter(|_| prefix.len() < scope.prefix.len());
        IndexDefinition::new(&name, prefix, &expressions, partition)
    };

    let peers = existing.iter().filter(|index| index.stored_fields() == fields);
    let widened = peers.filter_map(|peer| scope.prefix_shared_with(peer)).max_by_key(|it| it.len());

    // A longer prefix overlaps with fewer indexes, so take the first that needs the fewest drops.
    let prefixes = widened.into_iter().chain([scope.first_segment(), scope.prefix, shared]);
    let best = prefixes.min_by_key(|prefix| full_prefixes(existing, prefix).len());
    define(best.expect("there are candidates"))
}

/// Returns the fields that the query limits to a few values, followed by those of its ordering.
fn fields(selection: &Selection) -> Vec<Field> {
    let sorted = &ordering(selection).fields;
    let tested_with = |test: Test| {
        let tests = selection.tests.iter().filter(move |it| it.test() == test);
        tests.map(|it| Field::from(it.pointer().clone()).with_case(it.case()))
    };

    let mut candidates: Vec<_> = tested_with(Test::Equal).collect();
    // Below cluster version 5, some nodes may be unable to use the other tests.
    if selection.has_options {
        let memberships = || selection.memberships.iter();
        let element = memberships().find(|it| !it.is_one_of());
        let set =
            memberships().find(|it| it.is_one_of() && it.operands().count() <= SET_VALUES_MAX);

        candidates.extend(element.map(|it| Field::each(it.pointer().clone()).with_case(it.case())));
        candidates.extend(set.map(|it| Field::from(it.pointer().clone()).with_case(it.case())));
        candidates.extend(tested_with(Test::Missing));
    }

    let mut fields = Vec::new();
    for field in candidates {
        let is_sorted = sorted.contains(&field) || sorted.contains(&field.clone().reversed());
        let is_valid = IndexDefinition::new("i", "", &[field.to_string()], None).is_ok();
        if is_valid && !is_sorted && !fields.contains(&field) {
            fields.push(field);
        }
    }

    fields.truncate(INDEX_FIELDS_MAX.saturating_sub(sorted.len()));
    fields.extend_from_slice(sorted);
    fields
}

/// The keys whose entries a query examines in the recommended index.
struct Scope<'a> {
    prefix: &'a str,
    /// The rule that makes `prefix` a partition, unless `prefix` ends within a segment.
    rule: Option<KeyGroups>,
    readable_from: usize,
}

impl<'a> Scope<'a> {
    /// Returns the complete segments of `shared`, or all of it if the client may not read those.
    fn new(shared: &'a str, readable_from: usize) -> Self {
        let delimited_by = |delimiter: char| {
            let ends = shared.match_indices(delimiter).map(|(at, _)| at + 1);
            let (end, segments) = ends.zip(1..=KeyGroups::SEGMENTS_MAX).last()?;
            let rule = Some(KeyGroups { delimiter, segments });
            (end >= readable_from).then(|| Self { prefix: &shared[..end], rule, readable_from })
        };

        let trailing = shared.chars().next_back().filter(|it| DELIMITERS.contains(it));
        let others = shared.chars().rev().filter(char::is_ascii_punctuation);
        let delimited = trailing.into_iter().chain(DELIMITERS).chain(others).find_map(delimited_by);
        delimited.unwrap_or(Self { prefix: shared, rule: None, readable_from })
    }

    /// Returns the prefixes of the scope that end with a segment, the shortest first.
    fn segment_prefixes(&self) -> impl Iterator<Item = &'a str> {
        let ends_segment = |character: char| {
            self.rule.is_some_and(|it| it.delimiter == character || DELIMITERS.contains(&character))
        };
        self.prefix.match_indices(ends_segment).map(|(at, _)| &self.prefix[..=at])
    }

    /// Returns the scope up to the end of its first segment that is not empty.
    fn first_segment(&self) -> &'a str {
        self.segment_prefixes().find(|prefix| prefix.len() > 1).unwrap_or(self.prefix)
    }

    /// Returns the prefix of an index that can also replace `peer`, if `peer` serves other keys with
    /// the same structure.
    fn prefix_shared_with(&self, peer: &IndexDefinition) -> Option<&'a str> {
        let Some(rule) = self.rule else {
            let bytes = shared_bytes(self.prefix.as_bytes(), peer.prefix().as_bytes());
            let prefix = valid_start(&self.prefix.as_bytes()[..bytes]);
            let is_readable = prefix.len() >= self.readable_from;
            return (is_readable && peer.partition().is_none()).then_some(prefix);
        };

        let shared = self.segment_prefixes().filter(|it| peer.prefix().starts_with(it)).last();
        has_scopes_of(peer, rule).then_some(shared.unwrap_or_default())
    }
}

/// True if each scope of `index` is a partition under `rule`.
fn has_scopes_of(index: &IndexDefinition, rule: KeyGroups) -> bool {
    let prefix = index.prefix().as_bytes();
    match index.partition() {
        Some(own) => own == rule,
        None => rule.group_of_prefix(prefix).is_some_and(|group| group.len() + 1 == prefix.len()),
    }
}

/// Returns what an administrator should know before creating `index`, in parentheses.
fn remark(existing: &[&IndexDefinition], index: &IndexDefinition, readable_from: usize) -> String {
    let prefix = index.prefix();
    let Some(rule) = index.partition() else {
        let is_for_one_user =
            readable_from > 0 && !prefix.ends_with(|it: char| it.is_ascii_punctuation());
        let remark = " (to share it among tenants, end their prefixes with a delimiter)";
        return if is_for_one_user { remark.to_owned() } else { String::new() };
    };

    let replaced = existing.iter().find(|other| {
        other.stored_fields() == index.stored_fields()
            && other.prefix().starts_with(prefix)
            && has_scopes_of(other, rule)
    });
    match replaced {
        Some(other) if prefix.len() >= readable_from => format!(" (it replaces {})", other.name()),
        Some(_) => String::new(),
        None => format!(" (omit --prefix if {prefix:?} is one of many tenants)"),
    }
}

/// Returns the limit that another index with `prefix` would exceed, and what the limit counts.
fn exceeded_limit(existing: &[&IndexDefinition], prefix: &str) -> Option<(usize, &'static str)> {
    // Dropping an index for the first limit also satisfies the second.
    if !full_prefixes(existing, prefix).is_empty() {
        return Some((INDEXES_PER_KEY_MAX, "indexes per key"));
    }
    (existing.len() >= INDEXES_MAX).then_some((INDEXES_MAX, "indexes"))
}

/// Returns the prefixes that overlap with `prefix`, and whose keys cannot have another index.
fn full_prefixes<'a>(existing: &[&'a IndexDefinition], prefix: &str) -> BTreeSet<&'a str> {
    let prefixes = || existing.iter().map(|index| index.prefix());
    let covering = |key: &str| prefixes().filter(|it| key.starts_with(it)).count();

    let overlapping = prefixes().filter(|it| it.starts_with(prefix) || prefix.starts_with(it));
    overlapping.filter(|key| covering(key) >= INDEXES_PER_KEY_MAX).collect()
}

fn unused_name(existing: &[&IndexDefinition], fields: &[Field]) -> String {
    let pointers = fields.iter().map(|field| field.pointer().as_str());
    let words = pointers.flat_map(|pointer| pointer.split(|it: char| !it.is_ascii_alphanumeric()));
    let words: Vec<_> = std::iter::once("by").chain(words.filter(|it| !it.is_empty())).collect();
    let mut stem = words.join("-");
    stem.truncate(NAME_BYTES);

    let is_free = |name: &String| existing.iter().all(|index| index.name() != name);
    let numbered = (2..=existing.len() + 1).map(|number| format!("{stem}-{number}"));
    let name = std::iter::once(stem.clone()).chain(numbered).find(is_free);
    name.expect("there are more names than indexes")
}

/// Returns the longest text with which all keys of `range` start.
fn common_prefix(range: KeyRange<'_>) -> &str {
    let end = range.end.unwrap_or_default();
    let shared = shared_bytes(range.start, end);

    // The end of the range of a prefix differs from that prefix in the last byte.
    let ends_range = |prefix: &&[u8]| beyond_prefix(prefix).is_some_and(|it| it[..] == *end);
    let longer = range.start.get(..=shared).filter(ends_range);
    valid_start(longer.unwrap_or(&range.start[..shared]))
}

fn shared_bytes(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

/// Returns `bytes` without an incomplete last character.
fn valid_start(bytes: &[u8]) -> &str {
    bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid())
}
