//! Describes a call for the slow request log and the activity samples, without allocating.

use kvstore_core::access::{Caller, SharedIdentity};
use kvstore_core::telemetry::Subject;

use super::call::Call;

/// The keys and the user of a call.
pub(super) struct CallSubject {
    pub(super) keys: Subject,
    pub(super) user: SharedIdentity,
    /// The bytes of keys and values, if the call writes. It is 0 for a transaction that only reads.
    pub(super) written_bytes: usize,
}

impl CallSubject {
    /// Describes a call that sends no values.
    #[inline]
    pub(super) fn new(caller: &Caller, keys: Subject) -> Self {
        Self { written_bytes: keys.key_bytes().len(), keys, user: SharedIdentity::of(caller) }
    }

    /// Sets the bytes of the keys and values that the call writes.
    #[inline]
    pub(super) const fn writing(mut self, bytes: usize) -> Self {
        self.written_bytes = bytes;
        self
    }
}

impl Call {
    /// Describes a call that accesses one key or a prefix.
    #[inline]
    pub(super) fn subject(&self, key: &str) -> CallSubject {
        CallSubject::new(&self.caller, Subject::of(key))
    }

    /// Describes a call that accesses `count` keys.
    pub(super) fn subject_of_many(&self, first: Option<&str>, count: usize) -> CallSubject {
        CallSubject::new(&self.caller, Subject::first_of(first, count))
    }

    /// Like [`Self::subject`], for a key of the etcd API.
    pub(super) fn etcd_subject(&self, key: &[u8]) -> CallSubject {
        CallSubject::new(&self.caller, Subject::of_etcd_key(key))
    }
}
