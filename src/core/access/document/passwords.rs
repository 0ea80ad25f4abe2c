//! The bcrypt hashes of the passwords with which users log in on the etcd port.
//!
//! The hashes are stored beside the users, in the field `passwords`, so that nothing that lists,
//! logs or replaces a user can reveal or drop a hash. The field is omitted while it is empty.

use std::fmt;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::{ANONYMOUS, ChangeRecord, Document, Result, refuse};
use crate::access::COMMON_NAME_PREFIX;

/// The accepted bcrypt costs. Each step doubles the time of a check, which reaches about a second.
const COSTS: RangeInclusive<u8> = 4..=14;

/// The number of characters of the salt and the digest.
const ENCODED_LENGTH: usize = 53;

/// A user's password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Password {
    bcrypt: String,
    pub(in crate::access) changed: ChangeRecord,
}

impl Password {
    /// Returns the bcrypt hash, which must not be logged.
    pub fn hash(&self) -> &str {
        &self.bcrypt
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(masked)")
    }
}

/// Checks the format and the cost of a bcrypt hash. The error never quotes `hash`.
pub fn check_password_hash(hash: &str) -> Result<(), String> {
    let Some(cost) = cost_of(hash) else {
        return Err("the password hash is not a bcrypt hash of type $2a$, $2b$ or $2y$".to_owned());
    };
    if COSTS.contains(&cost) {
        return Ok(());
    }

    Err(format!(
        "the password hash has bcrypt cost {cost}, but {} to {} is allowed; set the password again with `kvstore user password`",
        COSTS.start(),
        COSTS.end()
    ))
}

/// Returns the cost of a well-formed hash.
fn cost_of(hash: &str) -> Option<u8> {
    let rest = ["$2a$", "$2b$", "$2y$"].iter().find_map(|prefix| hash.strip_prefix(prefix))?;
    let [tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'$', encoded @ ..] = rest.as_bytes() else {
        return None;
    };

    let is_digit = |byte: &u8| byte.is_ascii_alphanumeric() || b"./".contains(byte);
    let is_valid = encoded.len() == ENCODED_LENGTH && encoded.iter().all(is_digit);
    is_valid.then_some((tens - b'0') * 10 + (ones - b'0'))
}

impl Document {
    pub(super) fn check_password(&self, name: &str, hash: &str) -> Result<()> {
        if name == ANONYMOUS {
            return refuse(format!("{ANONYMOUS} has no credentials, so it cannot have a password"));
        }
        if !self.users.contains_key(name) {
            return refuse(format!(
                "there is no user {name}; create it first: kvstore user set {name}"
            ));
        }
        check_password_hash(hash).or_else(refuse)
    }
}

/// The passwords of an access document.
impl Document {
    /// Returns the password of the user `name`, if that user has one.
    pub fn password(&self, name: &str) -> Option<&Password> {
        self.passwords.get(name)
    }

    /// Sets the password of an existing user. Setting the same hash again changes nothing.
    pub fn set_password(&mut self, name: &str, hash: &str, changed: ChangeRecord) -> Result<()> {
        self.check_password(name, hash)?;
        if self.password(name).is_none_or(|password| password.bcrypt != hash) {
            self.passwords.insert(name.to_owned(), Password { bcrypt: hash.to_owned(), changed });
        }
        Ok(())
    }

    /// Removes a user's password. Returns false if there was none.
    pub fn delete_password(&mut self, name: &str) -> bool {
        self.passwords.remove(name).is_some()
    }

    /// True if any user has a password, or is bound to a common name.
    pub fn has_etcd_credentials(&self) -> bool {
        let mut names = self.users.values().flat_map(|user| &user.certificates);
        !self.passwords.is_empty() || names.any(|name| name.starts_with(COMMON_NAME_PREFIX))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::access::UserChange;

    const STORED: &str = r#"{"format":1,"roles":{},"users":{"ada":{"roles":[],"disabled":false,"certificates":["CN:ada"],"certificates_made_after":0,"rate":0,"in_flight":0,"changed":{"by":"","at":0}}},"tokens":{},"passwords":{"ada":{"bcrypt":"$2a$10$.....................................................","changed":{"by":"admin","at":9}}}}"#;

    #[test]
    fn stored_password_survives_an_update_of_its_user_but_not_the_deletion() {
        let mut document = Document::from_backup(STORED.as_bytes()).expect("valid");
        document
            .set_user("ada", UserChange::default(), ChangeRecord::default(), false)
            .expect("valid");
        assert_eq!(document.to_json(), STORED);
        assert!(!format!("{document:?}").contains("$2a$"));

        assert_eq!(document.delete_user("ada", false), Ok(true));
        assert!(!document.has_etcd_credentials());
        assert!(!document.to_json().contains("passwords"));
    }

    proptest! {
        #[test]
        fn backup_needs_a_complete_hash_of_bounded_cost(cost in 0..32_u8, extra in "[a$é]?") {
            let saved = STORED.replace("$10$", &format!("${cost:02}${extra}"));
            let is_valid = Document::from_backup(saved.as_bytes()).is_ok();
            prop_assert_eq!(is_valid, COSTS.contains(&cost) && extra.is_empty());
        }
    }
}
