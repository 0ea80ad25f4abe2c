//! The order-preserving encoding of JSON values that secondary indexes store.
//!
//! A sort key is one byte for the type, followed by the canonical encoding of a number or a string.
//! Types sort as missing, null, false, true, numbers, strings, arrays and objects. No sort key is a
//! prefix of another, so sort keys can be concatenated. This is a stored format and never changes.
//!
//! A descending key is the bytewise complement. Its type byte is above 0x80, so a key can be
//! measured without knowing its field.

use std::ops::Range;

use crate::canonical::{self, NUMBER, STRING};
use crate::digest::{DIGEST_BYTES, digest};
use crate::string::unquote;
use crate::time::TIME;
use crate::{Collation, Field, FieldTest, Test, is_container};

/// Longer sort keys are truncated, so values that agree this far have the same sort key.
pub const SORT_KEY_BYTES_MAX: usize = 256;

/// A byte that sorts after the type byte of every sort key, and after any UTF-8 text.
pub const SORT_KEY_END: u8 = 0xff;

/// A one-byte key that no value has. It stands for the elements of an array that has too many.
pub const SORT_KEY_OVERFLOW: u8 = 10;

const MISSING: u8 = 1;
const NULL: u8 = 2;
const FALSE: u8 = 3;
const TRUE: u8 = 4;
const NUMBERS: u8 = 5;
pub(crate) const STRINGS: u8 = 6;
const ARRAYS: u8 = 7;
const OBJECTS: u8 = 8;
const HASHED: u8 = 9;

/// Appends the sort key of a part that [`select`](crate::select) has returned.
pub fn push_sort_key(part: Option<&[u8]>, out: &mut Vec<u8>) {
    push_ascending(part, Collation::Sensitive, out);
}

fn push_ascending(part: Option<&[u8]>, collation: Collation, out: &mut Vec<u8>) {
    let Some(part) = part else { return out.push(MISSING) };

    let start = out.len();
    match canonical::kind(part) {
        b'n' => out.push(NULL),
        b'f' => out.push(FALSE),
        b't' => out.push(TRUE),
        NUMBER => {
            out.push(NUMBERS);
            canonical::push_number(part, out);
        }
        STRING => {
            // A character has at most four bytes and folds to at least one, so the rest of the
            // string cannot reach the key. A time, however, ends with its offset.
            let content = unquote(part);
            let relevant = match collation {
                Collation::Time => content.len(),
                _ => content.len().min(4 * SORT_KEY_BYTES_MAX),
            };
            out.push(STRINGS);
            canonical::push_string(&content[..relevant], collation, out);
        }
        b'[' => out.push(ARRAYS),
        _ => out.push(OBJECTS),
    }
    out.truncate(start + SORT_KEY_BYTES_MAX);
}

/// Returns the length of the key at the start of `bytes`, which may be descending, truncated or
/// hashed. Returns `None` if the type is unknown, or if `bytes` ends within the key.
pub fn sort_key_len(bytes: &[u8]) -> Option<usize> {
    let bytes = &bytes[..bytes.len().min(SORT_KEY_BYTES_MAX)];
    let (&kind, content) = bytes.split_first()?;
    let mask = direction_mask(kind);

    let content_len = match kind ^ mask {
        MISSING | NULL | FALSE | TRUE | ARRAYS | OBJECTS | SORT_KEY_OVERFLOW => Some(0),
        NUMBERS => canonical::number_len(content, mask),
        STRINGS => canonical::terminated_len(content, mask),
        HASHED => Some(DIGEST_BYTES),
        _ => return None,
    };
    let len = content_len.map_or(SORT_KEY_BYTES_MAX, |len| 1 + len);
    (len <= bytes.len()).then_some(len)
}

/// True if all values with this key are equal under their field's [`Collation`]. That excludes keys that
/// may be truncated, and arrays and objects unless they are hashed.
pub fn is_exact_sort_key(key: &[u8]) -> bool {
    let kind = key.first().map(|&kind| kind ^ direction_mask(kind));
    matches!(kind, Some(MISSING..=STRINGS | HASHED)) && key.len() < SORT_KEY_BYTES_MAX
}

