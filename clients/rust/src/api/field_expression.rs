//! Builds the field expressions of indexes and orderings.

use std::fmt;

/// A field of an index or of a query's `sort`. Both also accept the expression's text.
///
/// ```
/// # use kvstore_client::FieldExpression;
/// assert_eq!(FieldExpression::at("/total").descending().to_string(), "-/total");
/// assert_eq!(FieldExpression::at("/name").descending().nocase().to_string(), "-nocase(/name)");
/// assert_eq!(FieldExpression::each("/tags").nocase().to_string(), "nocase(each(/tags))");
/// assert_eq!(FieldExpression::at("/placed").time().descending().to_string(), "-time(/placed)");
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct FieldExpression {
    operand: String,
    ignores_case: bool,
    is_descending: bool,
}

impl FieldExpression {
    /// Selects the part at a JSON Pointer, in ascending order.
    pub fn at(pointer: impl Into<String>) -> Self {
        Self { operand: pointer.into(), ignores_case: false, is_descending: false }
    }

    /// Indexes each element of the array at a JSON Pointer, for
    /// [`Field::contains`](crate::Field::contains). An index can have one such field, which cannot
    /// be descending.
    pub fn each(pointer: impl Into<String>) -> Self {
        Self::at(format!("each({})", pointer.into()))
    }

    /// Indexes case-folded strings, for queries with
    /// [`ignore_case`](crate::builders::Query::ignore_case).
    pub fn nocase(mut self) -> Self {
        self.ignores_case = true;
        self
    }

    /// Indexes RFC 3339 strings as instants, for queries with
    /// [`as_time`](crate::builders::Query::as_time). Excludes [`Self::nocase`].
    pub fn time(mut self) -> Self {
        self.operand = format!("time({})", self.operand);
        self
    }

    /// Orders the field from its greatest value to its least.
    pub fn descending(mut self) -> Self {
        self.is_descending = true;
        self
    }
}

impl fmt::Display for FieldExpression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.is_descending { "-" } else { "" };
        if self.ignores_case {
            write!(f, "{sign}nocase({})", self.operand)
        } else {
            write!(f, "{sign}{}", self.operand)
        }
    }
}

impl From<FieldExpression> for String {
    fn from(expression: FieldExpression) -> Self {
        expression.to_string()
    }
}
