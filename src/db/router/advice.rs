//! Recommends the index that a query lacks.
//!
//! A cluster has few indexes, so the recommendation should serve the same query of every tenant, but
//! cover no other collection. `fields.rs` chooses the fields, and `layout.rs` the keys. The stored keys
//! are not consulted, because the client may not be allowed to learn about them.
//!
//! A list with n optional filters has 2^n queries for each ordering, so they must share indexes. An
//! ordering gets at most two: one that starts with the filters of its first query, and one without
//! filters, which serves all other queries. A plan recommends only an index that starts with a field
//! with which no usable index starts, so each filter adds at most one more.

mod fields;
mod layout;
#[cfg(test)]
mod tests;

use kvstore_core::cluster::{INDEXES_MAX, INDEXES_PER_KEY_MAX, IndexDefinition, IndexLimit};
use kvstore_core::error::{Error, Reason};
use kvstore_json::Field;
use kvstore_storage::engine::KeyRange;

use self::layout::{Coverage, Scope, common_prefix};
use super::query::Query;
use super::selection::Selection;
use crate::state_machine::indexes::ShardCatalog;

/// The length to which the name of an index is shortened, which leaves space for a number.
const NAME_BYTES: usize = 60;

/// The part of a name that may describe the keys.
const NAME_KEYS_BYTES: usize = 24;

/// What to drop at a limit if the recommended index replaces no other.
const ANY_INDEX: &str = "one of them (see `kvstore index list`)";

/// The index that would avoid a scan.
pub(super) struct ScanAdvice {
    /// The bare command, which the console and scripts parse.
    pub(super) command: String,
    /// What to consider before running the command, as a clause that follows the scan's reason.
    pub(super) remark: Option<String>,
}

/// Returns the error for an ordered query that no index fits.
pub(super) fn missing_index(catalog: &ShardCatalog, query: &Query, selection: &Selection) -> Error {
    let fields = selection.sort_fields().iter().map(|it| format!("{:?}", it.pointer().as_str()));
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
    let existing = definitions(catalog);
    let fields = ordering_fields(&existing, query.range(), selection);
    let index = match recommend(&existing, query.range(), selection, &fields) {
        Ok(index) => index,
        Err(why) => return Error::new(reason, format!("{problem}, but {why}")),
    };

    let command = index.create_command();
    let replaced = replaced_names(&existing, &index, selection);
    let Some(limit) = IndexLimit::exceeded_by(&index, &existing) else {
        let remark = replaced.map(|names| format!("it replaces {names}"));
        let omits_filters = fields != fields::choose(selection, &[]);
        let remark = remark.or_else(|| {
            omits_filters.then(|| "it serves this ordering with any filter".to_owned())
        });
        let remark = remark.or_else(|| layout_remark(&index, query.range(), selection));
        let remark = remark.map_or_default(|text| format!(" ({text})"));
        let message = format!("{problem}; create one{remark} with: {command}");
        return Error::new(reason, message).with("command", command);
    };

    let (max, unit) = describe_limit(&limit);
    let dropped = replaced.map(|names| format!("{names}, which this index replaces"));
    let dropped = dropped.or_else(|| {
        let name = same_ordering(&existing, query.range(), selection)?.name();
        Some(format!("{name}, whose ordering this index also serves"))
    });
    let dropped = dropped.as_deref().unwrap_or(ANY_INDEX);
    let message = format!(
        "{problem}, but the limit of {max} {unit} is reached; drop {dropped}, and then run: {command}"
    );
    Error::new(reason, message).with("command", command).with("limit", unit).with("max", max)
}

/// Chooses the fields for an ordered query that fails. They omit the filters if the ordering has been
/// used with other filters, or if the keys have no index to spare for a second query.
fn ordering_fields(
    existing: &[&IndexDefinition],
    range: KeyRange<'_>,
    selection: &Selection,
) -> Vec<Field> {
    let is_last = covering(existing, range).count() + 1 >= INDEXES_PER_KEY_MAX;
    if is_last || same_ordering(existing, range, selection).is_some() {
        return selection.sort_fields().to_vec();
    }
    fields::choose(selection, &[])
}

