//! Replaces the access document with the one from a backup.

use super::{Document, OPERATOR, TokenHash, is_user_name};
use crate::cluster::TransitionError;
use crate::util::time::Timestamp;

impl Document {
    /// Like [`Self::from_json`], but also validates the entries, because a client supplies them.
    #[doc(hidden)]
    pub fn from_backup(text: &[u8]) -> Result<Self, String> {
        let document = Self::from_json(text)?;
        let message = |TransitionError(message)| message;
        document.check_size().map_err(message)?;
        for (name, role) in &document.roles {
            Self::default().set_role(name, role.clone()).map_err(message)?;
        }
        for (name, user) in &document.users {
            if !is_user_name(name) || name == OPERATOR {
                return Err(format!("{name:?} is not a valid user name"));
            }
            document.check_certificates(name, user.certificates.iter()).map_err(message)?;
        }
        for (hash, token) in &document.tokens {
            if TokenHash::parse(hash).is_none() || !document.users.contains_key(&token.user) {
                return Err(format!("a token of {:?} has an invalid hash or no user", token.user));
            }
        }
        for (name, password) in &document.passwords {
            document.check_password(name, password.hash()).map_err(message)?;
        }
        Ok(document)
    }

    /// Replaces all users, roles and tokens with `saved`. A certificate that either document has
    /// revoked stays revoked, and users that `saved` lacks are deleted at the time `now`.
    #[doc(hidden)]
    pub fn restore(&mut self, saved: Self, now: Timestamp) {
        let mut previous = std::mem::replace(self, saved);
        for (name, user) in &mut self.users {
            let revoked = match previous.users.remove(name) {
                Some(user) => user.certificates_made_after,
                None => previous.deleted.take(name),
            };
            user.certificates_made_after = user.certificates_made_after.max(revoked);
        }
        for (name, user) in previous.users {
            self.deleted.add(&name, user.certificates_made_after.max(now.as_millis()));
        }
        self.deleted.merge(previous.deleted);
        self.certificate_rules.merge(*previous.certificate_rules, &self.users);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{ChangeRecord, Token, User, UserChange};

    /// Creates the user, and returns the time up to which its certificates are revoked.
    fn create(document: &mut Document, name: &str) -> u64 {
        document
            .set_user(name, UserChange::default(), ChangeRecord::default(), false)
            .expect("valid");
        document.users[name].certificates_made_after
    }

    #[test]
    fn restore_is_idempotent_and_revives_no_certificate() {
        let (mut saved, mut current) = (Document::default(), Document::default());
        create(&mut saved, "ada");
        for (name, time) in [("ada", 5), ("bob", 6)] {
            create(&mut current, name);
            current.delete_user_at(name, Timestamp::from_millis(time), false).expect("no admin");
        }
        create(&mut current, "eve");
        current.restore(saved.clone(), Timestamp::from_millis(7));
        assert!(current.users.keys().eq(saved.users.keys()));
        let once = current.clone();
        current.restore(saved, Timestamp::from_millis(8));
        assert_eq!(current, once);
        assert_eq!(["ada", "bob", "eve"].map(|name| create(&mut current, name)), [5, 6, 7]);
    }

    #[test]
    fn invalid_entries_are_rejected() {
        let is_valid =
            |document: &Document| Document::from_backup(document.to_json().as_bytes()).is_ok();
        let (mut reserved, mut orphan) = (Document::default(), Document::default());
        assert!(is_valid(&reserved));
        reserved.users.insert(OPERATOR.to_owned(), User::default());
        orphan.tokens.insert(TokenHash::of("token").to_string(), Token::default());
        assert!(!is_valid(&reserved) && !is_valid(&orphan));
    }
}
