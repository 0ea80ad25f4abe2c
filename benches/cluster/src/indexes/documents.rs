//! Generates documents from their positions, so that any response can be checked without storing
//! the data set.
//!
//! The member order and the spaces are those in which PostgreSQL prints JSONB, so both systems must
//! return the same bytes. The padding comes first, so a JSON parser cannot stop before it.

use std::ops::Range;

use crate::keys::Random;

/// A key and its document.
pub type Row = (String, String);

/// Successive documents cycle through these statuses.
const STATUSES: [&str; 4] = ["open", "paid", "shipped", "closed"];

/// The number of random letters from which the padding is cut.
const LETTERS: usize = 1 << 20;

/// `created` of the first document of a descending collection.
const CREATED_MAX: u64 = 1 << 40;

/// A collection of documents under one key prefix.
pub struct Documents {
    pub prefix: String,
    /// True if `created` falls as the position rises.
    pub is_descending: bool,
    bytes: usize,
    letters: String,
}

impl Documents {
    pub fn new(prefix: &str, bytes: usize, is_descending: bool) -> Self {
        let mut random = Random::new(0);
        let letter = |_| char::from(b'a' + random.next().to_le_bytes()[0] % 26);
        let letters = (0..LETTERS + bytes).map(letter).collect();
        Self { prefix: prefix.to_owned(), is_descending, bytes, letters }
    }

    pub fn key(&self, position: u64) -> String {
        format!("{}{position:010}", self.prefix)
    }

    pub fn row(&self, position: u64) -> Row {
        let created = if self.is_descending { CREATED_MAX - position } else { position };
        (self.key(position), self.text(created))
    }

    pub fn rows(&self, positions: Range<u64>) -> Vec<Row> {
        positions.map(|position| self.row(position)).collect()
    }

    /// Returns the document whose fields all derive from `created`.
    pub fn text(&self, created: u64) -> String {
        let mut random = Random::new(created);
        let team = random.below(1_000);
        let score = random.below(1_000_000);
        let email = email(created);
        let status = status(created);
        let members = format!(
            "\"team\": {team}, \"email\": \"{email}\", \"score\": {score}, \
             \"status\": \"{status}\", \"created\": {created}"
        );
        self.padded(&members, &mut random)
    }

    /// Returns a document of the collection's size that ends with `members`. Its padding repeats
    /// once, so that it compresses to about half its size.
    pub fn padded(&self, members: &str, random: &mut Random) -> String {
        let padding = self.bytes.saturating_sub(r#"{"bio": "", }"#.len() + members.len());
        let offset = usize::try_from(random.below(LETTERS as u64)).expect("is below LETTERS");
        let first = &self.letters[offset..][..padding / 2];
        let second = &self.letters[offset..][..padding.div_ceil(2)];
        ["{\"bio\": \"", first, second, "\", ", members, "}"].concat()
    }
}

/// Returns a unique address. Addresses do not sort in the order of their documents.
pub fn email(created: u64) -> String {
    format!("{:016x}@example.com", Random::new(created).next())
}

pub fn status(created: u64) -> &'static str {
    STATUSES[usize::from(created.to_le_bytes()[0]) % STATUSES.len()]
}