/// Returns the index with the most fields that provides the query's ordering to this client, given
/// suitable filters.
fn same_ordering<'a>(
    existing: &[&'a IndexDefinition],
    range: KeyRange<'_>,
    selection: &Selection,
) -> Option<&'a IndexDefinition> {
    let same = covering(existing, range).filter(|(index, scope_bytes)| {
        *scope_bytes >= selection.readable_from
            && index.stored_fields().ends_with(selection.sort_fields())
    });
    same.map(|(index, _)| index).max_by_key(|index| index.stored_fields().len())
}

/// Returns the indexes that cover `range`, each with the length of its scope.
fn covering<'a>(
    existing: &[&'a IndexDefinition],
    range: KeyRange<'_>,
) -> impl Iterator<Item = (&'a IndexDefinition, usize)> {
    let shared = common_prefix(range).as_bytes();
    existing.iter().filter_map(move |index| Some((*index, index.scope(shared)?.len())))
}

/// Recommends an index for a scanned query, unless no index would help or a `usable` index already
/// starts with the same fields.
pub(super) fn for_scan(
    catalog: &ShardCatalog,
    query: &Query,
    selection: &Selection,
    usable: &[&IndexDefinition],
) -> Option<ScanAdvice> {
    // A scan was cheaper than the usable indexes, so the tests of their first fields exclude too little.
    let unselective: Vec<_> = usable.iter().map(|index| &index.fields()[0]).collect();
    let wanted = fields::choose(selection, &unselective);
    let all = fields::choose(selection, &[]);
    let suffices = |index: &&IndexDefinition| {
        [&wanted, &all].into_iter().any(|wanted| {
            let leading = index.stored_fields().get(..wanted.len()).unwrap_or_default();
            wanted.iter().all(|field| fields::contains(leading, field))
        })
    };
    if wanted.is_empty() || usable.iter().any(suffices) {
        return None;
    }

    let existing = definitions(catalog);
    let index = recommend(&existing, query.range(), selection, &wanted).ok()?;
    let remark = scan_remark(&existing, &index, query.range(), selection);
    Some(ScanAdvice { command: index.create_command(), remark })
}

/// Returns the remark that [`with_advice`] would make, worded to stand apart from the command.
fn scan_remark(
    existing: &[&IndexDefinition],
    index: &IndexDefinition,
    range: KeyRange<'_>,
    selection: &Selection,
) -> Option<String> {
    let replaced = replaced_names(existing, index, selection);
    let Some(limit) = IndexLimit::exceeded_by(index, existing) else {
        let remark = replaced.map(|names| format!("the advised index replaces {names}"));
        return remark.or_else(|| layout_remark(index, range, selection));
    };

    let (max, unit) = describe_limit(&limit);
    let dropped = replaced.map(|names| format!("{names}, which the advised index replaces"));
    let dropped = dropped.as_deref().unwrap_or(ANY_INDEX);
    Some(format!("the limit of {max} {unit} is reached, so first drop {dropped}"))
}

/// Returns the maximum and the unit of `limit`.
const fn describe_limit(limit: &IndexLimit) -> (usize, &'static str) {
    match limit {
        IndexLimit::Total => (INDEXES_MAX, "indexes"),
        IndexLimit::PerKey(_) | IndexLimit::Complexity => (INDEXES_PER_KEY_MAX, "indexes per key"),
    }
}

fn definitions(catalog: &ShardCatalog) -> Vec<&IndexDefinition> {
    catalog.indexes.iter().map(|index| &*index.definition).collect()
}

/// Returns an index with `fields` that covers the query, and stays within the limits if that is possible.
fn recommend(
    existing: &[&IndexDefinition],
    range: KeyRange<'_>,
    selection: &Selection,
    fields: &[Field],
) -> Result<IndexDefinition, String> {
    let shared = common_prefix(range);
    if shared.len() < selection.readable_from {
        return Err(format!(
            "every index for this range needs read permission on all keys with the prefix {shared:?}; query each readable prefix separately"
        ));
    }

    let scope = Scope::new(shared, selection.readable_from);
    let define = |coverage: Coverage<'_>| define(coverage, fields, existing);

    // From the widest to the narrowest, which overlaps with the fewest indexes.
    let coverages = [
        scope.widened(existing, fields),
        scope.widened(&[], fields),
        Coverage::Prefix(scope.prefix, None),
        Coverage::Prefix(shared, None),
    ];
    let mut candidates: Vec<_> = coverages.into_iter().filter_map(|it| define(it).ok()).collect();
    candidates.dedup();

    // `shop/orders` names a collection even without its delimiter, so do not cover all of `shop/`.
    if layout::is_plural(&shared[scope.prefix.len()..]) {
        candidates.retain(|index| index.prefix() != scope.prefix);
    }

    // If the range's own keys are at the limit, every candidate needs one of their indexes dropped.
    for dropped in [None, covering(existing, range).next().map(|(index, _)| index)] {
        let fits = |index: &&IndexDefinition| {
            let mut kept = existing.to_vec();
            kept.retain(|other| Some(*other) != dropped && !replaces(index, other));
            matches!(IndexLimit::exceeded_by(index, &kept), None | Some(IndexLimit::Total))
        };
        if let Some(index) = candidates.iter().find(fits) {
            return Ok(index.clone());
        }
    }
    define(Coverage::Prefix(shared, None))
}

