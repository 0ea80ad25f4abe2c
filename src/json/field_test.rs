//! Tests of one part of a document, for transaction conditions and filters.

use std::cmp::Ordering;

use crate::canonical::{self, NUMBER, STRING};
use crate::time::TIME;
use crate::{Collation, DEPTH_MAX, ParseError, Pointer, equality, select, syntax};

/// The comparison of a [`FieldTest`]. The discriminants are stored, so they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Test {
    /// The part exists.
    Exists = 1,
    /// The part does not exist. This is the only test that a missing part passes.
    Missing = 2,
    /// The part equals the operand.
    Equal = 3,
    /// The part exists and differs from the operand.
    NotEqual = 4,
    /// The part is less than the operand.
    Less = 5,
    /// The part is at most the operand.
    LessOrEqual = 6,
    /// The part is greater than the operand.
    Greater = 7,
    /// The part is at least the operand.
    GreaterOrEqual = 8,
}

impl Test {
    /// Returns the stable code of this test, which is never 0.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// The inverse of [`code`](Self::code).
    pub fn from_code(code: u8) -> Option<Self> {
        Some(match code {
            1 => Self::Exists,
            2 => Self::Missing,
            3 => Self::Equal,
            4 => Self::NotEqual,
            5 => Self::Less,
            6 => Self::LessOrEqual,
            7 => Self::Greater,
            8 => Self::GreaterOrEqual,
            _ => return None,
        })
    }
}

/// A test of the part at a pointer. Only two numbers or two strings have an order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FieldTest {
    pointer: Pointer,
    test: Test,
    operand: Box<str>,
    collation: Collation,
    canonical: Box<[u8]>,
}

impl FieldTest {
    /// Creates a test. `operand` is JSON text, or empty for [`Test::Exists`] and [`Test::Missing`].
    pub fn new(pointer: Pointer, test: Test, operand: &str) -> Result<Self, ParseError> {
        if !matches!(test, Test::Exists | Test::Missing) {
            syntax::validate(operand, DEPTH_MAX)?;
        } else if !operand.is_empty() {
            return Err(ParseError::new("a test for existence takes no operand"));
        }

        let collation = Collation::Sensitive;
        let canonical = canonical::encode(operand.as_bytes().trim_ascii(), collation).into();
        Ok(Self { pointer, test, operand: operand.into(), collation, canonical })
    }

    /// Sets how strings compare. A new test is case-sensitive.
    #[must_use]
    pub fn with_collation(self, collation: Collation) -> Self {
        let canonical = canonical::encode(self.operand.as_bytes().trim_ascii(), collation).into();
        Self { collation, canonical, ..self }
    }

    /// Returns how strings compare.
    pub fn collation(&self) -> Collation {
        self.collation
    }

    /// Returns the pointer to the tested part.
    pub fn pointer(&self) -> &Pointer {
        &self.pointer
    }

    /// Returns the comparison.
    pub fn test(&self) -> Test {
        self.test
    }

    /// Returns the operand's source text.
    pub fn operand(&self) -> &str {
        &self.operand
    }

    /// Tests a document. `None` stands for a missing key or a value that is not JSON.
    pub fn matches(&self, document: Option<&[u8]>) -> bool {
        let Some(part) = document.and_then(|document| select(document, &self.pointer)) else {
            return self.test == Test::Missing;
        };
        let kind = canonical::kind(part);
        let compare = |accept: fn(Ordering) -> bool| {
            self.canonical.first() == Some(&kind) && self.compare(part).is_some_and(accept)
        };
        let is_equal = || match kind {
            b'[' | b'{' if self.canonical.first() == Some(&kind) => {
                equality::equal(part, self.operand.as_bytes().trim_ascii(), self.collation)
            }
            _ => compare(Ordering::is_eq),
        };
        let ordered = matches!(kind, NUMBER | STRING);
        match self.test {
            Test::Exists => true,
            Test::Missing => false,
            Test::Equal => is_equal(),
            Test::NotEqual => !is_equal(),
            Test::Less => ordered && compare(Ordering::is_lt),
            Test::LessOrEqual => ordered && compare(Ordering::is_le),
            Test::Greater => ordered && compare(Ordering::is_gt),
            Test::GreaterOrEqual => ordered && compare(Ordering::is_ge),
        }
    }

    /// Compares a scalar with an operand of its type. Returns `None` if only the operand is a time.
    fn compare(&self, part: &[u8]) -> Option<Ordering> {
        let encoded = canonical::encode(part, self.collation);
        let is_time = |encoded: &[u8]| matches!(encoded, [STRING, TIME, ..]);
        (!is_time(&self.canonical) || is_time(&encoded)).then(|| encoded[..].cmp(&self.canonical))
    }
}
