//! Field expressions, which define the fields of indexes and orderings.

use std::fmt;

use crate::{Collation, ParseError, Pointer};

/// A JSON Pointer with optional modifiers.
///
/// | Expression | Meaning |
/// |---|---|
/// | `/total` | The part, in ascending order |
/// | `-/total` | The part, in descending order |
/// | `nocase(/email)`, `-nocase(/name)` | The part, with its strings case-folded |
/// | `time(/placed)`, `-time(/placed)` | The part, with its RFC 3339 strings as instants |
/// | `each(/tags)`, `nocase(each(/tags))`, `time(each(/visits))` | Each element of an array |
///
/// A field has exactly one spelling, and an expression with a modifier is never a valid pointer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Field {
    pointer: Pointer,
    collation: Collation,
    is_descending: bool,
    is_each: bool,
}

impl Field {
    /// Parses an expression. The pointer may contain parentheses, which need no escape.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let is_descending = text.starts_with('-');
        let mut rest = &text[usize::from(is_descending)..];
        let collation = if strip_call(&mut rest, "nocase(")? {
            Collation::Insensitive
        } else if strip_call(&mut rest, "time(")? {
            Collation::Time
        } else {
            Collation::Sensitive
        };
        let is_each = strip_call(&mut rest, "each(")?;

        if is_descending && is_each {
            return Err(ParseError::new("each() cannot be descending; remove the \"-\""));
        }
        if !rest.is_empty() && !rest.starts_with('/') {
            return Err(ParseError::new(
                "a JSON Pointer must be empty or start with \"/\"; write a field as /a, -/a, \
                 nocase(/a), -nocase(/a), each(/a) or nocase(each(/a)), or with time in place of nocase",
            ));
        }

        Ok(Self { pointer: Pointer::parse(rest)?, collation, is_descending, is_each })
    }

    /// Returns the field for each element of the array at `pointer`.
    pub fn each(pointer: Pointer) -> Self {
        Self { is_each: true, ..pointer.into() }
    }

    /// Sets how the field's strings compare.
    #[must_use]
    pub fn with_collation(self, collation: Collation) -> Self {
        Self { collation, ..self }
    }

    /// Flips the direction. An `each` field has no direction, and stays unchanged.
    #[must_use]
    pub fn reversed(self) -> Self {
        Self { is_descending: !self.is_descending && !self.is_each, ..self }
    }

    /// Returns the pointer to the part.
    pub fn pointer(&self) -> &Pointer {
        &self.pointer
    }

    /// Returns how the field's strings compare.
    pub fn collation(&self) -> Collation {
        self.collation
    }

    /// True if greater values sort first.
    pub fn is_descending(&self) -> bool {
        self.is_descending
    }

    /// True if the field stands for each element of an array.
    pub fn is_each(&self) -> bool {
        self.is_each
    }

    /// True if the field is a pointer without modifiers.
    pub fn is_plain(&self) -> bool {
        self.collation == Collation::Sensitive && !self.is_descending && !self.is_each
    }
}

/// Removes `opening` and the final parenthesis from `text`. Returns false if `opening` is absent.
fn strip_call(text: &mut &str, opening: &str) -> Result<bool, ParseError> {
    let Some(rest) = text.strip_prefix(opening) else { return Ok(false) };
    let argument = rest.strip_suffix(')');
    *text = argument.ok_or_else(|| ParseError::new("expected \")\" at the end of the field"))?;
    Ok(true)
}

impl From<Pointer> for Field {
    fn from(pointer: Pointer) -> Self {
        Self { pointer, collation: Collation::Sensitive, is_descending: false, is_each: false }
    }
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.is_descending { "-" } else { "" };
        let pointer = &self.pointer;
        match (self.collation.function(), self.is_each) {
            (None, false) => write!(f, "{sign}{pointer}"),
            (None, true) => write!(f, "each({pointer})"),
            (Some(function), false) => write!(f, "{sign}{function}({pointer})"),
            (Some(function), true) => write!(f, "{function}(each({pointer}))"),
        }
    }
}
