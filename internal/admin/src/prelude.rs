//! The extension traits that hold the internal methods of released types, in this crate and below.

pub use kvstore_internal_api::prelude::*;

pub use crate::AdminApiExt;
pub use crate::observe::ObserverExt;
