//! Reports problems with the CAs, revocation lists and secrets in the security directory.

use kvstore_core::telemetry::alarms::AlarmSignals;
use kvstore_net::tls::{CA, ClusterSecrets, SECRET, Trust};

use super::Tls;

impl Tls {
    /// Adds the state of the security directory to `signals`.
    pub fn describe(&self, signals: &mut AlarmSignals) {
        let now = signals.now;
        let files = self.security.current();
        let trust = Trust::of(&files);

        // `overdue` has only the first CA to expire, which may have expired long ago.
        signals.certificates = files.overdue(now);
        signals.certificates.extend(trust.expiring_issuers(now).map(|ends| (CA, ends)));
        signals.unfit_issuers = trust.unfit_issuers(now);
        signals.stale_lists = trust.stale_lists(now);
        signals.mismatched_lists = trust.mismatched_lists();
        signals.weak_secrets.extend(ClusterSecrets::of(&files).defects(SECRET));

        let watched = self.watched.lock();
        let error = watched.unfit.as_ref().filter(|_| watched.is_reported);
        signals.security_reload_error = error.map(ToString::to_string);
    }
}
