//! Range queries and their page tokens.
//!
//! A token is base64 (URL alphabet, no padding) of:
//!
//! | field | bytes | contents |
//! |---|---|---|
//! | version | 1 | `1`, or `2` for a snapshot read |
//! | query | 8 | xxh64 of the query's fields, little-endian |
//! | snapshot | 16 | the snapshot id; only in version 2 |
//! | last | 1 to 5122 | the last key or common prefix that was examined; in an ordered query, its position (`ordered.rs`) |
//! | check | 4 | crc32c of the preceding bytes, little-endian |
//!
//! A token is valid only for the query that produced it. Because it holds only a position, it
//! survives restarts and never expires, unless it refers to a snapshot.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kvstore_core::cluster::INDEX_FIELDS_MAX;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{KEY_BYTES_MAX, Key, beyond_prefix};
use kvstore_json::SORT_KEY_BYTES_MAX;
use kvstore_storage::engine::{Direction, KeyRange};
use kvstore_storage::util::coding::Cursor;
use uuid::Uuid;

use super::ordered::decode_position;
use super::selection::Selection;
use crate::injected_bugs::{self, Bug};

const TOKEN_VERSION: u8 = 1;
const TOKEN_OF_SNAPSHOT: u8 = 2;

/// Maximum length of an encoded position in an ordered query.
const POSITION_BYTES_MAX: usize = 2 + INDEX_FIELDS_MAX * SORT_KEY_BYTES_MAX + KEY_BYTES_MAX;

/// Maximum length of a valid token. Longer input is rejected without decoding.
const TOKEN_TEXT_MAX: usize = (1 + 8 + 16 + POSITION_BYTES_MAX + 4).div_ceil(3) * 4;

/// Bounds of one page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageLimits {
    /// Maximum number of items, at least 1.
    pub items: usize,
    /// Maximum key and value bytes. The first item is returned even if it is larger.
    pub bytes: usize,
}

/// A scan of a key range in one direction, from its start or from the end of a previous page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Query {
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    direction: Direction,
    keys_only: bool,
    fingerprint: u64,
    snapshot: Option<Uuid>,
    selection: Option<Arc<Selection>>,
    /// The encoded position after which an ordered query resumes. Empty for the first page.
    position: Vec<u8>,
    is_resumed: bool,
    /// Applies only to this node, and is not sent to peers.
    allows_encoded_items: bool,
}

impl Query {
    /// Selects the keys in `[start, end)` that begin with `prefix`. An empty string means
    /// unbounded.
    ///
    /// # Errors
    ///
    /// INVALID_RANGE when `end` is below `start`.
    pub fn new(
        start: &str,
        end: &str,
        prefix: &str,
        direction: Direction,
        keys_only: bool,
    ) -> Result<Self> {
        if !end.is_empty() && end < start {
            let message = format!(
                "end_key {end:?} is below start_key {start:?}; swap them, and set reverse for descending order"
            );
            return Err(Error::new(Reason::InvalidRange, message));
        }

        let mut hash = xxhash_rust::xxh64::Xxh64::new(u64::from(direction == Direction::Reverse));
        for text in [start, end, prefix] {
            hash.update(&(text.len() as u64).to_le_bytes());
            hash.update(text.as_bytes());
        }

        let mut start = start.as_bytes().to_vec();
        let mut end = (!end.is_empty()).then(|| end.as_bytes().to_vec());
        if !prefix.is_empty() {
            start = start.max(prefix.as_bytes().to_vec());
            end = end.into_iter().chain(beyond_prefix(prefix.as_bytes())).min();
        }

        Ok(Self {
            start,
            end,
            direction,
            keys_only,
            fingerprint: hash.digest(),
            snapshot: None,
            selection: None,
            position: Vec::new(),
            is_resumed: false,
            allows_encoded_items: false,
        })
    }

