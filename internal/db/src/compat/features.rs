//! The released feature checks of a [`Node`].

use crate::cluster::{Capability, Feature, ReleasedCapability, VersionGate as _};
use crate::node::Node;

impl Node {
    /// Returns true if all nodes of the cluster support `feature`.
    pub fn allows(&self, feature: Feature) -> bool {
        self.has_capability(Capability::from_feature(feature))
    }

    /// Returns true if all nodes of the cluster support `capability`.
    #[doc(hidden)]
    pub fn supports(&self, capability: ReleasedCapability) -> bool {
        self.has_capability(Capability::from_released(capability))
    }
}
