//! The async Rust client of kvstore, a distributed key/value store for JSON documents.
//!
//! ```
//! use kvstore_client::Client;
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Debug, PartialEq, Serialize, Deserialize)]
//! struct User {
//!     name: String,
//! }
//!
//! # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |test_client| {
//! let client = Client::from_env()?;
//! # let client = test_client;
//! let ada = User { name: "Ada".into() };
//! client.put("users/1", &ada).await?;
//! assert_eq!(client.get("users/1").json().await?, Some(ada));
//! # Ok(()) });
//! ```
//!
//! The client routes each call to its shard, fails over between nodes, and retries until the call's
//! deadline. Every put, delete, patch and transaction has a request id, so a retry is never applied
//! twice.
//!
//! | Task | Start at |
//! |---|---|
//! | Connect | [`ClientBuilder`] |
//! | Read and write documents | [`Client::get`], [`Client::put`], [`Client::merge_patch`], [`Client::batch_put`] |
//! | List and query | [`Client::range`], [`Client::scan`], [`Client::count`], [`Field`] |
//! | Index and sort | [`Client::create_index`], [`FieldExpression`], [`Client::query`], [`Client::query_count`] |
//! | Compute totals | [`Client::aggregate`] |
//! | Change several keys atomically | [`Client::txn`], [`Client::transact`] |
//! | Follow changes | [`Client::watch`], [`Client::cache`] |
//! | See and undo past changes | [`Client::enable_history`], [`Client::history`], [`Client::rollback`], [`Client::plan_rollback`] |
//! | Coordinate processes | [`Client::lease`], [`Client::lock`], [`Client::election`] |
//! | Keep operations in order without waiting | [`Client::session`] |
//! | Trace and measure calls | [`ClientBuilder::call_hook`] |
//! | Handle errors | [`Error`], [`ErrorKind`] |
//! | Test an application | [`TestServer`] |
//! | Administer the cluster | [`raw::Client`] |

#![warn(missing_docs)]

mod api;
mod endpoint;
pub mod proto;
pub mod raw;
pub mod tls;

pub use tonic::Code;

pub use self::api::*;
pub use self::endpoint::Endpoint;
