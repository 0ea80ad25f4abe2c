//! Rejects requests that need a [`Capability`] which the cluster version does not have yet.

use std::sync::Arc;

use futures::FutureExt as _;

use super::cluster::{ClusterAdmin, ClusterFuture};
use super::member::Member;
use crate::cluster::{Capability, VersionGate as _};
use crate::error::{Error, Reason, Result};
use crate::prelude::*;

impl dyn ClusterAdmin + '_ {
    /// Returns whether the cluster has `capability`, as confirmed by a quorum. Use it before falling
    /// back to a weaker guarantee.
    pub(crate) fn confirm_capability(&self, capability: Capability) -> ClusterFuture<bool> {
        match self.as_member() {
            Some(member) => member.confirm_capability(capability),
            None => self.confirm_as_feature(capability),
        }
    }
}

#[easy_ext::ext(ClusterAdminCapabilitiesExt)]
pub impl dyn ClusterAdmin + '_ {
    /// Checks that all nodes support `capability`.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION, or NOT_SERVING if this node does not know the cluster version yet.
    /// Neither error proves that the cluster lacks the capability: only `confirm_capability` does.
    fn check_capability(&self, capability: Capability) -> Result<()> {
        match self.as_member() {
            Some(member) => member.check_capability(capability),
            None => self.check_as_feature(capability),
        }
    }
}

impl Member {
    pub(super) fn check_capability(&self, capability: Capability) -> Result<()> {
        let state = self.node()?.meta().state().filter(|state| state.has_version());
        let state = state.ok_or_else(version_unknown)?;
        if state.has_capability(capability) { Ok(()) } else { Err(version_too_low(capability)) }
    }

    pub(super) fn confirm_capability(&self, capability: Capability) -> ClusterFuture<bool> {
        let meta = self.node().map(|node| Arc::clone(node.meta()));
        async move {
            let state = meta?.confirmed().await?;
            if state.has_version() {
                Ok(state.has_capability(capability))
            } else {
                Err(version_unknown())
            }
        }
        .boxed()
    }
}

/// Returns the error for a request that needs `capability` in a cluster without it.
pub(crate) fn version_too_low(capability: Capability) -> Error {
    let message = format!(
        "{} need version {} of the cluster; run `kvstore cluster upgrade` to find nodes with an older release",
        capability.name(),
        capability.since()
    );
    Error::new(Reason::FailedPrecondition, message)
}

pub(crate) fn version_unknown() -> Error {
    let message = "this node does not know the cluster version yet, because it has just started or the cluster is new; nothing was changed; try again";
    Error::new(Reason::NotServing, message)
}
