//! Rejects requests that need a [`Capability`] which the cluster version does not have yet.

use std::sync::Arc;

use futures::FutureExt as _;
use kvstore_core::cluster::{Capability, VersionGate as _};
use kvstore_core::error::{Error, Reason, Result};

use super::cluster::ClusterFuture;
use super::member::Member;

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
