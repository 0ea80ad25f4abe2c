//! The calls of `FeedService`, and the consumer loop.

use std::pin::{Pin, pin};

use super::lease::{LEASE_NOT_FOUND, RevokeOnDrop};
use super::long_poll::{LOOP_WAIT, outlasting};
use super::queue::CLAIM_LOST;
use super::{Channel, Client, Failure, RESPONSE_BYTES_MAX, service_calls};
use crate::proto::v1 as pb;
use crate::proto::v1::feed_service_client::FeedServiceClient;

impl Client {
    service_calls! {
        feeds;
        /// Creates a feed. Idempotent, but `created` may be false after a retry.
        pub fn create_feed: create_feed(CreateFeedRequest) -> CreateFeedResponse, write;
        /// Deletes a feed with its changes. Idempotent, but `deleted` may be false after a retry.
        pub fn delete_feed: delete_feed(DeleteFeedRequest) -> DeleteFeedResponse, write;
        /// Returns the feeds with their lag.
        pub fn list_feeds: list_feeds(ListFeedsRequest) -> ListFeedsResponse, read;
        /// Moves a feed past a batch. Idempotent.
        pub fn acknowledge_feed: acknowledge_feed(AcknowledgeFeedRequest) -> AcknowledgeFeedResponse, hedged_write;
    }

    /// Returns a feed's next batch, and waits if there is none.
    pub async fn read_feed(
        &self,
        request: pb::ReadFeedRequest,
    ) -> Result<pb::ReadFeedResponse, Failure> {
        let read = |channel, request| async move { feeds(channel).read_feed(request).await };
        self.call(self.long_poll_policy(request.wait), &request, read).await
    }

    /// Passes each batch of the feed `name` to `handler` and acknowledges it, until `stop` completes or the
    /// handler fails. The consumer's lease lasts for `ttl` seconds, or by default as long as a lock's. If it
    /// is lost, the handler is dropped, and the loop waits for the feed with a new lease.
    pub async fn consume<E: From<Failure>, F: Future<Output = Result<(), E>>>(
        &self,
        name: &str,
        ttl: Option<u32>,
        mut handler: impl FnMut(pb::ReadFeedResponse) -> F,
        stop: impl Future<Output = ()>,
    ) -> Result<(), E> {
        let grant = || async {
            self.lease(if let Some(ttl) = ttl { ttl } else { self.default_lock_ttl().await? }).await
        };

        let mut stop = pin!(stop);
        loop {
            let lease = tokio::select! {
                biased;
                () = &mut stop => return Ok(()),
                lease = outlasting(grant) => lease?,
            };

            let cleanup = RevokeOnDrop::new(&lease);
            let ended =
                lease.hold(self.consume_with(name, lease.id(), &mut handler, stop.as_mut()));
            let ended = ended.await.flatten();
            lease.abandon().await;
            cleanup.disarm();

            match ended {
                Ok(handled) => return handled,
                Err(failure)
                    if [LEASE_NOT_FOUND, CLAIM_LOST].contains(&failure.reason.as_str()) =>
                {
                    tracing::info!(feed = name, %failure, "lost a feed; waiting for it again");
                }
                Err(failure) => return Err(failure.into()),
            }
        }
    }

    /// Consumes the feed with one lease. The inner result is the handler's.
    async fn consume_with<E, F: Future<Output = Result<(), E>>>(
        &self,
        name: &str,
        lease: u64,
        handler: &mut impl FnMut(pb::ReadFeedResponse) -> F,
        mut stop: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<Result<(), E>, Failure> {
        let read = pb::ReadFeedRequest { name: name.to_owned(), lease, wait: Some(LOOP_WAIT) };
        loop {
            let batch = tokio::select! {
                biased;
                () = &mut stop => return Ok(Ok(())),
                batch = outlasting(|| self.read_feed(read.clone())) => batch?,
            };
            if batch.token.is_empty() {
                continue;
            }

            let token = batch.token.clone();
            if let Err(error) = handler(batch).await {
                return Ok(Err(error));
            }
            let request = pb::AcknowledgeFeedRequest { name: name.to_owned(), lease, token };
            outlasting(|| self.acknowledge_feed(request.clone())).await?;
        }
    }
}

fn feeds(channel: Channel) -> FeedServiceClient<Channel> {
    FeedServiceClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}
