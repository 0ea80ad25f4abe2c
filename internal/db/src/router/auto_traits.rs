//! Shortens the compilation of the server by several minutes.
//!
//! rustc cannot cache a proof of `Send` or `Sync` inside an `async_trait` method
//! (<https://github.com/rust-lang/rust/issues/87012>). The server's gRPC methods reach openraft's
//! types through the types below, and repeating those proofs dominates its type check.

#![allow(unsafe_code, reason = "the crate's own unit test build proves the same impls")]

use super::Router;
use crate::node::{Node, ShardRoute};
use crate::raft::Replica;

macro_rules! declare_thread_safe {
    ($($name:ty),*) => {$(
        // SAFETY: with `cfg(test)`, the compiler derives and checks both traits below.
        #[cfg(not(any(test, doc)))]
        unsafe impl Send for $name {}
        // SAFETY: as above.
        #[cfg(not(any(test, doc)))]
        unsafe impl Sync for $name {}

        const _: () = assert_thread_safe::<$name>();
    )*};
}

const fn assert_thread_safe<T: Send + Sync>() {}

declare_thread_safe!(Node, Replica, Router, ShardRoute);
