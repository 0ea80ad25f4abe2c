//! Rules for single client certificates: revocations, and exemptions from a user's cutoff.
//!
//! A **cutoff** ([`User::certificates_made_after`]) rejects certificates by their start date. Some
//! CAs, such as that of k3s, give every certificate the CA's own start date, so a cutoff rejects
//! their new certificates too. An exemption admits one of them without reviving the others.
//!
//! The rules of expired certificates are pruned only to make room, earliest expiry first. Pruning
//! them sooner would let one node with a wrong clock undo all revocations.
//!
//! The field of the rules is omitted while it is empty.

use std::collections::BTreeMap;

use kvstore_storage::util::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::{ChangeRecord, Document, Result, User, refuse};
use crate::access::CertificateId;
use crate::cluster::TransitionError;

/// Maximum number of revocations, and of exemptions. A restore may exceed it instead of dropping a
/// revocation, and is bounded by the size of the document.
const RULES_MAX: usize = 1_000;

/// Maximum length of a revocation's comment.
pub const COMMENT_BYTES_MAX: usize = 128;

/// The rules for single certificates.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CertificateRules {
    /// The revoked certificates. A revocation takes precedence over an exemption.
    pub revoked: BTreeMap<CertificateId, Revocation>,
    /// The certificates that are exempt from their user's current cutoff.
    pub allowed: BTreeMap<CertificateId, Exemption>,
}

/// The revocation of one certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Revocation {
    /// A note for the listing.
    pub comment: String,
    /// See [`ChangeRecord`].
    pub changed: ChangeRecord,
}

/// The exemption of one certificate from one cutoff.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Exemption {
    /// The user who has the cutoff.
    pub user: String,
    cutoff: u64,
}

impl CertificateRules {
    /// True if there are no rules.
    pub fn is_empty(&self) -> bool {
        self.revoked.is_empty() && self.allowed.is_empty()
    }

    pub(super) fn end_exemptions(&mut self, user: &str) {
        self.allowed.retain(|_, exemption| exemption.user != user);
    }

    /// Adds the rules of `other`, and keeps only the exemptions from the cutoffs that `users` have.
    pub(super) fn merge(&mut self, other: Self, users: &BTreeMap<String, User>) {
        let is_current = |(_, exemption): &(CertificateId, Exemption)| {
            let user = users.get(&exemption.user);
            user.is_some_and(|user| user.certificates_made_after == exemption.cutoff)
        };

        let allowed = std::mem::take(&mut self.allowed).into_iter().chain(other.allowed);
        self.allowed.extend(allowed.filter(is_current));
        self.revoked.extend(other.revoked);
    }
}

/// Makes room for the rule of `id`. Returns false if too few certificates have expired.
fn make_room<T>(rules: &mut BTreeMap<CertificateId, T>, id: CertificateId, now: Timestamp) -> bool {
    while rules.len() >= RULES_MAX && !rules.contains_key(&id) {
        match rules.first_entry() {
            Some(first) if first.key().is_obsolete(now) => drop(first.remove()),
            _ => return false,
        }
    }
    true
}

fn unknown_user(name: &str) -> TransitionError {
    TransitionError(format!("there is no user {name}; see `kvstore user list`"))
}

/// The certificate rules of an access document.
impl Document {
    /// Returns the rules for single certificates.
    pub fn certificate_rules(&self) -> &CertificateRules {
        &self.certificate_rules
    }

    /// Revokes a certificate. Revoking it again can only replace the comment.
    pub fn revoke_certificate(&mut self, id: CertificateId, revocation: Revocation) -> Result<()> {
        let revoked = &mut self.certificate_rules.revoked;
        if !make_room(revoked, id, Timestamp::from_millis(revocation.changed.at)) {
            return refuse(format!(
                "the limit of {RULES_MAX} revoked certificates that have not expired is reached; use `kvstore user disable` or a revocation list in ca.crl, or rotate the CA"
            ));
        }

        let stored = revoked.entry(id).or_insert_with(|| revocation.clone());
        if !revocation.comment.is_empty() {
            stored.comment = revocation.comment;
        }
        Ok(())
    }

    /// Undoes a revocation. Returns false if there was none.
    pub fn reinstate_certificate(&mut self, id: CertificateId) -> bool {
        self.certificate_rules.revoked.remove(&id).is_some()
    }

