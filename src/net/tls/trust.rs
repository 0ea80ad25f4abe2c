//! Decides whether a node trusts the certificate of a client or a peer, and until when.
//!
//! webpki builds the paths to the CAs in `ca.crt`. A path counts if none of its certificates is in
//! `ca.crl`, and all of its issuers are fit (`path`).

use std::cell::RefCell;
use std::cmp::Reverse;
use std::sync::Arc;

use kvstore_storage::util::time::Timestamp;
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::{CertificateError, DistinguishedName, OtherError};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use super::crl::RevocationList;
use super::path::PathCertificate;
use super::version1::Version1;
use super::{CA, Files, NodeFiles, REVOCATIONS, SecurityDirError, content, provider};

/// The role in which a certificate is presented.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Usage {
    Client,
    Server,
}

/// The properties of a trusted certificate chain.
#[derive(Debug, Clone)]
pub struct VerifiedChain {
    /// The next time at which a certificate on the path expires, including the CA's.
    pub ends: Timestamp,
}

/// The reason why a certificate is not trusted, with a remedy.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{why}")]
pub struct Rejection {
    /// Selects the TLS alert.
    pub(super) alert: CertificateError,
    why: String,
}

impl Rejection {
    fn new(alert: CertificateError, why: impl Into<String>) -> Self {
        Self { alert, why: why.into() }
    }
}

impl From<webpki::Error> for Rejection {
    fn from(error: webpki::Error) -> Self {
        let alert = match error {
            webpki::Error::UnknownIssuer => {
                let why = "its issuer is unknown; add its CA to ca.crt; X.509 version 1 needs its direct issuer there, without name constraints";
                return Self::new(CertificateError::UnknownIssuer, why);
            }
            webpki::Error::CertExpired { .. } => CertificateError::Expired,
            webpki::Error::CertNotValidYet { .. } => CertificateError::NotValidYet,
            webpki::Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
            webpki::Error::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
            _ => CertificateError::Other(OtherError(Arc::new(error.clone()))),
        };

        // The error's fields can be as large as the certificate.
        let name: String =
            error.to_string().chars().take_while(char::is_ascii_alphanumeric).collect();
        let remedy = "its chain must be within its validity period, allow client authentication, and be signed by a CA in ca.crt with SHA-256 or better";
        Self::new(alert, format!("{name}; {remedy}"))
    }
}

/// The CAs and revocation lists of one load of the security directory.
#[derive(Debug, Default)]
pub struct Trust {
    /// The certificates in `ca.crt`. The last to expire comes first, so that a renewed CA wins.
    authorities: Vec<PathCertificate>,
    /// The same certificates in the same order.
    anchors: Vec<TrustAnchor<'static>>,
    subjects: Vec<DistinguishedName>,
    /// The authorities that are revoked, or descend from a revoked one.
    revoked: Vec<PathCertificate>,
    pub(super) lists: Vec<RevocationList>,
}

impl Trust {
    /// Parses `ca.crt` and `ca.crl`, both of which may be missing. Keeps the `earlier` lists that
    /// `ca.crl` does not replace.
    pub(super) fn read(
        files: &Files,
        earlier: &[RevocationList],
    ) -> Result<Self, SecurityDirError> {
        let mut trust = Self::default();
        if let Some(pem) = content(files.common.ca.as_deref()) {
            let roots = files.common.roots(CA, pem)?;
            let mut pairs = Vec::new();
            for (der, anchor) in files.common.certificates(CA, pem)?.iter().zip(&roots.roots) {
                let malformed = || files.file_error(CA, "has a certificate that cannot be read");
                pairs.push((PathCertificate::parse(der).ok_or_else(malformed)?, anchor.clone()));
            }
            pairs.sort_by_key(|(authority, _)| Reverse(authority.ends));
            (trust.authorities, trust.anchors) = pairs.into_iter().unzip();
            trust.subjects = roots.subjects();
        }

        if let Some(file) = &files.revocations {
            let lists = RevocationList::parse_all(file, &trust.authorities);
            trust.lists = lists.map_err(|why| files.file_error(REVOCATIONS, why))?;
        }
        let retained = RevocationList::retain(earlier, &trust.lists, &trust.authorities);
        trust.lists.extend(retained);

        while let Some(authority) = trust.next_revoked_authority() {
            trust.revoked.push(authority);
        }
        Ok(trust)
    }

