//! Carries a user's write permissions in a command, so that the state machine can compare them with
//! the keys of a lease in the same step in which it uses the lease.
//!
//! The released [`LeaseUser`] cannot gain a variant, so the scope follows the principal in
//! [`LeaseUser::Named`]: a NUL character, which no principal contains, and a JSON array of prefixes.

use super::LeaseUser;

const SEPARATOR: char = '\0';

/// The key prefixes that a user may write. They are sorted, and none starts with another.
#[derive(Debug, PartialEq, Eq)]
pub struct LeaseScope(Vec<String>);

impl LeaseScope {
    /// Returns the user `principal` with the scope `prefixes`.
    pub fn user(principal: &str, prefixes: &[String]) -> LeaseUser {
        debug_assert!(!principal.contains(SEPARATOR), "user names are printable");
        debug_assert!(prefixes.is_sorted(), "permissions have sorted prefixes");

        let prefixes = serde_json::to_string(prefixes).expect("strings are serializable");
        LeaseUser::Named(format!("{principal}{SEPARATOR}{prefixes}"))
    }

    /// Returns the scope of `user`, or `None` if it is unlimited. A malformed scope covers no key.
    pub fn of(user: &LeaseUser) -> Option<Self> {
        let LeaseUser::Named(name) = user else { return None };
        let (_, prefixes) = name.split_once(SEPARATOR)?;
        Some(Self(serde_json::from_str(prefixes).unwrap_or_default()))
    }

    /// Returns the prefix that covers `key`, if there is one.
    pub fn prefix_of(&self, key: &str) -> Option<&str> {
        let following = self.0.partition_point(|prefix| prefix.as_str() <= key);
        let prefix = self.0[..following].last()?.as_str();
        key.starts_with(prefix).then_some(prefix)
    }
}

/// Returns the text of a [`LeaseUser::Named`] without its scope.
pub(super) fn principal(name: &str) -> &str {
    name.split_once(SEPARATOR).map_or(name, |(principal, _)| principal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scope_has_a_fixed_format_and_keeps_the_principal() {
        let user = LeaseScope::user("ada\n1f", &["a/".to_owned(), "c\0".to_owned()]);
        assert_eq!(user, LeaseUser::Named("ada\n1f\0[\"a/\",\"c\\u0000\"]".to_owned()));
        assert!(user.may_use("ada\n1f") && !user.may_use("ada"));

        let scope = LeaseScope::of(&user).expect("a scope");
        let prefixes = ["a", "a/", "b", "c\0d"].map(|key| scope.prefix_of(key));
        assert_eq!(prefixes, [None, Some("a/"), None, Some("c\0")]);
    }
}
