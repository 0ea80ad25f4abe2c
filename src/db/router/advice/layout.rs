//! Guesses which segments of a key prefix vary between tenants.
//!
//! The **collection** is the last segment that does not look like an id. A wildcard in its place would
//! spend the per-key limit of all collections, whereas a missing wildcard costs only one more index,
//! after which the catalog shows the mistake. The guess therefore keeps the collection and the first
//! segment, until indexes on the same fields differ in them.

use kvstore_core::cluster::{IndexDefinition, KeyGroups, KeyPattern};
use kvstore_core::types::beyond_prefix;
use kvstore_json::Field;
use kvstore_storage::engine::KeyRange;

const WILDCARD: &str = "*";

/// The characters that usually separate segments, the most common first. Other punctuation, such as
/// `-`, also occurs within names and dates.
const DELIMITERS: [char; 4] = ['/', ':', '|', '#'];

/// Segments that the name of a tenant usually follows, also in the plural.
const OWNERS: [&str; 9] =
    ["account", "client", "customer", "org", "project", "team", "tenant", "user", "workspace"];

/// A supposed collection becomes a wildcard once this many of its siblings have the same index.
const SIBLINGS_MIN: usize = 2;

/// As [`SIBLINGS_MIN`], for a collection that is a plural or follows an id.
const EVIDENT_SIBLINGS_MIN: usize = 8;

/// The keys of a recommended index, and its partitions.
pub(super) enum Coverage<'a> {
    Prefix(&'a str, Option<KeyGroups>),
    Pattern(KeyPattern),
}

/// The keys whose entries a query examines in the recommended index.
pub(super) struct Scope<'a> {
    pub(super) prefix: &'a str,
    /// The rule that makes `prefix` a partition, unless `prefix` ends within a segment.
    pub(super) rule: Option<KeyGroups>,
    readable_from: usize,
}

/// The segments of a scope, with wildcards where they seem to vary.
struct Layout<'a> {
    segments: Vec<&'a str>,
    collection: usize,
    /// True if the collection is unlikely to be a tenant.
    is_evident: bool,
}

impl<'a> Scope<'a> {
    /// Returns the complete segments of `shared`, or all of it if the client may not read those.
    pub(super) fn new(shared: &'a str, readable_from: usize) -> Self {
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

    /// Returns the scope together with its counterparts in other tenants.
    pub(super) fn widened(&self, existing: &[&IndexDefinition], fields: &[Field]) -> Coverage<'a> {
        let peers = existing.iter().copied().filter(|index| index.stored_fields() == fields);
        let shared = peers.clone().map(|peer| shared_start(self.prefix, peer.prefix()));
        let shared = shared.max_by_key(|prefix| prefix.len());
        let Some(rule) = self.rule else {
            let shared = shared.filter(|it| it.len() >= self.readable_from.max(1));
            return Coverage::Prefix(shared.unwrap_or(self.prefix), None);
        };

        let mut layout = Layout::guess(self.prefix.split_terminator(rule.delimiter).collect());
        let covering = existing.iter().filter(|it| it.scope(self.prefix.as_bytes()).is_some());
        let patterns = covering.copied().filter(|index| index.pattern().is_some());
        for other in patterns.chain(peers.clone()).filter_map(|index| segments(index, rule)) {
            layout.merge_same_collection(&other);
        }
        layout.merge_siblings(peers.filter_map(|peer| segments(peer, rule)).collect());

        // A pattern cannot express `user:*/`, but a partitioned prefix can.
        let stem = shared.unwrap_or_default().trim_end_matches(char::is_alphanumeric);
        if layout.segments == [WILDCARD] && !stem.is_empty() {
            return Coverage::Prefix(stem, Some(rule));
        }

        let delimiter = rule.delimiter.to_string();
        let text = layout.segments.join(&delimiter) + &delimiter;
        let pattern = KeyPattern::new(&text, &delimiter);
        pattern.map_or(Coverage::Prefix(self.prefix, None), Coverage::Pattern)
    }
}

