//! Request errors.

pub use kvstore_internal_core::error::{Error, Kind, Reason, Result};
