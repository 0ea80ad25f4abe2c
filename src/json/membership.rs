//! Tests for membership in an array, for query filters.

use crate::digest::digest;
use crate::{
    Collation, DEPTH_MAX, Field, ParseError, Pointer, canonical, elements, equality, is_container,
    is_time, select, syntax,
};

/// A test that the part at a pointer contains a value, contains any of several values, or is one of
/// several values. Values compare as in a [`FieldTest`](crate::FieldTest). The time is linear in the
/// document and the operand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipTest {
    pointer: Pointer,
    operand: Box<str>,
    collation: Collation,
    kind: Kind,
    /// The sorted canonical encodings of the operand's elements. For [`Kind::ContainsAny`], arrays and
    /// objects appear a second time, followed by their digest. Empty for [`Kind::Contains`].
    elements: Vec<Vec<u8>>,
    has_inferred_time: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Contains,
    ContainsAny,
    OneOf,
}

impl MembershipTest {
    /// Tests that the part is an array with an element that equals the JSON text `value`.
    pub fn contains(pointer: Pointer, value: &str) -> Result<Self, ParseError> {
        syntax::validate(value, DEPTH_MAX)?;
        Ok(Self {
            pointer,
            operand: value.into(),
            collation: Collation::Sensitive,
            kind: Kind::Contains,
            elements: Vec::new(),
            has_inferred_time: false,
        })
    }

    /// Tests that the part equals an element of the JSON text `array`.
    pub fn one_of(pointer: Pointer, array: &str) -> Result<Self, ParseError> {
        Self::of_array(pointer, array, Kind::OneOf)
    }

    /// Tests that the part is an array that shares an element with the JSON text `array`.
    pub fn contains_any(pointer: Pointer, array: &str) -> Result<Self, ParseError> {
        Self::of_array(pointer, array, Kind::ContainsAny)
    }

    fn of_array(pointer: Pointer, array: &str, kind: Kind) -> Result<Self, ParseError> {
        syntax::validate(array, DEPTH_MAX)?;
        if !array.trim_ascii_start().starts_with('[') {
            return Err(ParseError::new("the values must be a JSON array"));
        }

        let collation = Collation::Sensitive;
        let elements = encode_elements(array, kind, collation);
        let operand = array.into();
        Ok(Self { pointer, operand, collation, kind, elements, has_inferred_time: false })
    }

    /// Sets how strings compare. A new test is case-sensitive. That default does not replace an
    /// inferred time.
    #[must_use]
    pub fn with_collation(mut self, collation: Collation) -> Self {
        if self.has_inferred_time && collation == Collation::Sensitive {
            return self;
        }

        if self.kind != Kind::Contains && collation != self.collation {
            self.elements = encode_elements(&self.operand, self.kind, collation);
        }
        Self { collation, has_inferred_time: false, ..self }
    }

    /// Makes a case-sensitive test compare times as instants if one of its operands is a time.
    #[must_use]
    pub fn inferring_time(self) -> Self {
        if self.collation != Collation::Sensitive || !self.operands().any(is_time) {
            return self;
        }
        Self { has_inferred_time: true, ..self.with_collation(Collation::Time) }
    }

    /// True if [`Self::inferring_time`] has changed this test.
    pub fn has_inferred_time(&self) -> bool {
        self.has_inferred_time
    }

    /// Returns how strings compare.
    pub fn collation(&self) -> Collation {
        self.collation
    }

    /// Returns the pointer to the tested part.
    pub fn pointer(&self) -> &Pointer {
        &self.pointer
    }

    /// Returns the operand's source text.
    pub fn operand(&self) -> &str {
        &self.operand
    }

    /// Returns the value of [`Self::contains`], or each value of the other tests.
    pub fn operands(&self) -> impl Iterator<Item = &[u8]> {
        let operand = self.operand.as_bytes().trim_ascii();
        let value = (self.kind == Kind::Contains).then_some(operand);
        let array = value.is_none().then_some(operand);
        value.into_iter().chain(array.into_iter().flat_map(elements))
    }

