//! The typed API. It converts between Rust types and protobuf messages, and leaves retries, routing,
//! stream resumption and the lock protocol to [`crate::raw`].

mod aggregate;
mod batch;
mod cache;
mod cache_callback;
mod change;
mod client;
mod election;
mod entry;
mod error;
mod feed;
mod field;
mod field_expression;
mod finite;
mod history_policy;
mod hook;
mod index;
mod job;
mod json_text;
mod key_history;
mod key_version;
mod keys;
mod lease;
mod lease_calls;
mod lock;
mod operation;
mod past_read;
mod patch;
mod projection;
mod query;
mod queue;
mod range;
mod read_type;
mod request;
mod rollback;
mod session;
mod stream;
mod strict;
mod test_server;
mod timestamp;
mod transact;
mod transact_run;
mod txn;
mod update;
mod watch;
mod worker;

pub use self::cache::Cache;
pub use self::cache_callback::CacheChange;
pub use self::change::{Change, ChangeKind};
pub use self::client::{Client, ClientBuilder};
pub use self::election::Election;
pub use self::entry::Entry;
pub use self::error::{Error, ErrorKind, Result};
pub use self::feed::{FeedBatch, FeedChange};
pub use self::field::{Field, FieldTest, QueryTest};
pub use self::field_expression::FieldExpression;
pub use self::hook::CallTrace;
pub use self::job::Job;
pub use self::key_version::KeyVersion;
pub use self::lease::Lease;
pub use self::lease_calls::LeaseInfo;
pub use self::lock::Lock;
pub use self::operation::{Condition, Op};
pub use self::query::{QueryPage, QueryPlan};
pub use self::range::FolderItem;
pub use self::request::Consistency;
pub use self::session::{Pending, Session, SessionRequest};
pub use self::stream::ResultStream;
pub use self::strict::Strict;
pub use self::test_server::{TestServer, TestServerBuilder};
pub use self::timestamp::Timestamp;
pub use self::transact::Transaction;
pub use self::txn::{OpResult, TxnResult};
pub use self::worker::JobError;
pub use crate::proto::v1::{
    AggregateGroup, Feed, FieldTotals, HistoryOperation, HistoryPolicy, Index, Queue, RollbackStep,
};
pub use crate::raw::RollbackPlan;

/// The builders that the methods of [`Client`] and [`Op`] return. Each has only the options that
/// apply to its call.
pub mod builders {
    pub use super::aggregate::Aggregate;
    pub use super::batch::{BatchGet, BatchPut};
    pub use super::cache::OpenCache;
    pub use super::feed::{Consumer, CreateFeed};
    pub use super::history_policy::EnableHistory;
    pub use super::index::CreateIndex;
    pub use super::job::EnqueueOp;
    pub use super::key_history::History;
    pub use super::keys::{Delete, Get, Put, Touch};
    pub use super::lease_calls::{GetLease, GrantLease, ListLeases};
    pub use super::lock::{AcquireLock, TryLock};
    pub use super::operation::{AddOp, PatchOp, PutOp, WriteOp};
    pub use super::past_read::RangeAt;
    pub use super::patch::Patch;
    pub use super::query::{Query, QueryCount};
    pub use super::queue::{ClaimJobs, Enqueue};
    pub use super::range::{Count, DeleteRange, ListFolder, Range, Scan};
    pub use super::rollback::{ApplyRollback, Rollback};
    pub use super::session::OpenSession;
    pub use super::txn::Txn;
    pub use super::watch::Watch;
    pub use super::worker::Worker;
}