impl<'a> Layout<'a> {
    fn guess(mut segments: Vec<&'a str>) -> Self {
        let mut ids = vec![false; segments.len()];
        for (at, segment) in segments.iter().enumerate() {
            let follows_owner = at > 0 && !ids[at - 1] && is_owner(segments[at - 1]);
            let may_be_collection = at + 1 == segments.len() && is_plural(segment);
            ids[at] = looks_like_id(segment) || follows_owner && !may_be_collection;
        }

        let first = segments.iter().position(|it| !it.is_empty()).unwrap_or(0);
        let collection = (0..segments.len()).rfind(|&at| !ids[at] && !segments[at].is_empty());
        let collection = collection.unwrap_or(first);
        let follows_id = |at: usize| at > 0 && ids[at - 1];

        for (at, segment) in segments.iter_mut().enumerate() {
            // In `orgs/7/boards/web/cards/`, `boards` is an enclosing collection.
            let is_enclosing = (is_plural(segment) || is_owner(segment))
                && (at + 1 < collection || follows_id(at));
            let is_fixed = !ids[at] && (at == first || segment.is_empty() || is_enclosing);
            if at != collection && !is_fixed {
                *segment = WILDCARD;
            }
        }

        let is_evident = is_plural(segments[collection]) || follows_id(collection);
        Self { segments, collection, is_evident }
    }

    /// Includes `other` if it has the same collection, as `acme/orders/` and `globex/orders/` do.
    fn merge_same_collection(&mut self, other: &[&str]) {
        if other[self.collection] != self.segments[self.collection] {
            return;
        }
        for (segment, theirs) in self.segments.iter_mut().zip(other) {
            if *segment != *theirs {
                *segment = WILDCARD;
            }
        }
    }

    /// Takes the collection for a tenant if enough `peers` differ only in that segment.
    fn merge_siblings(&mut self, mut peers: Vec<Vec<&str>>) {
        let at = self.collection;
        peers.retain(|peer| {
            peer[..at] == self.segments[..at] && peer[at + 1..] == self.segments[at + 1..]
        });

        let singulars = peers.iter().filter(|peer| !is_plural(peer[at])).count();
        if peers.len() >= EVIDENT_SIBLINGS_MIN || !self.is_evident && singulars >= SIBLINGS_MIN {
            self.segments[at] = WILDCARD;
        }
    }
}

/// True if each scope of `other` is a partition of `index`.
pub(super) fn includes(index: &IndexDefinition, other: &IndexDefinition) -> bool {
    let both = |rule| segments(index, rule).zip(segments(other, rule));
    let Some((ours, theirs)) = index.partition().and_then(both) else { return false };

    other.prefix().starts_with(index.prefix())
        && ours.iter().zip(theirs).all(|(ours, theirs)| [WILDCARD, theirs].contains(ours))
}

/// Returns the segments of the scopes of `index`, if each scope is a partition under `rule`.
fn segments(index: &IndexDefinition, rule: KeyGroups) -> Option<Vec<&str>> {
    let text = index.pattern().map_or(index.prefix(), KeyPattern::as_str);
    let mut segments: Vec<_> = text.split(rule.delimiter).collect();
    let rest = segments.pop()?;

    let count = usize::from(rule.segments);
    let is_one_partition = rest.is_empty() && segments.len() == count;
    segments.resize(count, WILDCARD);
    index.partition().map_or(is_one_partition, |own| own == rule).then_some(segments)
}

/// True for `7`, `t17`, a UUID or an e-mail address, but not for `oauth2`. A segment with `*` counts
/// too, because only a wildcard can match it.
fn looks_like_id(segment: &str) -> bool {
    let digits = segment.bytes().filter(u8::is_ascii_digit).count();
    digits >= segment.len().clamp(1, 2) || segment.contains(['@', '*'])
}

fn is_owner(segment: &str) -> bool {
    let singular = segment.strip_suffix(['s', 'S']).unwrap_or(segment);
    OWNERS.iter().any(|owner| owner.eq_ignore_ascii_case(singular))
}

pub(super) fn is_plural(segment: &str) -> bool {
    segment.len() > 1 && segment.ends_with(['s', 'S'])
}

fn shared_start<'a>(text: &'a str, other: &str) -> &'a str {
    valid_start(&text.as_bytes()[..shared_bytes(text.as_bytes(), other.as_bytes())])
}

/// Returns the longest text with which all keys of `range` start.
pub(super) fn common_prefix(range: KeyRange<'_>) -> &str {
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