    /// Selects the keys in `[start, end)`, for internal reads. The query's page tokens cannot be
    /// used, because the query lacks the fingerprint that ties a token to its query.
    pub(super) const fn of_bounds(
        start: Vec<u8>,
        end: Option<Vec<u8>>,
        direction: Direction,
        keys_only: bool,
    ) -> Self {
        Self {
            start,
            end,
            direction,
            keys_only,
            fingerprint: 0,
            snapshot: None,
            selection: None,
            position: Vec::new(),
            is_resumed: false,
            allows_encoded_items: false,
        }
    }

    /// True if the query tests, projects or totals documents.
    pub(super) fn parses_documents(&self) -> bool {
        self.selection()
            .is_some_and(|it| it.has_tests() || !it.fields.is_empty() || it.aggregation.is_some())
    }

    /// True if the query is ordered by fields.
    pub(super) fn is_ordered(&self) -> bool {
        self.selection().is_some_and(|selection| selection.order.is_some())
    }

    /// True if `bytes` has the form of a sort key in the query's ordering.
    pub(super) fn is_sort_key(&self, bytes: &[u8]) -> bool {
        let order = self.selection().and_then(|selection| selection.order.as_ref());
        order.is_some_and(|order| order.is_sort_key(bytes))
    }

    /// True if the query's pages may have a tally.
    pub(super) fn may_tally(&self) -> bool {
        self.selection().is_some_and(|selection| selection.may_tally)
    }

    /// Records that one node is expected to read all shards of the next page.
    pub(super) fn expect_single_node(&mut self) {
        if let Some(selection) = &mut self.selection {
            Arc::make_mut(selection).is_single_node = true;
        }
    }

    /// Makes a count return each match as an item.
    pub(super) fn forbid_tally(&mut self) {
        if let Some(selection) = &mut self.selection {
            Arc::make_mut(selection).may_tally = false;
        }
    }

    /// True if this node has resumed the query after an earlier page.
    pub(super) const fn is_resumed(&self) -> bool {
        self.is_resumed
    }

    pub(super) const fn allows_encoded_items(&self) -> bool {
        self.allows_encoded_items
    }

    /// True if a token with `fingerprint` belongs to this query. `explain` and `index` give a plain
    /// query a selection without terms, which changes its fingerprint but not its results.
    fn accepts(&self, fingerprint: u64) -> bool {
        let without_terms = |plain| fingerprint_of(&Selection::default(), plain);
        fingerprint == self.fingerprint
            || fingerprint == without_terms(self.fingerprint)
            || without_terms(fingerprint) == self.fingerprint
    }

    /// Returns the sort key and the key after which an ordered query resumes, unless this is its
    /// first page.
    pub(super) fn ordered_after(&self) -> Option<(&[u8], &[u8])> {
        decode_position(&self.position)
    }

    /// Returns the encoded form of [`Self::ordered_after`].
    pub(super) fn position(&self) -> &[u8] {
        &self.position
    }

