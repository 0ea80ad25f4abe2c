//! Determines under which names etcd would admit the certificates of `kvstore cert revoke`.
//!
//! A revocation stores a hash, so only its comment, which defaults to the certificate's names,
//! reveals the common name. Without that, the certificate may have any name.

use kvstore_core::access::{COMMENT_BYTES_MAX, COMMON_NAME_PREFIX, CertificateId, Document};
use kvstore_storage::util::time::Timestamp;

/// The revoked certificates that have not expired.
#[derive(Default)]
pub(super) struct Revocations<'a> {
    /// The parts of the comments that start with a common name.
    named: Vec<&'a str>,
    pub(super) unnamed: Vec<CertificateId>,
}

impl<'a> Revocations<'a> {
    pub(super) fn new(document: &'a Document, now: Timestamp) -> Self {
        let mut revocations = Self::default();
        let revoked = document.certificate_rules().revoked.iter();

        for (id, revocation) in revoked.filter(|(id, _)| !id.is_obsolete(now)) {
            let comment = &revocation.comment;
            let may_be_truncated = comment.len() + size_of::<char>() > COMMENT_BYTES_MAX;
            if may_be_truncated || !comment.contains(COMMON_NAME_PREFIX) {
                revocations.unnamed.push(*id);
            }

            let starts = comment.match_indices(COMMON_NAME_PREFIX);
            revocations.named.extend(starts.map(|(at, prefix)| &comment[at + prefix.len()..]));
        }
        revocations
    }

    /// True if a revoked certificate may have this common name.
    pub(super) fn may_include(&self, common_name: &str) -> bool {
        let continues_name = |next: char| next.is_alphanumeric() || next == '-';
        let mut rests = self.named.iter().filter_map(|text| text.strip_prefix(common_name));
        !self.unnamed.is_empty() || rests.any(|rest| !rest.starts_with(continues_name))
    }
}
