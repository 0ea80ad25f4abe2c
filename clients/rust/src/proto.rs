//! The generated protobuf messages and gRPC stubs, for use with [`raw::Client`](crate::raw::Client).
//!
//! Messages gain fields and enums gain values in later releases, so end a message literal with
//! `..Default::default()`, and give a `match` a wildcard arm.

#[doc(hidden)]
pub mod codec;
mod feed;
mod method;
mod operation;
mod unary;

pub use self::generated::{admin, v1};
pub(crate) use self::method::Method;

#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::pedantic,
    clippy::allow_attributes_without_reason,
    clippy::unwrap_used,
    rustdoc::redundant_explicit_links,
    reason = "generated code"
)]
mod generated {
    /// The key/value API, `kvstore.v1`.
    pub mod v1 {
        include!(concat!(env!("OUT_DIR"), "/kvstore.v1.rs"));
        #[cfg(feature = "server")]
        include!(concat!(env!("OUT_DIR"), "/kvstore.v1.serde.rs"));
    }

    /// The administration API, `kvstore.admin.v1`.
    pub mod admin {
        include!(concat!(env!("OUT_DIR"), "/kvstore.admin.v1.rs"));
        #[cfg(feature = "server")]
        include!(concat!(env!("OUT_DIR"), "/kvstore.admin.v1.serde.rs"));
    }
}