    /// Returns the common prefix that the query reports in place of `key`, if any.
    pub(super) fn common_prefix<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        self.selection()?.common_prefix(key)
    }

    /// The range that remains to be returned. The range of an ordered query never narrows.
    pub fn range(&self) -> KeyRange<'_> {
        KeyRange::new(&self.start, self.end.as_deref())
    }

    /// The order of the items.
    pub const fn direction(&self) -> Direction {
        self.direction
    }

    /// True if values are left out.
    pub const fn keys_only(&self) -> bool {
        self.keys_only
    }

    /// The snapshot that the query reads from, if any.
    pub const fn snapshot(&self) -> Option<Uuid> {
        self.snapshot
    }

    /// Makes the query read from the snapshot `id`.
    #[must_use]
    pub const fn within(mut self, id: Uuid) -> Self {
        self.snapshot = Some(id);
        self
    }

    /// Returns the token that resumes after the key `last`.
    pub fn token(&self, last: &[u8]) -> String {
        let last = &last[..last.len() - usize::from(injected_bugs::is(Bug::TruncatedPageToken))];
        let mut bytes = Vec::with_capacity(29 + last.len());
        bytes.push(if self.snapshot.is_some() { TOKEN_OF_SNAPSHOT } else { TOKEN_VERSION });
        bytes.extend_from_slice(&self.fingerprint.to_le_bytes());
        bytes.extend_from_slice(self.snapshot.as_ref().map_or(&[], |id| &id.as_bytes()[..]));
        bytes.extend_from_slice(last);
        let check = crc32c::crc32c(&bytes);
        bytes.extend_from_slice(&check.to_le_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Resumes this query after the page that returned `token`, in the same snapshot if any.
    ///
    /// # Errors
    ///
    /// INVALID_PAGE_TOKEN if the token is malformed or belongs to a different query.
    pub fn resume(self, token: &str) -> Result<Self> {
        let invalid = |why: &str| {
            Error::new(
                Reason::InvalidPageToken,
                format!("page_token {why}; pass the previous page's next_page_token unchanged"),
            )
        };

        if token.len() > TOKEN_TEXT_MAX {
            return Err(invalid("is too long"));
        }
        let bytes = URL_SAFE_NO_PAD.decode(token).map_err(|_| invalid("is malformed"))?;
        let TokenFields { fingerprint, snapshot, last } =
            decode(&bytes).ok_or_else(|| invalid("is malformed"))?;

        if !self.accepts(fingerprint) {
            return Err(invalid(
                "belongs to a query with other bounds or another order, filter, projection or delimiter",
            ));
        }

        let key = if self.is_ordered() {
            decode_position(last)
                .and_then(|(sort_key, key)| self.is_sort_key(sort_key).then_some(key))
        } else {
            Some(last)
        };
        if key.is_none_or(|key| key.len() > KEY_BYTES_MAX) {
            return Err(invalid("is malformed"));
        }
        Ok(Self { snapshot, ..self.after(last) })
    }

    /// Narrows the query to the keys after `last` in scan order. If `last` is a common prefix, all
    /// keys with that prefix are skipped. For an ordered query, `last` is an encoded position.
    #[must_use]
    pub fn after(mut self, last: &[u8]) -> Self {
        self.is_resumed = !last.is_empty();
        if self.is_ordered() {
            return Self { position: last.to_vec(), ..self };
        }

        match self.direction {
            Direction::Forward => {
                let beyond = self.common_prefix(last).and_then(beyond_prefix);
                let next = beyond.unwrap_or_else(|| [last, &[0]].concat());
                self.start = self.start.max(next);
            }
            Direction::Reverse => {
                let last = last.to_vec();
                self.end = Some(self.end.map_or(last.clone(), |end| end.min(last)));
            }
        }
        self
    }

    /// Returns a query of the keys on which a page depends that ends at `last`. That is the entire range
    /// for the last page, and for an ordered query, because a write can move any key into its page.
    pub(super) fn examined(&self, last: Option<&Key>) -> Self {
        let (mut start, mut end) = (self.start.clone(), self.end.clone());
        if let Some(last) = last.filter(|_| !self.is_ordered()) {
            let rest = self.clone().after(last.as_bytes());
            match self.direction {
                Direction::Forward => end = end.into_iter().chain([rest.start]).min(),
                Direction::Reverse => start = start.max(rest.end.unwrap_or_default()),
            }
        }
        Self::of_bounds(start, end, self.direction, true)
    }

    /// Lets the router return a page's items in [`super::ReadPage::encoded_items`].
    pub fn allow_encoded_items(&mut self) {
        self.allows_encoded_items = true;
    }

    /// Adds a selection to a plain query, and ties the query's page tokens to that selection.
    pub fn selecting(mut self, selection: Option<Arc<Selection>>) -> Self {
        if let Some(selection) = &selection {
            self.fingerprint = fingerprint_of(selection, self.fingerprint);
        }
        Self { selection, ..self }
    }

    /// The filter, projection and delimiter, unless this is a plain query.
    pub fn selection(&self) -> Option<&Selection> {
        self.selection.as_deref()
    }
}

/// Returns the fingerprint of a query with `selection`, given that of the `plain` query.
fn fingerprint_of(selection: &Selection, plain: u64) -> u64 {
    let mut terms = Vec::new();
    selection.encode_fingerprint(&mut terms);
    xxhash_rust::xxh64::xxh64(&terms, plain)
}

/// The fields of a token.
struct TokenFields<'a> {
    fingerprint: u64,
    snapshot: Option<Uuid>,
    last: &'a [u8],
}

