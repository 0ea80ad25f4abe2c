//! Login tokens, which a node issues to a client that has presented a user's password.
//!
//! A token is `kvp_` and, in base64, an HMAC-SHA256, the expiry time and the user's name. The HMAC is
//! keyed with the cluster secret, so every node can verify it without stored state, and a backup is
//! not enough to forge it. It also covers the password's hash and the time at which the password was
//! set, so changing or removing the password revokes the token.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, Mac as _};
use kvstore_storage::util::time::Timestamp;
use sha2::Sha256;

use super::{Password, Secrets};

/// The prefix of every login token.
pub(super) const PREFIX: &str = "kvp_";

/// How long a token can start requests. As in etcd, an open stream outlives its token.
pub(super) const LIFETIME: Duration = Duration::from_hours(1);

/// Separates these HMACs from the other uses of the cluster secret.
const LABEL: &[u8] = b"kvstore login token";

/// A parsed token, whose fields are untrusted until it is verified.
pub(super) struct LoginToken {
    pub(super) user: String,
    pub(super) ends: Timestamp,
    mac: [u8; 32],
}

impl LoginToken {
    /// Returns the text of a new token, or `None` if the node has no cluster secret.
    pub(super) fn issue(
        secrets: &Secrets,
        user: &str,
        password: &Password,
        ends: Timestamp,
    ) -> Option<String> {
        let mac = sign(secrets.0.first()?, user, password, ends).finalize().into_bytes();
        let bytes = [&mac[..], &ends.as_millis().to_be_bytes(), user.as_bytes()].concat();
        Some(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes)))
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text.strip_prefix(PREFIX)?).ok()?;
        let (mac, rest) = bytes.split_first_chunk()?;
        let (ends, user) = rest.split_first_chunk()?;

        Some(Self {
            user: String::from_utf8(user.to_vec()).ok()?,
            ends: Timestamp::from_millis(u64::from_be_bytes(*ends)),
            mac: *mac,
        })
    }

    /// True if the token was issued for `password`, with one of `secrets`.
    pub(super) fn verify(&self, secrets: &Secrets, password: &Password) -> bool {
        let mut macs = secrets.0.iter().map(|key| sign(key, &self.user, password, self.ends));
        macs.any(|mac| mac.verify_slice(&self.mac).is_ok())
    }
}

/// Only the last field varies in length, so the message is unambiguous.
fn sign(key: &Hmac<Sha256>, user: &str, password: &Password, ends: Timestamp) -> Hmac<Sha256> {
    key.clone()
        .chain_update(LABEL)
        .chain_update(ends.as_millis().to_be_bytes())
        .chain_update(password.changed.at.to_be_bytes())
        .chain_update(password.hash())
        .chain_update(user)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::access::{ADMIN, Access, ChangeRecord, Connection, Document, LastToken};

    const NOW: Timestamp = Timestamp::BEGINNING;

    fn document(set_at: u64) -> Document {
        let mut document = Document::default();
        let hash = format!("$2a$04${}", ".".repeat(53));
        let changed = ChangeRecord { by: String::new(), at: set_at };
        document.set_password(ADMIN, &hash, changed).expect("valid");
        document
    }

    fn node(secrets: &[&str]) -> Access {
        let access = Access::default();
        access.trust(Secrets::new(secrets.iter().copied()));
        access.follow(Some(&document(1)));
        access
    }

    fn connection() -> Connection {
        Connection {
            address: ([127, 0, 0, 1], 1).into(),
            is_guarded: true,
            channel: None,
            certificate: None,
            last_token: LastToken::default(),
        }
    }

    fn token() -> String {
        let access = node(&["old"]);
        let password = access.password(ADMIN).expect("set");
        access.issue_token(ADMIN, &password, NOW).expect("a secret")
    }

    #[test]
    fn token_starts_requests_on_any_node_until_it_expires() {
        let access = node(&["new", "old"]);
        assert!(node(&["new"]).identify(&connection(), Some(&token()), NOW).is_err());

        let connection = connection();
        let mut stream = access.identify(&connection, Some(&token()), NOW).expect("valid");
        let later = NOW.saturating_add(LIFETIME);
        assert!(access.identify(&connection, Some(&token()), later).is_err());
        assert!(access.renew(&mut stream, || later).is_ok());
    }

    #[test]
    fn token_and_its_streams_end_with_the_password() {
        let mut disabled = document(1);
        disabled.users.get_mut(ADMIN).expect("built in").disabled = true;

        for changed in [Document::default(), document(2), disabled] {
            let access = node(&["old"]);
            let connection = connection();
            let mut stream = access.identify(&connection, Some(&token()), NOW).expect("valid");

            access.follow(Some(&changed));
            assert!(access.identify(&connection, Some(&token()), NOW).is_err());
            assert!(access.renew(&mut stream, || NOW).is_err());
        }
    }

    proptest! {
        #[test]
        fn altered_token_is_rejected(at in 0..64_usize, replacement in "[a-zA-Z0-9_é]{0,2}") {
            let mut altered = token();
            altered.replace_range(at..=at, &replacement);
            let result = node(&["old"]).identify(&connection(), Some(&altered), NOW);
            prop_assert_eq!(result.is_ok(), altered == token());
        }
    }
}