/// Appends a JSON text of the number that has the sort key `key`, or nothing for a value of another
/// type. Returns `None` if the key of a number may be truncated, or is malformed.
pub fn push_number_of_sort_key(key: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let (&kind, content) = key.split_first()?;
    let mask = direction_mask(kind);
    if kind ^ mask != NUMBERS {
        return Some(());
    }
    is_exact_sort_key(key).then(|| canonical::decode_number(content, mask, out))?
}

/// Returns the mask whose XOR makes the bytes of a key with this type byte ascending.
fn direction_mask(kind: u8) -> u8 {
    if kind < 0x80 { 0 } else { 0xff }
}

impl Field {
    /// Appends the sort key of a part, or of one element for an `each` field, in this field's
    /// collation and direction. All arrays have one key, and so have all objects.
    pub fn push_sort_key(&self, part: Option<&[u8]>, out: &mut Vec<u8>) {
        let start = out.len();
        push_ascending(part.map(<[u8]>::trim_ascii), self.collation(), out);
        self.apply_direction(&mut out[start..]);
    }

    /// As [`Self::push_sort_key`], but an array or an object yields a 128-bit hash, which equal
    /// values share. The order of hashes has no meaning.
    pub fn push_hashed_key(&self, part: Option<&[u8]>, out: &mut Vec<u8>) {
        let Some(container) = part.filter(|part| is_container(part)) else {
            return self.push_sort_key(part, out);
        };

        let start = out.len();
        out.push(HASHED);
        out.extend(digest(container.trim_ascii(), self.collation()));
        self.apply_direction(&mut out[start..]);
    }

    fn apply_direction(&self, key: &mut [u8]) {
        if self.is_descending() {
            canonical::complement(key);
        }
    }
}

impl FieldTest {
    /// Returns the ascending sort key of the operand, in this test's [`Collation`].
    pub fn operand_sort_key(&self) -> Vec<u8> {
        let mut key = Vec::new();
        push_ascending(Some(self.operand().as_bytes().trim_ascii()), self.collation(), &mut key);
        key
    }

    /// Returns a range that contains the sort key of every part that passes this test, also if UTF-8
    /// text or other keys are appended to the sort key. Other parts may be in the range too.
    pub fn sort_key_range(&self) -> Range<Vec<u8>> {
        match self.test() {
            Test::Missing => vec![MISSING]..vec![NULL],
            Test::Exists | Test::NotEqual => vec![NULL]..vec![SORT_KEY_END],
            test => comparison_range(test, self.operand_sort_key()),
        }
    }

    /// As [`Self::sort_key_range`], for the keys of a descending field.
    pub fn descending_sort_key_range(&self) -> Range<Vec<u8>> {
        let mirrored = match self.test() {
            Test::Missing => return vec![!MISSING]..vec![SORT_KEY_END],
            Test::Exists | Test::NotEqual => return vec![!SORT_KEY_OVERFLOW]..vec![!MISSING],
            Test::Equal => Test::Equal,
            Test::Less => Test::Greater,
            Test::LessOrEqual => Test::GreaterOrEqual,
            Test::Greater => Test::Less,
            Test::GreaterOrEqual => Test::LessOrEqual,
        };

        let mut key = self.operand_sort_key();
        canonical::complement(&mut key);
        comparison_range(mirrored, key)
    }
}

