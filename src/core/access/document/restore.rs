//! Replaces the access document with the one from a backup, and keeps credentials revoked across a
//! restore.

use kvstore_storage::util::time::Timestamp;

use super::{ADMIN, Document, OPERATOR, Result, TokenHash, User, is_user_name, refuse};
use crate::cluster::TransitionError;

impl Document {
    /// Like [`Self::from_json`], but also validates the entries, because a client supplies them.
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

    /// True if a new cluster could accept a credential that this document rejects.
    pub fn has_revocations(&self) -> bool {
        let mut fresh = Self::default();
        fresh.adopt_revocations(self);
        fresh != Self::default()
    }

    /// Like [`Self::restore`], but revives no credential that this document or `latest` rejects.
    /// `latest` is the newest known document of the backed-up cluster. Without `saved`, this cluster
    /// keeps its own users. Idempotent.
    ///
    /// # Errors
    ///
    /// Fails and changes nothing if the revocations would remove the last admin.
    pub fn restore_with_revocations(
        &mut self,
        saved: Option<Self>,
        latest: &Self,
        is_same_cluster: bool,
        now: Timestamp,
    ) -> Result<()> {
        let had_admin = saved.as_ref().unwrap_or(self).has_admin();
        let mut restored = self.clone();

        let advice = if let Some(mut saved) = saved {
            saved.revoke_since(latest);
            if is_same_cluster {
                saved.revoke_since(self);
            } else {
                saved.adopt_revocations(self);
            }
            restored.restore(saved, now);
            "restore the users of a later time"
        } else {
            // The cluster's own document is newer than any of its backups.
            if !is_same_cluster {
                restored.adopt_revocations(latest);
            }
            "restore the users too (--with users or --only users), or create another admin first"
        };

        if had_admin && !restored.has_admin() {
            return refuse(format!(
                "the restore would leave no admin, because users that were disabled, deleted or demoted stay so; {advice}, or accept revoked credentials with --ignore-revocations"
            ));
        }
        restored.check_size()?;
        *self = restored;
        Ok(())
    }

    /// Rejects the certificates and the users that `other` rejects. Grants nothing, so `other` may
    /// belong to an unrelated cluster.
    fn adopt_revocations(&mut self, other: &Self) {
        for (name, theirs) in &other.users {
            if theirs.disabled && !self.users.contains_key(name) {
                // A JWT can authenticate a name that has no user.
                let certificates_made_after = self.deleted.take(name);
                let changed = theirs.changed.clone();
                let user = User { certificates_made_after, changed, ..User::default() };
                self.users.insert(name.clone(), user);
            }

            let Some(ours) = self.users.get_mut(name) else {
                self.deleted.add(name, theirs.certificates_made_after);
                continue;
            };
            ours.disabled |= theirs.disabled;
            ours.certificates_made_after =
                ours.certificates_made_after.max(theirs.certificates_made_after);
            // Every new cluster gives this role to this user, without an operator's decision.
            if name == ADMIN && ours.changed.at == 0 && !theirs.roles.contains(ADMIN) {
                ours.roles.remove(ADMIN);
            }
        }

        let mut tombstones = other.deleted.clone();
        for (name, ours) in self.users.iter_mut().filter(|(name, _)| other.was_deleted(name)) {
            ours.certificates_made_after = ours.certificates_made_after.max(tombstones.take(name));
        }
        self.deleted.merge(tombstones);

        let mut rules = (*other.certificate_rules).clone();
        rules.revoked.retain(|id, _| !self.certificate_rules.revoked.contains_key(id));
        self.certificate_rules.merge(rules, &self.users);
    }

    /// Also revokes what `later`, a successor of this document, has removed or replaced. A user that
    /// was deleted is only disabled, so that an operator can undo a mistaken deletion.
    fn revoke_since(&mut self, later: &Self) {
        self.adopt_revocations(later);

        self.tokens.retain(|hash, _| later.tokens.contains_key(hash));
        self.passwords.retain(|name, password| {
            later.passwords.get(name).inspect(|later| password.clone_from(later)).is_some()
        });
        for (name, user) in &mut self.users {
            user.disabled |= !later.users.contains_key(name);
        }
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

    const NOW: Timestamp = Timestamp::from_millis(9);

    /// Returns a document with three users that have a token each, and a successor in which `ada` has
    /// lost her token, `bob` is disabled and `eve` is deleted.
    fn before_and_after_revocations() -> (Document, Document) {
        let mut before = Document::default();
        for name in ["ada", "bob", "eve"] {
            create(&mut before, name);
            let token = Token { user: name.to_owned(), ..Token::default() };
            before.tokens.insert(TokenHash::of(name).to_string(), token);
        }

        let mut after = before.clone();
        after.tokens.retain(|_, token| token.user != "ada");
        after.users.get_mut("bob").expect("created").disabled = true;
        after.delete_user_at("eve", Timestamp::from_millis(5), false).expect("no admin");
        (before, after)
    }

    #[test]
    fn older_users_are_restored_without_the_credentials_that_were_revoked_since() {
        let (before, after) = before_and_after_revocations();

        // The revocations are known from a later backup, or only from the cluster itself.
        for (mut cluster, latest, is_same) in
            [(Document::default(), &after, false), (after.clone(), &before, true)]
        {
            let restore = |cluster: &mut Document| {
                let saved = Some(before.clone());
                cluster.restore_with_revocations(saved, latest, is_same, NOW).expect("an admin");
                cluster.clone()
            };
            assert_eq!(restore(&mut cluster), restore(&mut cluster));

            assert!(cluster.tokens.values().map(|token| &token.user).eq(["bob"]));
            let is_disabled = |name| cluster.users[name].disabled;
            assert_eq!(["ada", "bob", "eve"].map(is_disabled), [false, true, true]);
            assert_eq!(cluster.users["eve"].certificates_made_after, 5);
        }
    }

    #[test]
    fn restore_without_users_adopts_revocations_and_grants_nothing() {
        let (before, after) = before_and_after_revocations();
        assert!(!before.has_revocations() && after.has_revocations());

        let mut cluster = Document::default();
        cluster.restore_with_revocations(None, &after, true, NOW).expect("an admin");
        assert_eq!(cluster, Document::default(), "its own backup is older");

        cluster.restore_with_revocations(None, &after, false, NOW).expect("an admin");
        assert!(cluster.tokens.is_empty() && cluster.users.keys().eq([ADMIN, "bob"]));
        assert!(cluster.users["bob"].disabled);
        assert_eq!(create(&mut cluster, "eve"), 5);
    }

    #[test]
    fn revocations_never_remove_the_last_admin() {
        for admin in
            [User { disabled: true, ..Document::default().users[ADMIN].clone() }, User::default()]
        {
            let mut latest = Document::default();
            latest.users.insert(ADMIN.to_owned(), admin);

            let mut cluster = Document::default();
            let error = cluster.restore_with_revocations(None, &latest, false, NOW);
            assert!(error.expect_err("no admin").0.contains("--with users"));
            assert_eq!(cluster, Document::default());
        }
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
