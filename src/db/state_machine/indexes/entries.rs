//! Derives the entries that a document has in one index. The result is a stored format.
//!
//! An entry is identified by its **term**: one key for each field, after [`HASHED`] if the entry is
//! in the hashed section. A document's reverse row holds its terms in ascending order.

use std::collections::BTreeSet;

use kvstore_core::cluster::{INDEX_FIELDS_MAX, IndexDefinition};
use kvstore_json::{Field, SORT_KEY_OVERFLOW, elements, is_container, select};
use kvstore_storage::util::coding::put_varint;
use smallvec::SmallVec;

use super::rows::{HASHED, IndexFormat, ShardIndex, split_sort_keys};
use crate::injected_bugs::{self, Bug};

/// An array with more distinct elements gets an overflow entry instead of an entry for each element.
pub const ELEMENTS_MAX: usize = 128;

/// An array also overflows if its entries and their terms in the reverse row would exceed this size.
pub(super) const ELEMENT_ROWS_BYTES_MAX: usize = 16 << 10;

/// An upper bound on the prefix and the header of an index row.
pub(super) const ROW_BYTES: usize = 32;

/// Hashing a value or encoding its elements is charged like this many passes that only skip it.
const CONTAINER_PASSES: usize = 3;

/// The entries of one document in one index.
#[derive(Default)]
pub(super) struct DocumentEntries {
    /// The concatenated terms. A document without terms has no reverse row.
    pub(super) terms: Vec<u8>,
    /// The work of an element index for hashes and elements, in parsed bytes. Other indexes are not
    /// charged for hashes, because an upgrade must not make them reject a write that they accepted.
    pub(super) container_bytes: usize,
    /// The length of the ordinary entry's last sort key, or `None` in an element index.
    last_key_bytes: Option<usize>,
}

/// The keys that all terms of one section share.
#[derive(Default)]
struct SharedKeys {
    bytes: Vec<u8>,
    /// The offset at which an element's key belongs.
    element_start: usize,
    last_start: usize,
}

impl DocumentEntries {
    /// Derives the entries of the document `key`. `json` is `None` for a raw value.
    pub(super) fn new(index: &ShardIndex, key: &[u8], json: Option<&[u8]>) -> Self {
        let fields = index.definition.stored_fields();
        let parts: SmallVec<_, INDEX_FIELDS_MAX> = fields
            .iter()
            .map(|field| (field, json.and_then(|json| select(json, field.pointer()))))
            .collect();

        let mut container_bytes = 0;
        let mut is_hashed = false;
        if index.format != IndexFormat::Version4 {
            for (field, part) in &parts {
                let Some(container) = part.filter(|part| is_container(part)) else { continue };
                container_bytes += CONTAINER_PASSES * container.len();
                is_hashed |= !field.is_each() && !injected_bugs::is(Bug::MissingHashedEntry);
            }
        }

        let ordinary = SharedKeys::new(&[], &parts, Field::push_sort_key);
        let hashed = is_hashed.then(|| SharedKeys::new(&[HASHED], &parts, Field::push_hashed_key));

        if let Some(&(field, array)) = parts.iter().find(|(field, _)| field.is_each()) {
            let sections: Vec<_> = std::iter::once(ordinary).chain(hashed).collect();
            let terms = array.map_or_default(|array| element_terms(key, field, array, &sections));
            return Self {
                container_bytes: container_bytes + terms.len(),
                terms,
                last_key_bytes: None,
            };
        }

        let last_key_bytes = Some(ordinary.bytes.len() - ordinary.last_start);
        let mut terms = ordinary.bytes;
        terms.extend(hashed.unwrap_or_default().bytes);
        Self { terms, container_bytes: 0, last_key_bytes }
    }

    /// Returns the value of the entry with `term`, which only release 0.4.0 reads.
    pub(super) fn value(&self, term: &[u8]) -> Vec<u8> {
        let mut value = Vec::new();
        if let Some(bytes) = self.last_key_bytes.filter(|_| !term.starts_with(&[HASHED])) {
            put_varint(&mut value, bytes as u64);
        }
        value
    }
}

impl SharedKeys {
    fn new(
        marker: &[u8],
        parts: &[(&Field, Option<&[u8]>)],
        push_key: impl Fn(&Field, Option<&[u8]>, &mut Vec<u8>),
    ) -> Self {
        let mut keys = Self { bytes: Vec::with_capacity(64), ..Self::default() };
        keys.bytes.extend_from_slice(marker);

        for &(field, part) in parts {
            keys.last_start = keys.bytes.len();
            if field.is_each() {
                keys.element_start = keys.bytes.len();
            } else {
                push_key(field, part, &mut keys.bytes);
            }
        }
        keys
    }
}

/// True if the index has a field with `each`.
pub(super) fn has_elements(definition: &IndexDefinition) -> bool {
    definition.expressions().iter().any(Field::is_each)
}

/// Splits the value of a reverse row. A malformed rest counts as one term, so that a write replaces
/// a faulty row instead of stopping the shard.
pub(super) fn split_terms<'a>(index: &ShardIndex, mut terms: &'a [u8]) -> SmallVec<&'a [u8], 2> {
    let mut split = SmallVec::new();
    while !terms.is_empty() {
        let keys = terms.strip_prefix(&[HASHED]).unwrap_or(terms);
        let rest = split_sort_keys(keys, index.definition.fields().len()).unwrap_or_default().1;
        split.push(&terms[..terms.len() - rest.len()]);
        terms = rest;
    }
    split
}

/// Returns a term for each section and each distinct element of `array`, or the overflow terms.
fn element_terms(key: &[u8], field: &Field, array: &[u8], sections: &[SharedKeys]) -> Vec<u8> {
    let mut distinct = BTreeSet::new();
    let mut element_key = Vec::new();
    let mut bytes = 0;
    for element in elements(array) {
        element_key.clear();
        field.push_hashed_key(Some(element), &mut element_key);
        if distinct.contains(&element_key) {
            continue;
        }

        for shared in sections {
            bytes += ROW_BYTES + key.len() + 2 * (shared.bytes.len() + element_key.len());
        }
        if distinct.len() == ELEMENTS_MAX || bytes > ELEMENT_ROWS_BYTES_MAX {
            if !injected_bugs::is(Bug::MissingOverflowEntry) {
                distinct = BTreeSet::from([vec![SORT_KEY_OVERFLOW]]);
            }
            break;
        }
        distinct.insert(element_key.clone());
    }

    let mut terms = Vec::new();
    for shared in sections {
        let (before, after) = shared.bytes.split_at(shared.element_start);
        for element_key in &distinct {
            terms.extend_from_slice(before);
            terms.extend_from_slice(element_key);
            terms.extend_from_slice(after);
        }
    }
    terms
}
