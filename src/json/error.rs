//! Errors of parsing a request and of editing a document.

use std::fmt;

use crate::DEPTH_MAX;

/// Why a pointer, an operand or a patch is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParseError {
    /// The index of the malformed JSON Patch operation, from 0.
    pub operation: Option<u16>,
    /// The byte offset of a JSON syntax error.
    pub offset: Option<usize>,
    /// What is wrong.
    pub message: &'static str,
}

impl ParseError {
    pub(crate) fn new(message: &'static str) -> Self {
        Self { operation: None, offset: None, message }
    }
}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(operation) = self.operation {
            write!(f, "operation {operation}: ")?;
        }
        f.write_str(self.message)?;
        self.offset.map_or(Ok(()), |offset| write!(f, " at byte {offset}"))
    }
}

impl std::error::Error for ParseError {}

/// Why a patch does not apply to a document. [`Patch::locate`](crate::Patch::locate) returns the
/// operation's name and pointer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PatchError {
    /// The index of the failed JSON Patch operation, from 0. Always 0 for a merge patch.
    pub operation: u16,
    /// Why the operation failed.
    pub cause: Cause,
}

impl fmt::Display for PatchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "operation {}: {}", self.operation, self.cause)
    }
}

impl std::error::Error for PatchError {}

/// Why an edit or a projection failed. The discriminants are stored, so they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Cause {
    /// The target does not exist, or has no parent to which it could be added.
    PathNotFound = 1,
    /// The source of a `move` or `copy` does not exist.
    FromNotFound = 2,
    /// A `test` found a different value.
    TestFailed = 3,
    /// The result would exceed the size limit.
    TooLarge = 4,
    /// The result would nest deeper than [`DEPTH_MAX`].
    TooDeep = 5,
    /// The patch would exceed its work limit.
    TooMuchWork = 6,
    /// The target of [`add`](crate::add) is not a signed 64-bit integer.
    NotInteger = 7,
    /// The sum of [`add`](crate::add) is not a signed 64-bit integer.
    Overflow = 8,
}

impl Cause {
    /// Returns the stable code of this cause, which is never 0.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// The inverse of [`code`](Self::code).
    pub fn from_code(code: u8) -> Option<Self> {
        Some(match code {
            1 => Self::PathNotFound,
            2 => Self::FromNotFound,
            3 => Self::TestFailed,
            4 => Self::TooLarge,
            5 => Self::TooDeep,
            6 => Self::TooMuchWork,
            7 => Self::NotInteger,
            8 => Self::Overflow,
            _ => return None,
        })
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PathNotFound => f.write_str("the path does not exist"),
            Self::FromNotFound => f.write_str("the source does not exist"),
            Self::TestFailed => f.write_str("the document has a different value"),
            Self::TooLarge => f.write_str("the result would exceed the size limit"),
            Self::TooDeep => write!(f, "the result would nest deeper than {DEPTH_MAX} levels"),
            Self::TooMuchWork => {
                f.write_str("the patch processes too much text; split it into smaller patches")
            }
            Self::NotInteger => f.write_str("the value is not a signed 64-bit integer"),
            Self::Overflow => f.write_str("the sum does not fit into a signed 64-bit integer"),
        }
    }
}

impl std::error::Error for Cause {}
