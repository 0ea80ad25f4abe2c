//! Tombstones of deleted users, which keep their certificates revoked if the name is used again.
//!
//! A certificate names its user, so without a tombstone it would be valid for any later user of
//! that name. To bound the number of tombstones, the oldest are merged into a single catch-all
//! tombstone, which applies to every newly created user regardless of name.
//!
//! A tombstone is stored as a disabled user named `(deleted) NAME`, because release 0.2.0 preserves
//! disabled users but rejects an access document with unknown fields. Tombstones therefore work
//! without raising the cluster version, and release 0.2.0 can still read backups.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{CertificateRules, Document, Incarnations, Password, Role, Token, User};

/// The prefix of a stored tombstone's name. User names cannot begin with it.
pub(super) const PREFIX: &str = "(deleted) ";

/// Maximum number of tombstones. They take about 90 KB with typical names.
const TOMBSTONES_MAX: usize = 512;

/// The name of the catch-all tombstone, into which the oldest tombstones of deleted users are
/// merged. Its certificate revocation time applies to every newly created user, regardless of name.
const EVERYONE: &str = "";

/// For each deleted user, the time in milliseconds up to which its certificates are revoked.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Tombstones(BTreeMap<String, u64>);

impl Tombstones {
    /// Revokes the certificates of `name` that were issued at or before `time`.
    pub(super) fn add(&mut self, name: &str, time: u64) {
        if time == 0 {
            return;
        }
        self.raise(name, time);
        while self.0.len() > TOMBSTONES_MAX {
            let named = self.0.iter().filter(|(name, _)| *name != EVERYONE);
            let Some((oldest, &time)) = named.min_by_key(|(_, time)| **time) else { return };
            let oldest = oldest.clone();
            self.0.remove(&oldest);
            self.raise(EVERYONE, time);
        }
    }

    /// Adds all tombstones of `other`.
    pub(super) fn merge(&mut self, other: Self) {
        for (name, time) in other.0 {
            self.add(&name, time);
        }
    }

    /// True if a tombstone applies to `name`.
    pub(super) fn covers(&self, name: &str) -> bool {
        self.0.contains_key(name) || self.0.contains_key(EVERYONE)
    }

    fn raise(&mut self, name: &str, time: u64) {
        let known = self.0.entry(name.to_owned()).or_default();
        *known = time.max(*known);
    }

    /// Removes the tombstone of `name`. Returns the time up to which the certificates of a new user
    /// with that name are revoked, or 0 if none are.
    pub(super) fn take(&mut self, name: &str) -> u64 {
        let own = self.0.remove(name);
        own.max(self.0.get(EVERYONE).copied()).unwrap_or_default()
    }
}

/// The JSON form of a [`Document`], in which `users` includes the tombstones.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EncodedDocument {
    format: u32,
    roles: BTreeMap<String, Role>,
    users: BTreeMap<String, User>,
    tokens: BTreeMap<String, Token>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    passwords: BTreeMap<String, Password>,
    #[serde(default, skip_serializing_if = "CertificateRules::is_empty")]
    certificate_rules: Box<CertificateRules>,
}

impl From<Document> for EncodedDocument {
    fn from(document: Document) -> Self {
        let Document {
            format,
            roles,
            mut users,
            tokens,
            deleted,
            incarnations,
            passwords,
            certificate_rules,
        } = document;
        incarnations.embed(&mut users);
        for (name, certificates_made_after) in deleted.0 {
            let tombstone = User { disabled: true, certificates_made_after, ..User::default() };
            users.insert(format!("{PREFIX}{name}"), tombstone);
        }
        Self { format, roles, users, tokens, passwords, certificate_rules }
    }
}

impl From<EncodedDocument> for Document {
    fn from(encoded: EncodedDocument) -> Self {
        let EncodedDocument { format, roles, users, tokens, passwords, certificate_rules } =
            encoded;
        let (tombstones, mut users): (BTreeMap<_, _>, BTreeMap<_, _>) =
            users.into_iter().partition(|(name, _)| name.starts_with(PREFIX));
        let mut deleted = Tombstones::default();
        for (name, tombstone) in tombstones {
            let (name, time) = (&name[PREFIX.len()..], tombstone.certificates_made_after);
            match users.get_mut(name) {
                // A node of release 0.2.0 has recreated the user and ignored the tombstone.
                Some(user) => user.certificates_made_after = user.certificates_made_after.max(time),
                None => deleted.add(name, time),
            }
        }
        let incarnations = Incarnations::extract(&mut users);
        Self { format, roles, users, tokens, deleted, incarnations, passwords, certificate_rules }
    }
}

#[cfg(test)]
mod tests {
    use kvstore_storage::util::time::Timestamp;

    use super::*;
    use crate::access::{ChangeRecord, UserChange};

    /// Creates the user, and returns the time up to which its certificates are revoked.
    fn create(document: &mut Document, name: &str) -> u64 {
        let created =
            document.set_user(name, UserChange::default(), ChangeRecord::default(), false);
        created.expect("a valid name");
        document.users[name].certificates_made_after
    }

    fn delete(document: &mut Document, name: &str, time: u64) {
        assert_eq!(document.delete_user_at(name, Timestamp::from_millis(time), false), Ok(true));
    }

    fn stored(document: &Document) -> Document {
        let read = Document::from_json(document.to_json().as_bytes()).expect("its own JSON");
        assert_eq!(read, *document);
        read
    }

    #[test]
    fn recreated_user_inherits_the_time_of_its_deletion() {
        let mut document = Document::default();
        assert_eq!(create(&mut document, "ada"), 0, "a certificate may precede its user");
        delete(&mut document, "ada", 700);
        let mut document = stored(&document);
        assert_eq!(document.users.len(), 1, "a tombstone is not a user");
        assert_eq!((create(&mut document, "bob"), create(&mut document, "ada")), (0, 700));
        delete(&mut document, "ada", 600);
        assert_eq!(create(&mut document, "ada"), 700, "a slow clock revives nothing");
        assert_eq!(document.delete_user("ada", false), Ok(true));
        assert_eq!(create(&mut document, "ada"), 700);
        assert!(!document.to_json().contains(PREFIX));
    }

    #[test]
    fn tombstone_applies_to_a_user_that_an_older_release_recreated() {
        let mut document = Document::default();
        create(&mut document, "ada");
        delete(&mut document, "ada", 700);
        let mut older = EncodedDocument::from(document);
        assert!(older.users["(deleted) ada"].disabled);
        older.users.insert("ada".to_owned(), User::default());
        assert_eq!(stored(&older.into()).users["ada"].certificates_made_after, 700);
    }

    #[test]
    fn evicted_tombstones_apply_to_every_new_user() {
        let mut document = Document::default();
        for time in 1..=TOMBSTONES_MAX as u64 + 9 {
            create(&mut document, &format!("u{time}"));
            delete(&mut document, &format!("u{time}"), time);
        }
        let mut document = stored(&document);
        assert_eq!(document.deleted.0.len(), TOMBSTONES_MAX);
        assert_eq!(["u1", "u10", "u11"].map(|name| create(&mut document, name)), [10, 10, 11]);
        assert_eq!(document.users["admin"].certificates_made_after, 0);
    }
}
