//! Answers other nodes' questions from the shards that this node holds. It asks no other node, so a
//! question goes one hop.
//!
//! The answers in work take at most [`ANSWERS_BYTES_MAX`]. Each counts with an estimate from its
//! question (`size_bytes`). A question waits for room until its time is up.
//!
//! Caller: `node`, with the questions that arrive.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::Router;
use super::gather::ANSWER_BYTES_MAX;
use super::remote::{ReadRequest, ReadResponse, RemoteRead, Step, encode_answer};
use crate::cluster::NodeName;
use crate::error::{Error, Reason, Result};
use crate::peers::RequestHandler;

/// Most bytes of answers at a time.
const ANSWERS_BYTES_MAX: usize = 256 << 20;

/// Estimated bytes of a document.
const DOCUMENT_BYTES: usize = 64 << 10;

/// Estimated bytes of the figures of a shard.
const FIGURES_BYTES: usize = 4 << 10;

/// Estimated bytes of the decision about a transaction.
const DECISION_BYTES: usize = 64;

/// Estimated bytes of the facts about a view.
const VIEW_BYTES: usize = 64;

/// Time after which a node may ask again if there was no room.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Longest time that an answer is worked on, whatever was asked for.
const ANSWER_WITHIN_MAX: Duration = Duration::from_mins(1);

/// See the [module](self).
pub struct RemoteReadServer(Arc<Inner>);

struct Inner {
    router: Router,
    kibibytes: Semaphore,
}

impl RemoteReadServer {
    /// Answers from the shards of `router` that are here.
    pub fn new(router: Router) -> Self {
        Self(Arc::new(Inner { router, kibibytes: Semaphore::new(ANSWERS_BYTES_MAX / 1024) }))
    }
}

impl RequestHandler for RemoteReadServer {
    fn answer(&self, _: &NodeName, question: Bytes) -> BoxFuture<'static, Bytes> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move {
            let answer = encode_answer(&inner.answer(&question).await);
            if answer.len() <= ANSWER_BYTES_MAX {
                return answer;
            }
            let what = "an answer from another node";
            let limit = "what nodes send each other";
            encode_answer(&Err(Error::limit(limit, what, ANSWER_BYTES_MAX, answer.len(), "bytes")))
        })
    }
}

impl Inner {
    async fn answer(&self, question: &[u8]) -> Result<ReadResponse> {
        let Some(question) = RemoteRead::decode(question) else {
            let message = "a question of a version that this node does not read";
            return Err(Error::new(Reason::NotServing, message));
        };
        let RemoteRead { request, shards, freshness, left } = question;
        let deadline = Instant::now() + left.min(ANSWER_WITHIN_MAX);
        let kibibytes = size_bytes(&request, shards.len()).min(ANSWERS_BYTES_MAX).div_ceil(1024);
        let room = self.kibibytes.acquire_many(u32::try_from(kibibytes).unwrap_or(u32::MAX));
        let _room = timeout_at(deadline, room).await.map_err(|_| {
            let message = format!(
                "{ANSWERS_BYTES_MAX} bytes of answers to other nodes are on their way already"
            );
            Error::overloaded(message, RETRY_AFTER)
        })?;
        self.router.read_here(&Arc::new(request), &shards, freshness, deadline).await
    }
}

/// Estimates the bytes of the answer, at most [`ANSWER_BYTES_MAX`].
fn size_bytes(request: &ReadRequest, shards: usize) -> usize {
    match request {
        ReadRequest::Documents(wanted) => {
            wanted.bytes_max.min(wanted.keys.len().saturating_mul(DOCUMENT_BYTES))
        }
        ReadRequest::Page { limits, .. }
        | ReadRequest::Snapshot { step: Step::Page { limits, .. }, .. } => limits.bytes,
        ReadRequest::Figures => shards.saturating_mul(FIGURES_BYTES),
        ReadRequest::Decisions(ids) => ids.len().saturating_mul(DECISION_BYTES),
        // Questions that wait for a change must not use up the room of the others.
        ReadRequest::Changes { .. } => 0,
        ReadRequest::Snapshot { .. } => shards.saturating_mul(VIEW_BYTES),
    }
    .min(ANSWER_BYTES_MAX)
}
