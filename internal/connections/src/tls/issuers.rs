//! Applies `kvstore.security.unfit-issuers`, and reports problems with CAs and revocation lists.
//!
//! With `auto`, the cluster's initial version decides, so that a node which joins an upgraded cluster
//! accepts the same certificates as the other nodes. Until a node knows that version, it tolerates an
//! unfit issuer only for peers, which it needs in order to learn the version.

use std::io;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Tls;
use super::rejections::RateLimit;
use crate::access::Connection;
use crate::cluster::InitialVersionExt as _;
use crate::config::UnfitIssuers;
use crate::net::tls::{CA, ClientVerifier, ClusterSecrets, SECRET, Trust, describe_certificate};
use crate::node::Node;
use crate::telemetry::alarms::AlarmSignals;

/// How long the alarm names an issuer after the last connection that depended on it.
const REPORTED_FOR: Duration = Duration::from_hours(1);

/// The state of the policy for unfit issuers.
#[derive(Default)]
pub(super) struct IssuerPolicy {
    setting: UnfitIssuers,
    node: OnceLock<Weak<OnceLock<Arc<Node>>>>,
    /// Whether unfit issuers are rejected, once that is known.
    rejects: OnceLock<bool>,
    /// The defect that was last tolerated. It may be that of an intermediate outside `ca.crt`.
    pub(super) tolerated: Mutex<Option<(String, Instant)>>,
    /// The connections that depend on a defect. Each alarm sample removes the closed ones.
    dependents: Mutex<Vec<(Weak<Connection>, String)>>,
    warnings: RateLimit,
}

impl IssuerPolicy {
    pub(super) fn new(setting: UnfitIssuers) -> Self {
        Self { setting, ..Self::default() }
    }

    /// Returns a defect on which an open or recent connection has depended.
    fn defect_in_use(&self) -> Option<String> {
        let mut tolerated = self.tolerated.lock();
        let mut dependents = self.dependents.lock();
        if let Some((_, defect)) = dependents.last() {
            *tolerated = Some((defect.clone(), Instant::now()));
        }
        dependents.retain(|(connection, _)| connection.strong_count() > 0);

        let (defect, time) = tolerated.as_ref()?;
        (time.elapsed() < REPORTED_FOR).then(|| defect.clone())
    }

    fn decide(&self) -> Option<bool> {
        match self.setting {
            UnfitIssuers::Reject => Some(true),
            UnfitIssuers::Report => Some(false),
            UnfitIssuers::Auto => {
                let node = self.node.get()?.upgrade()?;
                node.get()?.meta().state()?.has_always_checked_issuers()
            }
        }
    }
}

impl Tls {
    /// Sets the node whose cluster's initial version decides the policy `auto`.
    pub fn follow(&self, node: &Arc<OnceLock<Arc<Node>>>) {
        self.issuers.node.get_or_init(|| Arc::downgrade(node));
    }

    /// Puts the policy into effect, once it is known. Returns whether unfit issuers are rejected.
    pub(super) fn apply_issuer_policy(&self) -> Option<bool> {
        if let Some(rejects) = self.issuers.rejects.get() {
            return Some(*rejects);
        }

        let rejects = self.issuers.decide()?;
        let _no_reload = self.watched.lock();
        Some(*self.issuers.rejects.get_or_init(|| {
            if rejects {
                Trust::reject_unfit_issuers(&self.security);
            }
            rejects
        }))
    }

    /// Reports a completed handshake that depended on an unfit issuer, or fails if it may not.
    pub(super) fn check_issuer(
        &self,
        verifier: &ClientVerifier,
        connection: &Arc<Connection>,
        is_peer: bool,
    ) -> io::Result<()> {
        let Some(defect) = verifier.result().and_then(|it| it.ok()?.unfit_issuer.as_ref()) else {
            return Ok(());
        };
        if self.apply_issuer_policy().unwrap_or(!is_peer) {
            return Err(io::Error::other(format!("{defect}, and this node is still starting")));
        }

        self.issuers.dependents.lock().push((Arc::downgrade(connection), defect.clone()));
        let address = connection.address;
        let certificate = verifier.certificate().map(describe_certificate).unwrap_or_default();
        if let Some(suppressed) = self.issuers.warnings.admit(certificate.clone()) {
            logging::warn!(%address, %certificate, suppressed, "accepted a certificate although {defect}; see kvstore.security.unfit-issuers");
        }
        Ok(())
    }

    /// Adds the state of the security directory to `signals`.
    pub fn describe(&self, signals: &mut AlarmSignals) {
        let now = signals.now;
        let files = self.security.current();
        let trust = Trust::of(&files);

        // `overdue` has only the first CA to expire, which may have expired long ago.
        signals.certificates = files.overdue(now);
        signals.certificates.extend(trust.expiring_issuers(now).map(|ends| (CA, ends)));
        signals.stale_lists = trust.stale_lists(now);
        signals.mismatched_lists = trust.mismatched_lists();
        signals.weak_secrets.extend(ClusterSecrets::of(&files).defects(SECRET));

        let in_use = self.issuers.defect_in_use();
        if let Some(rejects) = self.apply_issuer_policy() {
            signals.rejects_unfit_issuers = rejects;
            signals.unfit_issuers = trust.unfit_issuers(now);
            let unlisted = in_use.filter(|defect| !signals.unfit_issuers.contains(defect));
            signals.unfit_issuers.extend(unlisted);
        }

        let watched = self.watched.lock();
        let error = watched.unfit.as_ref().filter(|_| watched.is_reported);
        signals.security_reload_error = error.map(ToString::to_string);
    }
}
