//! The order-preserving encoding of JSON values that secondary indexes store.
//!
//! A sort key is one byte for the type, followed by the canonical encoding of a number or a string.
//! Types sort as missing, null, false, true, numbers, strings, arrays and objects. No sort key is a
//! prefix of another, so sort keys can be concatenated. This is a stored format and never changes.

use std::ops::Range;

use crate::canonical::{self, NUMBER, STRING};
use crate::{FieldTest, Test};

/// Longer sort keys are truncated, so values that agree this far have the same sort key.
pub const SORT_KEY_BYTES_MAX: usize = 256;

/// A byte that sorts after the type byte of every sort key, and after any UTF-8 text.
pub const SORT_KEY_END: u8 = 0xff;

const MISSING: u8 = 1;
const NULL: u8 = 2;
const FALSE: u8 = 3;
const TRUE: u8 = 4;
const NUMBERS: u8 = 5;
const STRINGS: u8 = 6;
const ARRAYS: u8 = 7;
const OBJECTS: u8 = 8;

/// Appends the sort key of a part that [`select`](crate::select) has returned.
pub fn push_sort_key(part: Option<&[u8]>, out: &mut Vec<u8>) {
    let Some(part) = part else { return out.push(MISSING) };

    let start = out.len();
    canonical::push_scalar(part, out);
    out[start] = match out[start] {
        b'n' => NULL,
        b'f' => FALSE,
        b't' => TRUE,
        NUMBER => NUMBERS,
        STRING => STRINGS,
        b'[' => ARRAYS,
        _ => OBJECTS,
    };
    out.truncate(start + SORT_KEY_BYTES_MAX);
}

impl FieldTest {
    /// Returns the sort key of the operand.
    pub fn operand_sort_key(&self) -> Vec<u8> {
        let mut key = Vec::new();
        push_sort_key(Some(self.operand().as_bytes().trim_ascii()), &mut key);
        key
    }

    /// Returns a range that contains the sort key of every part that passes this test, also if UTF-8
    /// text is appended to the sort key. Other parts may be in the range too.
    pub fn sort_key_range(&self) -> Range<Vec<u8>> {
        let key = match self.test() {
            Test::Missing => return vec![MISSING]..vec![NULL],
            Test::Exists | Test::NotEqual => return vec![NULL]..vec![SORT_KEY_END],
            _ => self.operand_sort_key(),
        };

        let kind = key[0];
        let after = [&key[..], &[SORT_KEY_END]].concat();
        // A truncated sort key stands for values on both sides of the operand.
        let is_exact = key.len() < SORT_KEY_BYTES_MAX;

        match self.test() {
            Test::Equal => key..after,
            _ if !matches!(kind, NUMBERS | STRINGS) => Vec::new()..Vec::new(),
            Test::Less if is_exact => vec![kind]..key,
            Test::Less | Test::LessOrEqual => vec![kind]..after,
            Test::Greater if is_exact => after..vec![kind + 1],
            _ => key..vec![kind + 1],
        }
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
