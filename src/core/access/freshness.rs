//! Bounds how long a node trusts its copy of the access document (the users, roles and tokens).
//!
//! A node that is partitioned, or that restarts without its peers, cannot learn of a revocation.
//! The node therefore periodically confirms with a quorum that its copy is current
//! (`node/users.rs`), and each confirmation extends a deadline. After the deadline, the node trusts
//! only operators (clients that hold the cluster secret), whose permissions do not depend on the
//! access document.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::Caller;
use super::lookup::CredentialKind;
use crate::error::{Error, Reason, Result};

const UNLIMITED: u64 = u64::MAX;

/// The monotonic time, in milliseconds, until which this node trusts its copy of the users, roles
/// and tokens.
#[derive(Debug)]
pub struct Freshness(AtomicU64);

impl Default for Freshness {
    /// Trusts the access document indefinitely.
    fn default() -> Self {
        Self(AtomicU64::new(UNLIMITED))
    }
}

impl Freshness {
    /// Trusts the access document until the monotonic time `deadline`, or indefinitely if
    /// `deadline` is `None`.
    pub fn trust_until(&self, deadline: Option<Duration>) {
        let millis = deadline.and_then(|deadline| u64::try_from(deadline.as_millis()).ok());
        self.0.store(millis.unwrap_or(UNLIMITED), Ordering::Release);
    }

    /// True if this node still trusts its copy of the users, roles and tokens at the monotonic time
    /// `now`.
    #[inline]
    pub fn is_fresh(&self, now: impl FnOnce() -> Duration) -> bool {
        let deadline = self.0.load(Ordering::Acquire);
        deadline == UNLIMITED || now() < Duration::from_millis(deadline)
    }

    /// Checks that the permissions of `caller` can be trusted at the monotonic time `now`.
    ///
    /// # Errors
    ///
    /// Returns NOT_SERVING, so that the client retries on another node.
    #[inline]
    pub fn check(&self, caller: &Caller, now: impl FnOnce() -> Duration) -> Result<()> {
        match &caller.known {
            Some(known) if !matches!(known.shown, CredentialKind::Proof) => {
                if self.is_fresh(now) {
                    Ok(())
                } else {
                    Err(unconfirmed())
                }
            }
            _ => Ok(()),
        }
    }
}

#[cold]
fn unconfirmed() -> Error {
    let message = "this node has not confirmed the cluster's users with a quorum since it started, or within kvstore.raft.stale-max, so it may have missed a revocation; the request was not applied; try another node, or use operator access";
    Error::new(Reason::NotServing, message)
}
