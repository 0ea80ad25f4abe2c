//! Builds the errors for rejected credentials, and finds their causes.

use super::{Access, Table};
use crate::access::{Certificate, Origin, USER_URI_PREFIX, User, causes};
use crate::error::{Error, Reason};

impl Table {
    /// Returns the error for a rejected credential. The message is the same for every `cause`, so
    /// that it reveals nothing about other users.
    #[cold]
    pub(super) fn reject(&self, cause: &'static str) -> Error {
        if self.people.is_none() {
            return users_not_loaded();
        }

        let message = "the credential is unknown, revoked or expired; the node's audit log has the cause and the remedy";
        Error::new(Reason::BadCredential, message).because(cause)
    }

    /// Returns the error for a revoked certificate, which is retryable if the connection has worked.
    pub(super) fn reject_certificate(
        &self,
        origin: &Origin,
        has_worked: bool,
        cause: &'static str,
    ) -> Error {
        let interruption = if has_worked { origin.interrupt(cause) } else { None };
        interruption.unwrap_or_else(|| self.reject(cause))
    }

    /// Returns the error for a login of `name`, who has no usable password.
    pub(super) fn reject_passwordless(&self, name: &str) -> Error {
        self.reject(match self.user(name) {
            None => causes::USER_UNKNOWN,
            Some(user) if user.disabled => causes::USER_DISABLED,
            Some(_) => causes::NO_PASSWORD,
        })
    }

    /// Explains why the certificate name `name` authenticates no user.
    #[cold]
    pub(super) fn unmatched_cause(&self, name: &str) -> &'static str {
        if self.is_of_disabled_user(name) {
            causes::USER_DISABLED
        } else if name.starts_with(USER_URI_PREFIX) {
            causes::USER_UNKNOWN
        } else {
            causes::CERTIFICATE_UNBOUND
        }
    }

    fn is_of_disabled_user(&self, certificate_name: &str) -> bool {
        if let Some(name) = certificate_name.strip_prefix(USER_URI_PREFIX) {
            return self.user(name).is_some_and(|user| user.disabled);
        }

        let mut users = self.people.iter().flat_map(|people| people.users.values());
        users.any(|user| user.disabled && user.certificates.contains(certificate_name))
    }

    fn user(&self, name: &str) -> Option<&User> {
        self.people.as_ref()?.users.get(name)
    }
}

#[cold]
pub(super) fn users_not_loaded() -> Error {
    let message = "this node does not know the cluster's users yet; until it does, it serves only operators (clients that hold the cluster secret)";
    Error::new(Reason::NotServing, message)
}

/// Explains the rejections that happen outside [`Access::identify`].
impl Access {
    /// Returns the error for a login of `user`, who has no usable password.
    pub fn reject_passwordless(&self, user: &str) -> Error {
        self.table.load().reject_passwordless(user)
    }

    /// Explains why a client with `certificate` is anonymous.
    pub fn anonymity_cause(&self, certificate: &Certificate) -> &'static str {
        let table = self.table.load();
        if certificate.names.iter().any(|name| table.is_of_disabled_user(name)) {
            causes::USER_DISABLED
        } else {
            causes::CERTIFICATE_UNBOUND
        }
    }
}