    /// Finds a revoked intermediate in `ca.crt`. Paths end there, so they omit the revoking CA.
    fn next_revoked_authority(&self) -> Option<PathCertificate> {
        let is_revoked = |it: &&PathCertificate| {
            // Roots often have a fixed serial number, which another key of the CA may have reused.
            let applies = |list: &&RevocationList| !it.is_self_issued() || list.is_signed_by(it);
            self.lists.iter().filter(applies).any(|list| list.revokes(it))
                || self.revoked.iter().any(|parent| it.is_issued_by(parent))
        };
        self.authorities.iter().filter(|it| !self.revoked.contains(it)).find(is_revoked).cloned()
    }

    /// Returns the CAs and lists of `files`.
    pub fn of(files: &NodeFiles) -> &Arc<Self> {
        &files.trust
    }

    /// True if the CAs or the lists are not those of `before`.
    pub(super) fn differs_from(&self, before: &Self) -> bool {
        self.authorities != before.authorities || self.lists != before.lists
    }

    /// True if no CA is trusted.
    pub fn is_empty(&self) -> bool {
        self.authorities.is_empty()
    }

    pub(super) fn subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    /// Describes the unfit CAs in `ca.crt`, omitting a CA that also has a fit certificate there.
    pub fn unfit_issuers(&self, now: Timestamp) -> Vec<String> {
        let describe = |authority: &PathCertificate| {
            let defect = authority.issuer_defect(0, now)?;
            let mut copies = self.authorities.iter().filter(|it| it.is_same_authority(authority));
            let is_replaced = copies.any(|it| it.issuer_defect(0, now).is_none());
            (!is_replaced).then(|| format!("the issuer {authority} {defect}"))
        };
        self.authorities
            .iter()
            .filter(|it| !it.is_self_signed_leaf())
            .filter_map(describe)
            .collect()
    }

    /// Like [`Self::unfit_issuers`], for the content of a client's `ca.crt`.
    pub fn unfit_issuers_in(pem: &[u8], now: Timestamp) -> Result<Vec<String>, SecurityDirError> {
        let mut files = Files::default();
        files.common.ca = Some(pem.to_vec());
        Ok(Self::read(&files, &[])?.unfit_issuers(now))
    }

    /// Returns the expiry times of the CAs that are in the last sixth of their lifetime.
    pub fn expiring_issuers(&self, now: Timestamp) -> impl Iterator<Item = Timestamp> {
        let valid = self.authorities.iter().rev().filter(move |it| now < it.ends);
        valid
            .filter(move |it| {
                it.ends.saturating_since(now) <= it.ends.saturating_since(it.begins) / 6
            })
            .map(|it| it.ends)
    }

    /// Names the CAs whose lists are past their next update. Such lists still apply.
    pub fn stale_lists(&self, now: Timestamp) -> Vec<String> {
        self.lists.iter().filter_map(|list| list.staleness(now)).collect()
    }

    /// Describes the lists that `ca.crl` has lost or rolled back, or that cannot be verified. They
    /// still apply.
    pub fn mismatched_lists(&self) -> Vec<String> {
        self.lists.iter().filter_map(RevocationList::mismatch).collect()
    }

    /// Verifies the node's own certificate, as peers with the same files would.
    pub fn verify_own(files: &NodeFiles) -> Result<VerifiedChain, Rejection> {
        files.trust.verify_chain(&files.identity.chain, Usage::Server, UnixTime::now())
    }

