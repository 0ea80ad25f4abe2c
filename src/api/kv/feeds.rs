//! The operations of `FeedService`.
//!
//! An acknowledgment deletes changes, so the permission to read a feed's prefix is not enough to consume
//! the feed. The consumer must also be an administrator, or the user that the feed names.

use kvstore_core::access::{Caller, Permission, allow};
use kvstore_core::cluster::Capability;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_core::types::FEEDS_ROOT;
use kvstore_db::router::{FEED_BATCH_BYTES, FeedDefinition, FeedRead, Name, Router, StoredFeed};
use kvstore_net::proto::v1::{
    AcknowledgeFeedRequest, AcknowledgeFeedResponse, CreateFeedRequest, CreateFeedResponse,
    DeleteFeedRequest, DeleteFeedResponse, ListFeedsRequest, ListFeedsResponse, ReadFeedRequest,
    ReadFeedResponse,
};
use tokio::time::Instant;

use super::leases::lease_ref;
use super::queues::allow_reading;
use super::scopes::invalid;
use super::validate::{self, number};
use crate::middleware::admin_call::change_committed;
use crate::{Api, call::Call};

const KEEP_DEFAULT: u32 = 7 * 24 * 3_600;
const MAX_BYTES_DEFAULT: u64 = 1 << 30;
const USER_BYTES_MAX: usize = 1_024;

impl Api {
    /// Creates a feed.
    pub async fn create_feed(
        &self,
        request: CreateFeedRequest,
        call: Call,
    ) -> Result<CreateFeedResponse> {
        self.observed(Rpc::CreateFeed, call.subject(&request.name), async {
            let CreateFeedRequest { name, prefix, user, .. } = &request;
            let change =
                format!("prefix {:?}, user {user:?}", prefix.as_deref().unwrap_or_default());
            let router = self.router(self.begin_cluster_change(&call.caller, name, &change).await?);
            self.require_capability(Capability::Feeds, "feeds")?;

            let (name, definition) = (Name::new(name, "name")?, self.checked_feed(&request)?);
            let created = router.feeds().create(&name, &definition, call.deadline).await?;
            change_committed();
            Ok(CreateFeedResponse { created })
        })
        .await
    }

    fn checked_feed(&self, request: &CreateFeedRequest) -> Result<FeedDefinition> {
        let missing = || invalid("prefix", "set prefix; the empty prefix covers all keys");
        let prefix = request.prefix.clone().ok_or_else(missing)?;
        validate::bound(&prefix, "prefix", self.limits())?;
        if prefix.starts_with(FEEDS_ROOT) {
            return Err(invalid(
                "prefix",
                &format!("a feed cannot cover the keys of feeds, {FEEDS_ROOT}"),
            ));
        }
        if request.user.len() > USER_BYTES_MAX {
            return Err(invalid("user", &format!("user has more than {USER_BYTES_MAX} bytes")));
        }

        let max_bytes = request.max_bytes.unwrap_or(MAX_BYTES_DEFAULT);
        Ok(FeedDefinition {
            prefix,
            keep: number("keep", request.keep.unwrap_or(KEEP_DEFAULT), 1..=u32::MAX)?,
            max_bytes: number("max_bytes", max_bytes, 1 << 20..=1 << 50)?,
            state: request.state,
            user: request.user.clone(),
        })
    }

    /// Deletes a feed with its changes.
    pub async fn delete_feed(
        &self,
        request: DeleteFeedRequest,
        call: Call,
    ) -> Result<DeleteFeedResponse> {
        self.observed(Rpc::DeleteFeed, call.subject(&request.name), async {
            let router =
                self.router(self.begin_cluster_change(&call.caller, &request.name, "").await?);
            self.require_capability(Capability::Feeds, "feeds")?;

            let deleted =
                router.feeds().delete(&Name::new(&request.name, "name")?, call.deadline).await?;
            change_committed();
            Ok(DeleteFeedResponse { deleted })
        })
        .await
    }

