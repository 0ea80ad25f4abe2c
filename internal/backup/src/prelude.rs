//! The extension traits that hold the internal methods of released types, in this crate and below.

pub use kvstore_internal_db::prelude::*;

pub use crate::agent::AgentExt;
pub use crate::copy::requirements::ManifestExt;
pub use crate::job::AgentJobExt;
pub use crate::load::AgentLoadExt;
pub use crate::load_etcd::AgentLoadEtcdExt;
pub use crate::load_history::AgentLoadHistoryExt;
pub use crate::points::archiver::AgentArchiverExt;
pub use crate::points::final_point::AgentFinalPointExt;
pub use crate::target_check::AgentTargetCheckExt;
