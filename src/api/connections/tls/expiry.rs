//! Decides when to log that a certificate expires soon.
//!
//! The thresholds shrink with the certificate's lifetime, so that a short-lived certificate causes
//! no warnings as long as it is renewed on time. cert-manager, for example, renews a certificate
//! when a third of its lifetime is left.

use std::time::Duration;

use kvstore_net::tls::CertificateInfo;
use kvstore_storage::util::time::Timestamp;

const DAY: Duration = Duration::from_hours(24);

/// How close a certificate is to its expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// The remaining validity is below both 30 days and a quarter of the certificate's lifetime.
    Warning,
    /// The remaining validity is below both 7 days and a twelfth of the certificate's lifetime.
    Error,
    Expired,
}

/// The contents of a certificate expiry warning. The node logs a warning whenever this value
/// changes. It includes the days left, so it changes at least daily until the certificate expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ExpiryNotice {
    pub(super) urgency: Urgency,
    days_left: u64,
    ends: Timestamp,
}

impl ExpiryNotice {
    /// Returns the expiry warning for `certificate`, or `None` if its expiry is still far off.
    pub(super) fn of(certificate: &CertificateInfo, now: Timestamp) -> Option<Self> {
        let left = certificate.ends.saturating_since(now);
        let urgency = if left.is_zero() {
            Urgency::Expired
        } else if left < (DAY * 7).min(certificate.lifetime() / 12) {
            Urgency::Error
        } else if left < (DAY * 30).min(certificate.lifetime() / 4) {
            Urgency::Warning
        } else {
            return None;
        };
        Some(Self { urgency, days_left: left.as_secs() / DAY.as_secs(), ends: certificate.ends })
    }

    /// Formats the time that is left at `now`.
    pub(super) fn time_left(&self, now: Timestamp) -> String {
        match self.ends.saturating_since(now).as_secs() / 60 {
            minutes @ ..120 => format!("{minutes} min"),
            minutes @ ..2_880 => format!("{} hours", minutes / 60),
            _ => format!("{} days", self.days_left),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_are_relative_to_the_lifetime() {
        let at = |hours| Timestamp::BEGINNING.saturating_add(Duration::from_hours(hours));
        for (lifetime, left, expected) in [
            (24, 24, None),
            (24, 7, None),
            (24, 5, Some((Urgency::Warning, "5 hours"))),
            (24, 1, Some((Urgency::Error, "60 min"))),
            (24, 0, Some((Urgency::Expired, "0 min"))),
            (90 * 24, 29 * 24, None),
            (800 * 24, 30 * 24, None),
            (800 * 24, 29 * 24, Some((Urgency::Warning, "29 days"))),
            (800 * 24, 6 * 24, Some((Urgency::Error, "6 days"))),
        ] {
            let (names, issuer) = Default::default();
            let certificate = CertificateInfo { names, begins: at(0), ends: at(lifetime), issuer };
            let now = at(lifetime - left);
            let notice = ExpiryNotice::of(&certificate, now);
            let found = notice.map(|notice| (notice.urgency, notice.time_left(now)));
            let expected = expected.map(|(urgency, text)| (urgency, text.to_owned()));
            assert_eq!(found, expected, "{left} of {lifetime} hours");
        }
    }
}
