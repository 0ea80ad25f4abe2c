//! Capability checks for a program's own [`ClusterAdmin`], whose methods take only a [`Feature`].

use futures::FutureExt as _;
use futures::future::ready;

use crate::cluster::{Capability, Feature};
use crate::error::{Reason, Result};
use crate::{ClusterAdmin, ClusterFuture, version_too_low};

impl dyn ClusterAdmin + '_ {
    /// Calls `check_feature`, or uses the ring's cluster version for a later capability.
    pub(crate) fn check_as_feature(&self, capability: Capability) -> Result<()> {
        if let Some(feature) = capability.to_feature() {
            return self.check_feature(feature);
        }

        // The check of any feature shows whether the node knows the cluster version yet.
        match self.check_feature(Feature::Documents) {
            Err(error) if error.reason() == Reason::NotServing => Err(error),
            _ if self.ring().cluster_version >= capability.since() => Ok(()),
            _ => Err(version_too_low(capability)),
        }
    }

    /// Calls `confirm_feature`. The absence of a later capability cannot be confirmed, and is
    /// returned as an error.
    pub(crate) fn confirm_as_feature(&self, capability: Capability) -> ClusterFuture<bool> {
        match capability.to_feature() {
            Some(feature) => self.confirm_feature(feature),
            None => ready(self.check_as_feature(capability).map(|()| true)).boxed(),
        }
    }
}