fn decode(bytes: &[u8]) -> Option<TokenFields<'_>> {
    let (body, check) = bytes.split_last_chunk::<4>()?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*check) {
        return None;
    }
    let mut cursor = Cursor::new(body);
    let version = cursor.u8()?;
    let fingerprint = cursor.u64()?;
    let snapshot = match version {
        TOKEN_VERSION => None,
        TOKEN_OF_SNAPSHOT => Some(Uuid::from_slice(cursor.bytes(16)?).ok()?),
        _ => return None,
    };
    let last = cursor.rest();
    (!last.is_empty()).then_some(TokenFields { fingerprint, snapshot, last })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn query(start: &str, end: &str, prefix: &str, direction: Direction) -> Query {
        Query::new(start, end, prefix, direction, false).expect("the range is valid")
    }

    #[test]
    fn a_prefix_narrows_the_bounds() {
        let forward = Direction::Forward;
        assert_eq!(
            query("", "", "user/", forward).range(),
            KeyRange::new(b"user/", Some(b"user0"))
        );
        assert_eq!(
            query("user/b", "", "user/", forward).range(),
            KeyRange::new(b"user/b", Some(b"user0"))
        );
        assert_eq!(
            query("a", "user/c", "user/", forward).range(),
            KeyRange::new(b"user/", Some(b"user/c"))
        );
        assert!(query("v", "", "user/", forward).range().is_empty());
    }

    #[test]
    fn range_with_end_below_start_is_rejected() {
        let error =
            Query::new("b", "a", "", Direction::Forward, false).expect_err("end is below start");
        assert_eq!(error.reason(), Reason::InvalidRange);
    }

    #[test]
    fn a_token_continues_its_query_and_no_other() {
        let forward = query("a", "z", "", Direction::Forward);
        let token = forward.token(b"m");
        let resumed = forward.clone().resume(&token).expect("its own token");
        assert_eq!(resumed.range(), KeyRange::new(b"m\0", Some(b"z")));
        let snapshot = forward.clone().within(Uuid::from_u128(7));
        let again = forward.clone().resume(&snapshot.token(b"m")).expect("its own token");
        assert_eq!(again, resumed.within(Uuid::from_u128(7)));
        let reverse = query("a", "z", "", Direction::Reverse);
        let resumed = reverse.clone().resume(&reverse.token(b"m")).expect("its own token");
        assert_eq!(resumed.range(), KeyRange::new(b"a", Some(b"m")));
        for other in [query("a", "y", "", Direction::Forward), reverse] {
            assert_eq!(
                other.resume(&token).expect_err("foreign").reason(),
                Reason::InvalidPageToken
            );
        }
    }

    proptest! {
        #[test]
        fn arbitrary_text_is_not_a_valid_token(text in "\\PC{0,40}") {
            prop_assert!(query("", "", "", Direction::Forward).resume(&text).is_err());
        }

        #[test]
        fn a_changed_token_is_refused(at in 0usize..20, flip in 1u8..) {
            let query = query("", "", "", Direction::Forward);
            let mut bytes = URL_SAFE_NO_PAD.decode(query.token(b"seven77")).expect("own encoding");
            bytes[at] ^= flip;
            prop_assert!(query.resume(&URL_SAFE_NO_PAD.encode(bytes)).is_err());
        }
    }
}