    /// Returns when the node's own certificate or a peer's `chain` stops being trusted, whichever
    /// comes first. Returns `None` if `chain` is not trusted now.
    pub fn peer_connection_ends(
        files: &NodeFiles,
        chain: &[CertificateDer<'_>],
    ) -> Option<Timestamp> {
        let remote = files.trust.verify_chain(chain, Usage::Server, UnixTime::now()).ok()?;
        let own = Self::verify_own(files).map_or(files.facts().ends, |own| own.ends);
        Some(own.min(remote.ends))
    }

    pub(super) fn verify_chain(
        &self,
        chain: &[CertificateDer<'_>],
        usage: Usage,
        time: UnixTime,
    ) -> Result<VerifiedChain, Rejection> {
        let (first, rest) = chain.split_first().ok_or(webpki::Error::BadDer)?;
        self.verify(first, rest, usage, time)
    }

    /// Verifies `certificate` as of `time`. Does not check its names.
    pub(super) fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        time: UnixTime,
    ) -> Result<VerifiedChain, Rejection> {
        let now = Timestamp::from_millis(time.as_secs().saturating_mul(1_000));
        let leaf = PathCertificate::parse(certificate).ok_or(webpki::Error::BadDer)?;
        if now >= leaf.ends {
            return Err(Rejection::new(CertificateError::Expired, "it has expired; renew it"));
        }
        if now < leaf.begins {
            let why = "it is not valid yet; check the clocks of this node and of the CA";
            return Err(Rejection::new(CertificateError::NotValidYet, why));
        }

        // Search until a path is trusted, and otherwise report why the first path was rejected.
        let best = RefCell::new(None);
        let judge = |issuers: &[PathCertificate]| {
            let result = self.check_path(&leaf, issuers, now);
            let is_trusted = result.is_ok();
            if is_trusted || best.borrow().is_none() {
                best.replace(Some(result));
            }
            if is_trusted { Ok(()) } else { Err(webpki::Error::UnknownIssuer) }
        };

        let searched = match Version1::parse(certificate).filter(|_| usage == Usage::Client) {
            Some(parsed) => self.search_version1(&parsed, &judge),
            None => self.search(certificate, intermediates, usage, time, &judge),
        };
        best.into_inner().unwrap_or_else(|| Err(searched.expect_err("every path is judged").into()))
    }

    fn search(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        time: UnixTime,
        judge: &Judge<'_>,
    ) -> Result<(), webpki::Error> {
        let visit = |path: &VerifiedPath<'_>| {
            let parsed =
                path.intermediate_certificates().map(|it| PathCertificate::parse(&it.der()));
            let mut issuers = parsed.collect::<Option<Vec<_>>>().ok_or(webpki::Error::BadDer)?;

            // Compare addresses, because the certificates of a renewed CA have equal anchors.
            let index = self.anchors.iter().position(|it| std::ptr::eq(it, path.anchor()));
            issuers.push(self.authorities[index.expect("paths end at a given anchor")].clone());
            judge(&issuers)
        };

        let algorithms = provider().signature_verification_algorithms.all;
        let usage = match usage {
            Usage::Client => KeyUsage::client_auth(),
            Usage::Server => KeyUsage::server_auth(),
        };
        EndEntityCert::try_from(certificate)?
            .verify_for_usage(
                algorithms,
                &self.anchors,
                intermediates,
                time,
                usage,
                None,
                Some(&visit),
            )
            .map(drop)
    }

    fn search_version1(
        &self,
        certificate: &Version1<'_>,
        judge: &Judge<'_>,
    ) -> Result<(), webpki::Error> {
        let mut error = webpki::Error::UnknownIssuer;
        for (anchor, authority) in self.anchors.iter().zip(&self.authorities) {
            match certificate.verify(anchor).and_then(|()| judge(std::slice::from_ref(authority))) {
                Ok(()) => return Ok(()),
                Err(webpki::Error::UnknownIssuer) => {}
                Err(specific) => error = specific,
            }
        }
        Err(error)
    }

    /// Checks a path whose signatures are valid. `issuers` starts with the issuer of `leaf`.
    fn check_path(
        &self,
        leaf: &PathCertificate,
        issuers: &[PathCertificate],
        now: Timestamp,
    ) -> Result<VerifiedChain, Rejection> {
        let revoked = |certificate: &PathCertificate| {
            Rejection::new(CertificateError::Revoked, format!("ca.crl revokes {certificate}"))
        };

        let mut chain = VerifiedChain { ends: leaf.ends };
        let mut subject = leaf;
        for (depth, issuer) in issuers.iter().enumerate() {
            if self.lists.iter().any(|list| list.revokes(subject)) {
                return Err(revoked(subject));
            }
            if self.revoked.contains(issuer) {
                return Err(revoked(issuer));
            }

            // As in Go, a self-signed certificate in `ca.crt` vouches for itself without being a CA.
            if let Some(defect) =
                issuer.issuer_defect(depth, now).filter(|_| issuer.der != leaf.der)
            {
                let why = format!("the issuer {issuer} {defect}; replace that CA");
                return Err(Rejection::new(CertificateError::UnknownIssuer, why));
            }
            chain.ends = chain.ends.min(issuer.ends);
            subject = issuer;
        }
        Ok(chain)
    }
}

/// Receives the issuers of a candidate path, and fails if the search should continue.
type Judge<'a> = dyn Fn(&[PathCertificate]) -> Result<(), webpki::Error> + 'a;
