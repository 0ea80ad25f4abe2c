//! Job queues, whose jobs are ordinary keys in the order of their due times.
//!
//! | topic | module |
//! |---|---|
//! | the keys and documents of jobs, and their claims | `job` |
//! | transactions that enqueue | `enqueue` |
//! | claiming, renewing, failing and retrying | `claims` |
//! | the task that offers a queue's due jobs | `dispatcher` |
//! | the oldest jobs of a queue, in memory | `window` |
//! | sending a queue's workers to one node | `forwarding` |
//! | counting jobs | `survey` |
//!
//! # Invariants
//!
//! * Every change of a job is conditional on its version or its delivery number, so safety depends on
//!   neither clocks nor dispatchers. A second dispatcher only makes claims fail and retry.
//! * A job is finished by deleting its key, so at most one transaction finishes it.

mod claims;
mod dispatcher;
mod enqueue;
mod forwarding;
#[cfg(any(test, feature = "testing"))]
pub(super) mod fuzzing;
mod job;
mod survey;
mod window;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use self::dispatcher::Dispatcher;
pub use self::enqueue::NewJob;
pub use self::job::{Claim, ENVELOPE_BYTES, JobId, QUEUES_ROOT, queue_prefix};
pub(super) use self::survey::maintain_queues;
pub use self::window::Offer;
use super::{Name, Router};

/// A node's state of all queues, none of which is durable.
#[derive(Default)]
pub(super) struct QueueState {
    dispatchers: Mutex<BTreeMap<Name, Arc<Dispatcher>>>,
    /// The last time that this node has given to a job, in nanoseconds since 1970.
    last_stamp_ns: AtomicU64,
    surveyed: Mutex<Vec<kvstore_net::proto::v1::Queue>>,
    /// Ends the dispatchers when the node stops.
    closed: CancellationToken,
}

/// Enqueues, hands out and counts jobs.
#[derive(Clone, Copy)]
pub struct Queues<'a> {
    router: &'a Router,
    state: &'a QueueState,
}

impl<'a> Queues<'a> {
    pub(super) const fn new(router: &'a Router, state: &'a QueueState) -> Self {
        Self { router, state }
    }
}