/// Returns the keys of `key`'s type whose byte order relative to `key` may pass `test`.
fn comparison_range(test: Test, key: Vec<u8>) -> Range<Vec<u8>> {
    let kind = key[0];
    let after = [&key[..], &[SORT_KEY_END]].concat();
    // A truncated sort key stands for values on both sides of the operand.
    let is_exact = is_exact_sort_key(&key);

    // Times are a type of their own within the strings.
    let mask = direction_mask(kind);
    let marker = TIME ^ mask;
    let is_time = key.starts_with(&[STRINGS ^ mask, marker]);
    let type_start = || if is_time { vec![kind, marker] } else { vec![kind] };
    let type_end = || if is_time { vec![kind, marker + 1] } else { vec![kind + 1] };

    match test {
        Test::Equal => key..after,
        _ if !matches!(kind ^ mask, NUMBERS | STRINGS) => Vec::new()..Vec::new(),
        Test::Less if is_exact => type_start()..key,
        Test::Less | Test::LessOrEqual => type_start()..after,
        Test::Greater if is_exact => after..type_end(),
        _ => key..type_end(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Pointer;

    fn key(part: &str) -> Vec<u8> {
        let mut key = Vec::new();
        push_sort_key(Some(part.as_bytes()).filter(|part| !part.is_empty()), &mut key);
        key
    }

    /// Values in ascending order. The empty text stands for a missing part.
    const ASCENDING: [&str; 19] = [
        "",
        "null",
        "false",
        "true",
        "-1e400",
        "-10",
        "-1.5",
        "-1",
        "0",
        "1e-400",
        "1",
        "9007199254740992",
        "9007199254740993",
        r#""""#,
        r#""a""#,
        r#""a\u0000""#,
        r#""é""#,
        "[]",
        "{}",
    ];

    #[test]
    fn stored_encoding_is_pinned() {
        let vectors: [(&str, &[u8]); 11] = [
            ("", b"\x01"),
            ("null", b"\x02"),
            ("false", b"\x03"),
            ("true", b"\x04"),
            ("-0.0", b"\x05\x02"),
            ("0.25", b"\x05\x03\x0225\x00"),
            ("120", b"\x05\x03\x03\x00\x00\x00\x01\x0312\x00"),
            ("-0.25", b"\x05\x01\xfd\xcd\xca\xff"),
            (r#""a\u0062""#, b"\x06bc\x00"),
            ("[1]", b"\x07"),
            (r#"{"a":1}"#, b"\x08"),
        ];
        for (part, encoded) in vectors {
            assert_eq!(key(part), encoded, "{part}");
        }
    }

    #[test]
    fn keys_ascend_and_none_is_a_prefix_of_another() {
        for pair in ASCENDING.windows(2) {
            let (low, high) = (key(pair[0]), key(pair[1]));
            assert!(low < high && !high.starts_with(&low), "{pair:?}");
        }
        assert_eq!(key("1"), key("10e-1"));
    }

    #[test]
    fn numbers_are_recovered_from_keys_in_both_directions() {
        for part in
            ASCENDING.into_iter().chain(["0.25", "-0.025", "120", "-1e-99999999999999999999"])
        {
            let mut descending = key(part);
            canonical::complement(&mut descending);

            for stored in [key(part), descending] {
                let mut text = Vec::new();
                push_number_of_sort_key(&stored, &mut text).expect(part);
                let text = String::from_utf8(text).expect("ASCII");
                let is_number = key(part)[0] == NUMBERS;
                assert!(
                    if is_number { key(&text) == key(part) } else { text.is_empty() },
                    "{part}"
                );
            }
        }
        assert_eq!(push_number_of_sort_key(&key(&"7".repeat(300)), &mut Vec::new()), None);
    }

    #[test]
    fn range_of_a_test_contains_every_match() {
        let long = [253, 254, 255, 256].map(|length| "x".repeat(length));
        let long =
            long.iter().flat_map(|text| ["", "a", "b"].map(|end| format!("\"{text}{end}\"")));
        let parts: Vec<_> = ASCENDING.map(str::to_owned).into_iter().chain(long).collect();

        for test in (1..=8).filter_map(Test::from_code) {
            for operand in &parts {
                let root = Pointer::parse("").expect("valid");
                let Ok(test) = FieldTest::new(root, test, operand) else { continue };
                let range = test.sort_key_range();

                for part in &parts {
                    let matches = test.matches(Some(part.as_bytes()).filter(|it| !it.is_empty()));
                    let is_in_range = range.contains(&[&key(part)[..], b"key"].concat());
                    let is_tight = test.test() != Test::NotEqual && operand.len() < 200;
                    assert!(is_in_range == matches || is_in_range && !is_tight, "{test:?} {part}");
                }
            }
        }
    }
}