    /// Lists the feeds that concern the caller.
    pub async fn list_feeds(&self, _: ListFeedsRequest, call: Call) -> Result<ListFeedsResponse> {
        self.observed(Rpc::ListFeeds, call.subject(""), async {
            let router = self.router(allow(&call.caller, Permission::Known)?);
            self.require_capability(Capability::Feeds, "feeds")?;
            let is_observer = allow(&call.caller, Permission::Observe).is_ok();

            let mut feeds = router.feeds().list(call.deadline).await?;
            feeds.retain(|feed| is_observer || is_consumer(&call.caller, &feed.user));
            for feed in &mut feeds {
                feed.prefix.take_if(|prefix| allow_reading(&call.caller, prefix).is_err());
            }
            Ok(call.memory.hold(ListFeedsResponse { feeds }))
        })
        .await
    }

    /// Returns a feed's next batch, and waits if there is none.
    pub async fn read_feed(
        &self,
        request: ReadFeedRequest,
        call: Call,
    ) -> Result<ReadFeedResponse> {
        self.observed(Rpc::ReadFeed, call.subject(&request.name), async {
            let name = Name::new(&request.name, "name")?;
            let mut caller = call.caller.clone();
            let lease = lease_ref(validate::lease_id(request.lease)?, &caller);

            let poll = self.long_poll(request.wait, &call)?;
            let mut watcher = None;
            loop {
                if caller.name().is_some() {
                    self.renew(&mut caller)?;
                }
                let (router, feed) = self.feed_to_consume(&name, &caller, poll.deadline()).await?;

                call.memory.reserve_response(3 * FEED_BATCH_BYTES, poll.deadline()).await?;
                let busy = match router.feeds().read_batch(&feed, &lease, poll.deadline()).await? {
                    FeedRead::Batch(batch) => return Ok(call.memory.hold(batch)),
                    FeedRead::Pending { is_busy } => Some(is_busy),
                    FeedRead::Outdated => None,
                };
                drop(call.memory.take_response());

                match (busy, &mut watcher) {
                    (None, _) => {}
                    (Some(busy), _) if poll.is_over() => {
                        return Ok(ReadFeedResponse { busy, ..ReadFeedResponse::default() });
                    }
                    // The next turn reads again, because the feed may have changed before the watch began.
                    (_, None) => {
                        watcher = Some(router.feeds().watch(&name, poll.deadline()).await?);
                    }
                    (_, Some(watcher)) => {
                        poll.wait(watcher.next_update(router, Some(poll.until))).await?;
                    }
                }
            }
        })
        .await
    }

    /// Moves a feed past a batch.
    pub async fn acknowledge_feed(
        &self,
        request: AcknowledgeFeedRequest,
        call: Call,
    ) -> Result<AcknowledgeFeedResponse> {
        self.observed(Rpc::AcknowledgeFeed, call.subject(&request.name), async {
            let (name, lease) =
                (Name::new(&request.name, "name")?, validate::lease_id(request.lease)?);
            loop {
                let (router, feed) =
                    self.feed_to_consume(&name, &call.caller, call.deadline).await?;
                if router.feeds().acknowledge(&feed, lease, &request.token, call.deadline).await? {
                    return Ok(AcknowledgeFeedResponse {});
                }
            }
        })
        .await
    }

    /// Reads the feed `name`, if `caller` may consume it.
    async fn feed_to_consume(
        &self,
        name: &Name,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<(&Router, StoredFeed)> {
        let router = self.router(allow(caller, Permission::Known)?);
        self.require_capability(Capability::Feeds, "feeds")?;
        let missing = || Error::new(Reason::FeedNotFound, format!("there is no feed {name}"));
        let feed = router.feeds().load(name, deadline).await?.ok_or_else(missing)?;

        if !is_consumer(caller, &feed.definition().user) {
            let message = format!(
                "only administrators and the user that it names may consume the feed {name}"
            );
            return Err(Error::new(Reason::NotAllowed, message));
        }
        Ok((self.router(allow_reading(caller, &feed.definition().prefix)?), feed))
    }
}

fn is_consumer(caller: &Caller, user: &str) -> bool {
    allow(caller, Permission::Admin).is_ok() || caller.name().is_some_and(|name| name == user)
}