    /// Exempts a certificate from the current cutoff of `user`.
    pub fn allow_certificate(
        &mut self,
        user: &str,
        id: CertificateId,
        now: Timestamp,
    ) -> Result<()> {
        let cutoff =
            self.users.get(user).ok_or_else(|| unknown_user(user))?.certificates_made_after;
        if cutoff == 0 {
            return refuse(format!(
                "user {user} has no cutoff, so no certificate needs an exemption; see `kvstore cert rules`"
            ));
        }

        let rules = &mut self.certificate_rules;
        if rules.revoked.contains_key(&id) {
            return refuse(format!(
                "certificate {id} is revoked; undo that first with `kvstore cert reinstate`"
            ));
        }
        if !make_room(&mut rules.allowed, id, now) {
            return refuse(format!(
                "the limit of {RULES_MAX} exempt certificates that have not expired is reached; remove a cutoff with `kvstore cert allow --all`"
            ));
        }

        rules.allowed.insert(id, Exemption { user: user.to_owned(), cutoff });
        Ok(())
    }

    /// Removes the cutoff of the user `name`, if there is one.
    pub fn remove_cutoff(&mut self, name: &str, changed: ChangeRecord) -> Result<()> {
        let user = self.users.get_mut(name).ok_or_else(|| unknown_user(name))?;
        if std::mem::take(&mut user.certificates_made_after) > 0 {
            // The time is also the entry's revision, which every change must increase.
            let at = changed.at.max(user.changed.at.saturating_add(1));
            user.changed = ChangeRecord { at, ..changed };
        }

        self.certificate_rules.end_exemptions(name);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{ADMIN, UserChange};

    const DAY: u64 = 86_400_000;
    const NOW: Timestamp = Timestamp::BEGINNING;

    const STORED: &str = r#"{"format":1,"roles":{},"users":{},"tokens":{},"certificate_rules":{"revoked":{"ba7816bf8f01cfea414140de5dae2223-20290312":{"comment":"CN:ada","changed":{"by":"admin","at":9}}},"allowed":{"0a7816bf8f01cfea414140de5dae2223-20290312":{"user":"ada","cutoff":7}}}}"#;

    fn expiring(day: u64) -> CertificateId {
        CertificateId::new(&day.to_be_bytes(), Timestamp::from_millis(day * DAY))
    }

    fn revoke(document: &mut Document, id: CertificateId, day: u64) -> Result<()> {
        let changed = ChangeRecord { by: String::new(), at: day * DAY };
        document.revoke_certificate(id, Revocation { comment: String::new(), changed })
    }

    /// Returns a document with a cutoff at `time`, one exemption and one revocation.
    fn with_rules(time: u64) -> Document {
        let certificates_made_after = Some(Timestamp::from_millis(time));
        let change = UserChange { certificates_made_after, ..UserChange::default() };

        let mut document = Document::default();
        document.set_user(ADMIN, change, ChangeRecord::default(), false).expect("valid");
        document.allow_certificate(ADMIN, expiring(time), NOW).expect("a cutoff");
        revoke(&mut document, expiring(10 + time), 0).expect("room");
        document
    }

    #[test]
    fn rules_are_stored_only_if_there_are_any() {
        assert_eq!(Document::from_backup(STORED.as_bytes()).expect("valid").to_json(), STORED);
        assert!(!Document::default().to_json().contains("certificate_rules"));
    }

    #[test]
    fn full_list_prunes_only_the_earliest_expired_certificate() {
        let mut document = Document::default();
        for day in 1..=RULES_MAX as u64 {
            revoke(&mut document, expiring(day), 9_999).expect("room");
        }
        revoke(&mut document, expiring(1), 0).expect("a retry needs no room");
        revoke(&mut document, expiring(5_000), 2).expect_err("within the clock margin");

        revoke(&mut document, expiring(5_000), 3).expect("the first has expired");
        revoke(&mut document, expiring(5_001), 9_999).expect("the second has expired");
        let revoked = &document.certificate_rules.revoked;
        assert_eq!((revoked.len(), revoked.keys().next()), (RULES_MAX, Some(&expiring(3))));
    }

    #[test]
    fn restore_keeps_all_revocations_and_the_exemptions_from_the_later_cutoff() {
        for (current, saved) in [(1, 2), (2, 1)] {
            let mut document = with_rules(current);
            document.restore(with_rules(saved), NOW);

            let rules = &document.certificate_rules;
            assert!(rules.revoked.keys().eq(&[expiring(11), expiring(12)]));
            assert!(rules.allowed.keys().eq(&[expiring(2)]));
        }
    }

    #[test]
    fn exemption_ends_with_its_user() {
        let mut document = with_rules(1);
        assert_eq!(document.delete_user(ADMIN, true), Ok(true));
        assert!(document.certificate_rules.allowed.is_empty());
    }
}
