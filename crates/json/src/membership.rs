//! Tests for membership in an array, for query filters.

use crate::scan::Cursor;
use crate::{DEPTH_MAX, ParseError, Pointer, canonical, equality, select, syntax};

/// A test that the part at a pointer contains a value, or is one of several values. Values compare
/// as in a [`FieldTest`](crate::FieldTest). The time is linear in the document and the operand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipTest {
    pointer: Pointer,
    operand: Box<str>,
    /// For [`Self::one_of`], the sorted canonical encodings of the operand's elements.
    elements: Option<Vec<Vec<u8>>>,
}

impl MembershipTest {
    /// Tests that the part is an array with an element that equals the JSON text `value`.
    pub fn contains(pointer: Pointer, value: &str) -> Result<Self, ParseError> {
        syntax::validate(value, DEPTH_MAX)?;
        Ok(Self { pointer, operand: value.into(), elements: None })
    }

    /// Tests that the part equals an element of the JSON text `array`.
    pub fn one_of(pointer: Pointer, array: &str) -> Result<Self, ParseError> {
        syntax::validate(array, DEPTH_MAX)?;
        let cursor = Cursor::enter(array.as_bytes().trim_ascii(), 0).filter(|it| !it.is_object);
        let mut cursor =
            cursor.ok_or_else(|| ParseError::new("the values must be a JSON array"))?;

        let mut elements = Vec::new();
        while cursor.next_item().is_some() {
            elements.push(canonical::encode(cursor.skip_value()));
        }
        elements.sort_unstable();
        elements.dedup();

        Ok(Self { pointer, operand: array.into(), elements: Some(elements) })
    }

    /// Returns the pointer to the tested part.
    pub fn pointer(&self) -> &Pointer {
        &self.pointer
    }

    /// Returns the operand's source text.
    pub fn operand(&self) -> &str {
        &self.operand
    }

    /// True if the test was created by [`Self::one_of`].
    pub fn is_one_of(&self) -> bool {
        self.elements.is_some()
    }

    /// Tests a document. `None` stands for a value that is not JSON.
    pub fn matches(&self, document: Option<&[u8]>) -> bool {
        let Some(part) = document.and_then(|document| select(document, &self.pointer)) else {
            return false;
        };
        let operand = self.operand.as_bytes().trim_ascii();
        let Some(elements) = &self.elements else { return equality::contains(part, operand) };

        // The canonical encoding of a container is only its type.
        let is_scalar = !matches!(canonical::kind(part), b'[' | b'{');
        elements.binary_search(&canonical::encode(part)).is_ok()
            && (is_scalar || equality::contains(operand, part))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FieldTest, Test};

    const VALUES: [&str; 12] = [
        "null",
        "1",
        "1.0",
        "10",
        r#""1""#,
        r#""\u0031""#,
        "[]",
        "[1]",
        "[1, [2]]",
        "{}",
        r#"{"a":1,"b":[]}"#,
        r#"{"b":[], "a":0, "a":1}"#,
    ];

    #[test]
    fn membership_agrees_with_equality() {
        let root = || Pointer::parse("").expect("valid");
        for value in VALUES {
            let equal = FieldTest::new(root(), Test::Equal, value).expect("valid");
            let contains = MembershipTest::contains(root(), value).expect("valid");

            for pair in VALUES.iter().flat_map(|first| VALUES.map(|second| [*first, second])) {
                let array = format!(" [ {} ] ", pair.join(" , "));
                let expected = pair.iter().any(|it| equal.matches(Some(it.as_bytes())));
                let one_of = MembershipTest::one_of(root(), &array).expect("valid");

                assert_eq!(contains.matches(Some(array.as_bytes())), expected, "{value} {array}");
                assert_eq!(one_of.matches(Some(value.as_bytes())), expected, "{value} {array}");
            }
        }
    }

    #[test]
    fn only_arrays_have_members() {
        let pointer = || Pointer::parse("/a").expect("valid");
        let contains = MembershipTest::contains(pointer(), "1").expect("valid");
        for document in [r#"{"a":1}"#, r#"{"a":{"x":1}}"#, r#"{"a":[[1]]}"#, r#"{"a":[]}"#, "[1]"] {
            assert!(!contains.matches(Some(document.as_bytes())), "{document}");
        }
        assert!(!contains.matches(None));

        for operand in ["1", "{}", "[1", ""] {
            assert!(MembershipTest::one_of(pointer(), operand).is_err(), "{operand}");
        }
    }
}
