//! The id of a client certificate, such as `ba7816bf8f01cfea414140de5dae2223-20290312`.
//!
//! The first part is half of the SHA-256 of the signed content (the TBSCertificate). The usual
//! fingerprint is unsuitable, because it covers the signature, and anyone can turn the ECDSA
//! signature `(r, s)` into the equally valid `(r, -s)`. Serial numbers are unsuitable, because many
//! private CAs repeat them.
//!
//! The second part is the expiry date in UTC, so the id alone determines when a rule is obsolete.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use jiff::civil::Date;
use kvstore_storage::util::time::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// How long after its expiry date a node with a slow clock may still accept a certificate.
const CLOCK_MARGIN: Duration = Duration::from_hours(24);

/// Identifies one certificate. Ids are ordered by expiry date.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct CertificateId {
    expiry: Date,
    hash: u128,
}

impl CertificateId {
    /// Returns the id of the certificate that has the content `signed`, and expires at `ends`.
    pub fn new(signed: &[u8], ends: Timestamp) -> Self {
        let digest = Sha256::digest(signed);
        let half = digest.first_chunk().expect("SHA-256 has 32 bytes");
        Self { expiry: date(ends), hash: u128::from_be_bytes(*half) }
    }

    /// True if the certificate has expired for every node.
    pub fn is_obsolete(&self, now: Timestamp) -> bool {
        self.expiry.saturating_add(CLOCK_MARGIN) < date(now)
    }

    fn parse(text: &str) -> Option<Self> {
        let (hash, expiry) = text.split_once('-')?;
        let is_hash = hash.len() == 32 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_date = expiry.len() == 8 && expiry.bytes().all(|byte| byte.is_ascii_digit());
        if !is_hash || !is_date {
            return None;
        }

        Some(Self { expiry: expiry.parse().ok()?, hash: u128::from_str_radix(hash, 16).ok()? })
    }
}

fn date(time: Timestamp) -> Date {
    Date::constant(1970, 1, 1).saturating_add(Duration::from_millis(time.as_millis()))
}

impl fmt::Display for CertificateId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { expiry, hash } = self;
        write!(f, "{hash:032x}-{:04}{:02}{:02}", expiry.year(), expiry.month(), expiry.day())
    }
}

impl FromStr for CertificateId {
    type Err = &'static str;

    /// The error does not quote `text`, which may be a secret that was passed by mistake.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text).ok_or(
            "a certificate id has 32 hexadecimal digits, a hyphen and a date, and is neither a fingerprint nor a serial number; `kvstore cert show FILE` and the audit log print it",
        )
    }
}

impl TryFrom<String> for CertificateId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<CertificateId> for String {
    fn from(id: CertificateId) -> Self {
        id.to_string()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn stored_ids_keep_their_meaning() {
        for (ends, date) in [
            (86_399_999, "19700101"),
            (86_400_000, "19700102"),
            (253_402_300_799_000, "99991231"),
            (u64::MAX, "99991231"),
        ] {
            let id = CertificateId::new(b"abc", Timestamp::from_millis(ends));
            assert_eq!(id.to_string(), format!("ba7816bf8f01cfea414140de5dae2223-{date}"));
        }
    }

    proptest! {
        #[test]
        fn each_id_has_one_spelling(
            ends in 0..1_u64 << 48,
            at in 0..41_usize,
            replacement in "[-+0-9a-gAé ]{0,2}",
        ) {
            let id = CertificateId::new(&ends.to_be_bytes(), Timestamp::from_millis(ends));
            let mut text = id.to_string();
            prop_assert_eq!(text.parse(), Ok(id));

            text.replace_range(at..=at, &replacement);
            if let Ok(other) = text.parse::<CertificateId>() {
                prop_assert_eq!(other.to_string(), text.to_lowercase());
            }
        }
    }
}
