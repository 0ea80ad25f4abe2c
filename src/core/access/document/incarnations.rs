//! Distinguishes a user from deleted users of the same name.
//!
//! Leases and request ids belong to a **principal**. For the first user of a name, that is the name
//! itself, as in release 0.3.0. A later user gets a random incarnation, and its principal is the
//! name, a line feed and the incarnation. User names cannot contain a line feed.
//!
//! An incarnation is stored as a role `(incarnation) ID` of its user, which is not a valid role
//! name. A new field would break the backup commands of release 0.3.0, which reject unknown fields
//! in the access document but preserve unknown roles.

use std::collections::BTreeMap;

use super::{Document, User};

const ROLE_PREFIX: &str = "(incarnation) ";
const SEPARATOR: char = '\n';

/// The incarnation of each user that has one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Incarnations(BTreeMap<String, u64>);

impl Incarnations {
    /// Moves the incarnations out of the stored form of `users`.
    pub(super) fn extract(users: &mut BTreeMap<String, User>) -> Self {
        let parse = |role: &String| u64::from_str_radix(role.strip_prefix(ROLE_PREFIX)?, 16).ok();

        let mut incarnations = BTreeMap::new();
        for (name, user) in users {
            if let Some(incarnation) = user.roles.iter().find_map(parse) {
                incarnations.insert(name.clone(), incarnation);
                user.roles.retain(|role| parse(role).is_none());
            }
        }
        Self(incarnations)
    }

    /// Converts `users` to their stored form.
    pub(super) fn embed(self, users: &mut BTreeMap<String, User>) {
        for (name, incarnation) in self.0 {
            if let Some(user) = users.get_mut(&name) {
                user.roles.insert(format!("{ROLE_PREFIX}{incarnation:x}"));
            }
        }
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }
}

impl Document {
    /// True if no user has this name, but a deleted user may have had it.
    pub fn was_deleted(&self, name: &str) -> bool {
        !self.users.contains_key(name) && self.deleted.covers(name)
    }

    /// Sets the incarnation of a user that was just created.
    pub fn set_incarnation(&mut self, name: &str, incarnation: u64) {
        assert!(self.users.contains_key(name), "only a user has an incarnation");
        self.incarnations.0.insert(name.to_owned(), incarnation);
    }

    /// True if any user has an incarnation.
    pub fn has_incarnations(&self) -> bool {
        !self.incarnations.0.is_empty()
    }

    /// Returns the user's principal, if that differs from its name.
    pub(in crate::access) fn principal(&self, name: &str) -> Option<String> {
        self.incarnations.0.get(name).map(|id| format!("{name}{SEPARATOR}{id:x}"))
    }
}

/// Returns the user name in a principal.
pub fn principal_name(principal: &str) -> &str {
    principal.split_once(SEPARATOR).map_or(principal, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use kvstore_storage::util::time::Timestamp;

    use super::*;

    const STORED: &str = r#"{"format":1,"roles":{},"users":{"ada":{"roles":["(incarnation) 1f","reader"],"disabled":false,"certificates":[],"certificates_made_after":7,"rate":0,"in_flight":0,"changed":{"by":"admin","at":9}}},"tokens":{}}"#;

    #[test]
    fn incarnation_is_stored_and_restored_with_its_user() {
        let saved = Document::from_backup(STORED.as_bytes()).expect("valid");
        assert!(saved.users["ada"].roles.iter().eq(["reader"]));
        assert_eq!(saved.to_json(), STORED);

        let mut document = Document::default();
        document.restore(saved, Timestamp::from_millis(10));
        assert_eq!(document.principal("ada").as_deref(), Some("ada\n1f"));
        assert!(document.was_deleted("admin") && !document.was_deleted("bob"));

        assert_eq!(document.delete_user("ada", true), Ok(true));
        assert!(document.was_deleted("ada") && !document.has_incarnations());
    }
}
