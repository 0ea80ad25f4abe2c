//! The extension traits that hold the internal methods of released types, in this crate and below.

pub use kvstore_internal_backup::prelude::*;

pub use crate::NodeContextExt;
pub use crate::admin::member::MemberExt;
pub use crate::middleware::admission::InFlightAdmissionExt;
pub use crate::middleware::auth::AuthLayerExt;
