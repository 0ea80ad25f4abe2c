//! Tests of one part of a document, for transaction conditions and filters.

use std::cmp::Ordering;

use crate::canonical::{self, NUMBER, STRING};
use crate::time::TIME;
use crate::{Collation, DEPTH_MAX, ParseError, Pointer, equality, is_time, select, syntax};

/// The bit in the code of a test that marks an [inferred time](FieldTest::inferring_time). It needs
/// cluster version 8.
pub const INFERRED_TIME: u8 = 0x80;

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
    has_inferred_time: bool,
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
        let operand = operand.into();
        Ok(Self { pointer, test, operand, collation, canonical, has_inferred_time: false })
    }

    /// Creates a test from its [`code`](Self::code). Returns `None` if a part is invalid.
    pub fn from_code(pointer: Pointer, code: u8, operand: &str) -> Option<Self> {
        let mut test = Self::new(pointer, Test::from_code(code & !INFERRED_TIME)?, operand).ok()?;
        if code & INFERRED_TIME != 0 {
            test = test.inferring_time();
        }
        (test.code() == code).then_some(test)
    }

    /// Returns the stable code of the comparison, with the bit [`INFERRED_TIME`].
    pub fn code(&self) -> u8 {
        self.test.code() | if self.has_inferred_time { INFERRED_TIME } else { 0 }
    }

    /// Sets how strings compare. A new test is case-sensitive. That default does not replace an
    /// inferred time.
    #[must_use]
    pub fn with_collation(self, collation: Collation) -> Self {
        if self.has_inferred_time && collation == Collation::Sensitive {
            return self;
        }

        let canonical = canonical::encode(self.operand.as_bytes().trim_ascii(), collation).into();
        Self { collation, canonical, has_inferred_time: false, ..self }
    }

    /// Makes a case-sensitive test whose operand is an RFC 3339 time compare with other times as
    /// instants. Unlike with an explicit [`Collation::Time`], other strings, such as dates, still
    /// compare with the operand as text.
    #[must_use]
    pub fn inferring_time(self) -> Self {
        if self.collation != Collation::Sensitive || !is_time(self.operand.as_bytes()) {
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
        match document.and_then(|document| select(document, &self.pointer)) {
            Some(part) => self.matches_part(part),
            None => self.test == Test::Missing,
        }
    }

    /// Tests the part at the pointer.
    pub(crate) fn matches_part(&self, part: &[u8]) -> bool {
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

    /// Compares a scalar with an operand of its type. Returns `None` if they have no order.
    fn compare(&self, part: &[u8]) -> Option<Ordering> {
        let encoded = canonical::encode(part, self.collation);
        let is_time = |encoded: &[u8]| matches!(encoded, [STRING, TIME, ..]);
        if !is_time(&self.canonical) || is_time(&encoded) {
            return Some(encoded[..].cmp(&self.canonical));
        }

        let operand = self.operand.as_bytes().trim_ascii();
        self.has_inferred_time
            .then(|| encoded[..].cmp(&canonical::encode(operand, Collation::Sensitive)))
    }
}