fn define(
    coverage: Coverage<'_>,
    fields: &[Field],
    existing: &[&IndexDefinition],
) -> Result<IndexDefinition, String> {
    let expressions: Vec<_> = fields.iter().map(Field::to_string).collect();
    let name = |keys: &str| unused_name(existing, keys, fields);

    match coverage {
        Coverage::Prefix(prefix, partition) => {
            IndexDefinition::new(&name(prefix), prefix, &expressions, partition)
        }
        Coverage::Pattern(pattern) => {
            IndexDefinition::with_pattern(&name(pattern.as_str()), pattern, &expressions)
        }
    }
}

/// True if `index` serves all queries of `other` equally well.
fn replaces(index: &IndexDefinition, other: &IndexDefinition) -> bool {
    index.stored_fields() == other.stored_fields() && layout::includes(index, other)
}

/// Lists the indexes that `index` replaces, if there are any and the client may see them.
fn replaced_names(
    existing: &[&IndexDefinition],
    index: &IndexDefinition,
    selection: &Selection,
) -> Option<String> {
    let replaced = existing.iter().filter(|other| replaces(index, other));
    let names: Vec<_> = replaced.map(|other| other.name()).collect();
    let is_readable = index.prefix().len() >= selection.readable_from;
    (is_readable && !names.is_empty()).then(|| names.join(" and "))
}

/// Describes how another index could suit the application better than the guessed `index`.
fn layout_remark(
    index: &IndexDefinition,
    range: KeyRange<'_>,
    selection: &Selection,
) -> Option<String> {
    let shared = common_prefix(range);
    let scope = Scope::new(shared, selection.readable_from);
    let Some(rule) = scope.rule else {
        let remark = "to share an index among tenants, end their prefixes with a delimiter";
        return (selection.readable_from > 0).then(|| remark.to_owned());
    };

    let rest = &shared[scope.prefix.len()..];
    if layout::is_plural(rest) && index.prefix() != shared {
        let end = rule.delimiter;
        return Some(format!("to index only {rest:?}, end the query's prefix with \"{end}\""));
    }

    let may_be_tenant = index.partition().is_none() && rule.segments > 1;
    let remark = "if a segment names one of many tenants, use --pattern with * in its place";
    may_be_tenant.then(|| remark.to_owned())
}

/// Derives a name from the whole definition, so that recommendations rarely collide even if they are
/// collected before any of them is followed.
fn unused_name(existing: &[&IndexDefinition], keys: &str, fields: &[Field]) -> String {
    let keys = hyphenated(keys);
    let mut keys = keys.as_str();
    while keys.len() > NAME_KEYS_BYTES {
        keys = keys.split_once('-').map_or(&keys[..NAME_KEYS_BYTES], |(_, rest)| rest);
    }

    let describe = |field: &Field| {
        if field.is_descending() { format!("{field} desc") } else { field.to_string() }
    };
    let fields: Vec<_> = fields.iter().map(describe).collect();
    let mut stem = hyphenated(&format!("{keys} by {}", fields.join(" ")));
    stem.truncate(NAME_BYTES);

    let is_free = |name: &String| existing.iter().all(|index| index.name() != name);
    let numbered = (2..=existing.len() + 1).map(|number| format!("{stem}-{number}"));
    let name = std::iter::once(stem.clone()).chain(numbered).find(is_free);
    name.expect("there are more names than indexes")
}

/// Joins the ASCII words of `text` with hyphens.
fn hyphenated(text: &str) -> String {
    let words = text.split(|it: char| !it.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
    words.collect::<Vec<_>>().join("-")
}