    /// Returns the distinct [hashed keys](Field::push_hashed_key) of the operands, in byte order.
    pub fn operand_keys(&self, field: &Field) -> Vec<Vec<u8>> {
        // A key is truncated in the buffer, so only a copy is sure to be small.
        let mut buffer = Vec::new();
        sorted_distinct(self.operands().map(|operand| {
            buffer.clear();
            field.push_hashed_key(Some(operand), &mut buffer);
            buffer.clone()
        }))
    }

    /// True if the test was created by [`Self::one_of`].
    pub fn is_one_of(&self) -> bool {
        self.kind == Kind::OneOf
    }

    /// True if the test was created by [`Self::contains_any`].
    pub fn is_contains_any(&self) -> bool {
        self.kind == Kind::ContainsAny
    }

    /// Tests a document. `None` stands for a value that is not JSON.
    pub fn matches(&self, document: Option<&[u8]>) -> bool {
        let Some(part) = document.and_then(|document| select(document, &self.pointer)) else {
            return false;
        };
        let operand = self.operand.as_bytes().trim_ascii();

        match self.kind {
            Kind::Contains => equality::contains(part, operand, self.collation),
            Kind::ContainsAny => self.shares_element(part),
            // The canonical encoding of a container is only its type.
            Kind::OneOf => {
                self.elements.binary_search(&canonical::encode(part, self.collation)).is_ok()
                    && (!is_container(part) || equality::contains(operand, part, self.collation))
            }
        }
    }

    /// Compares containers by digest, as indexes do, because comparing all pairs would be quadratic.
    fn shares_element(&self, array: &[u8]) -> bool {
        let mut key = Vec::new();
        elements(array).any(|element| {
            key.clear();
            canonical::push_scalar(element, self.collation, &mut key);
            if is_container(element) && self.elements.binary_search(&key).is_ok() {
                key.extend(digest(element, self.collation));
            }
            self.elements.binary_search(&key).is_ok()
        })
    }
}

fn encode_elements(array: &str, kind: Kind, collation: Collation) -> Vec<Vec<u8>> {
    sorted_distinct(elements(array.as_bytes()).flat_map(|element| {
        let key = canonical::encode(element, collation);
        let is_hashed = kind == Kind::ContainsAny && is_container(element);
        let hashed = is_hashed.then(|| [&key[..], &digest(element, collation)].concat());
        hashed.into_iter().chain([key])
    }))
}

fn sorted_distinct(keys: impl Iterator<Item = Vec<u8>>) -> Vec<Vec<u8>> {
    let mut keys: Vec<_> = keys.collect();
    keys.sort_unstable();
    keys.dedup();
    keys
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

                let any = MembershipTest::contains_any(root(), &array).expect("valid");
                let document = format!("[7, [7], {value} ]");
                assert_eq!(any.matches(Some(document.as_bytes())), expected, "{value} {array}");
            }
        }
    }

    #[test]
    fn only_arrays_have_members() {
        let pointer = || Pointer::parse("/a").expect("valid");
        let contains = MembershipTest::contains(pointer(), "1").expect("valid");
        let any = MembershipTest::contains_any(pointer(), "[1]").expect("valid");
        for document in [r#"{"a":1}"#, r#"{"a":{"x":1}}"#, r#"{"a":[[1]]}"#, r#"{"a":[]}"#, "[1]"] {
            assert!(!contains.matches(Some(document.as_bytes())), "{document}");
            assert!(!any.matches(Some(document.as_bytes())), "{document}");
        }
        assert!(!contains.matches(None));

        for operand in ["1", "{}", "[1", ""] {
            assert!(MembershipTest::one_of(pointer(), operand).is_err(), "{operand}");
            assert!(MembershipTest::contains_any(pointer(), operand).is_err(), "{operand}");
        }
    }
}
