//! The keys to which a quota or a history policy applies.

use serde::{Deserialize, Serialize};

use super::KeyPattern;

/// A prefix or a pattern.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyScope {
    /// The keys with this prefix, which form one tenant.
    Prefix(String),
    /// The keys that match the pattern. Each matching prefix is a tenant.
    Pattern(KeyPattern),
}

impl KeyScope {
    /// Returns the prefix or the pattern.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Prefix(prefix) => prefix,
            Self::Pattern(pattern) => pattern.as_str(),
        }
    }

    /// Returns `prefix` or `pattern`.
    pub const fn kind(&self) -> &'static str {
        if self.is_prefix() { "prefix" } else { "pattern" }
    }

    /// True if the scope is a single tenant.
    pub const fn is_prefix(&self) -> bool {
        matches!(self, Self::Prefix(_))
    }

    /// Returns the prefix that all keys in the scope share.
    pub fn literal_prefix(&self) -> &str {
        match self {
            Self::Prefix(prefix) => prefix,
            Self::Pattern(pattern) => pattern.literal_prefix(),
        }
    }

    /// Returns the prefix of the tenant that contains `key`.
    pub fn tenant<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        match self {
            Self::Prefix(prefix) => key.get(..prefix.len()).filter(|it| *it == prefix.as_bytes()),
            Self::Pattern(pattern) => pattern.scope(key),
        }
    }

    /// True if the scope contains `key`, and thus every key that starts with it.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.tenant(key).is_some()
    }

    /// True if the scope contains some key that starts with `prefix`.
    pub fn overlaps_prefix(&self, prefix: &[u8]) -> bool {
        match self {
            Self::Prefix(own) => self.contains(prefix) || own.as_bytes().starts_with(prefix),
            Self::Pattern(pattern) => pattern.overlaps_prefix(prefix),
        }
    }

    /// True if some key is in both scopes.
    pub fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Pattern(left), Self::Pattern(right)) => left.overlaps(right),
            (Self::Prefix(prefix), scope) | (scope, Self::Prefix(prefix)) => {
                scope.overlaps_prefix(prefix.as_bytes())
            }
        }
    }

    /// Returns the scope's position in a catalog, in which the patterns come first.
    pub(super) fn sort_key(&self) -> (bool, &str) {
        (self.is_prefix(), self.as_str())
    }
}

impl From<&str> for KeyScope {
    fn from(prefix: &str) -> Self {
        Self::Prefix(prefix.to_owned())
    }
}
