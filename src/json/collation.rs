//! The ways in which strings can compare.

/// How strings compare. It applies to string values at any depth, but never to member names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Collation {
    /// By code point.
    #[default]
    Sensitive,
    /// By code point after the full case folding of Unicode 16.0, so `Straße` equals `STRASSE`.
    /// Accents are significant, and strings are not normalized.
    Insensitive,
    /// [RFC 3339 times](crate::is_time) as instants. Other strings compare by code point and sort
    /// before all times, but only a time passes a test that is bounded by a time.
    Time,
}

impl Collation {
    /// Returns the name of the function that selects this collation in a [`Field`] expression.
    pub const fn function(self) -> Option<&'static str> {
        match self {
            Self::Sensitive => None,
            Self::Insensitive => Some("nocase"),
            Self::Time => Some("time"),
        }
    }
}
