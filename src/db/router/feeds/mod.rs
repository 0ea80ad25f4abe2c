//! Durable change feeds. Not to be confused with `watch::feed`, which buffers a shard's change log.
//!
//! A **spooler** watches a feed's prefix, and appends whole transactions to the feed's **spool**, which
//! is a sequence of ordinary keys. The consumer reads the spool, and its acknowledgments delete it. A
//! feed thus stores only its own changes, and the change log needs to bridge only a spooler's failover.
//!
//! | topic | module |
//! |---|---|
//! | the keys and their formats | `rows` |
//! | creating, deleting, restarting and listing feeds | `catalog` |
//! | appending changes, and enforcing the limits | `spooler` |
//! | running the spoolers, and retaining their changes | `maintenance` |
//! | reading and acknowledging | `consumer` |
//!
//! # Invariants
//!
//! * The spool's end and its watch token change in one transaction, which is conditional on their version.
//!   Each change is therefore appended once, even if two spoolers run.
//! * The end of the spool lies between two transactions.
//! * Offsets never repeat, even after a reset or a restore, so a position before the start means a reset.

mod catalog;
mod consumer;
#[cfg(any(test, feature = "testing"))]
pub(super) mod fuzzing;
mod maintenance;
mod rows;
mod spooler;

use kvstore_net::proto::v1;
use parking_lot::Mutex;

pub use self::consumer::{FEED_BATCH_BYTES, FeedRead};
pub(super) use self::maintenance::maintain_feeds;
pub use self::rows::{FeedDefinition, StoredFeed};
use super::Router;

/// The feeds and their lag, if this node runs the spoolers.
pub(super) type FeedSurvey = Mutex<Vec<v1::Feed>>;

/// Manages and reads feeds.
#[derive(Clone, Copy)]
pub struct Feeds<'a> {
    router: &'a Router,
    survey: &'a FeedSurvey,
}

impl<'a> Feeds<'a> {
    pub(super) const fn new(router: &'a Router, survey: &'a FeedSurvey) -> Self {
        Self { router, survey }
    }

    /// Returns the feeds as of the last second, if this node runs the spoolers.
    pub fn surveyed(self) -> Vec<v1::Feed> {
        self.survey.lock().clone()
    }
}
