//! The table of the key/value API's operations.

pub use kvstore_internal_core::operations::{Audience, Op, OperationClass, Rpc, is_service_path};
