//! Single-key reads. A local replica serves the read without building a request if it can. Otherwise
//! the read takes the general path of `reads.rs` and `gather.rs`.

use std::collections::BTreeSet;
use std::task::Poll;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::util::blocking::without_disk;
use tokio::time::Instant;

use super::Router;
use super::offload::from_disk;
use super::reads::{prepared, should_try_elsewhere};
use super::remote::KeyBatch;
use super::shard_map::ShardMap;
use super::typed_read::Read;
use crate::shard::{Freshness, ReadDocument, ReadHandle, Shard, key_text};

/// The largest value that a Get brings back from a `disk-read` thread. A Get reserves memory
/// only once it has the value, and a session that its client does not read would not get that far.
const UNRESERVED_BYTES_MAX: usize = 4 << 10;

/// The document under a key, or `Pending` if a cross-shard transaction may have changed it.
type KeyRead = Poll<Option<ReadDocument>>;

/// The result of a read with a size limit.
pub enum SizedRead {
    /// The document, if the key exists. A local replica returns it whatever its size.
    Found(Option<ReadDocument>),
    /// Another node has not sent the value, which has about `bytes` bytes.
    TooLarge { bytes: usize },
}

/// Reads `key` from the local replica, unless it is locked. Stale reads ignore locks.
#[inline]
fn read_unlocked(
    shard: &Shard,
    handle: &ReadHandle,
    key: &[u8],
    freshness: Freshness,
) -> Result<KeyRead> {
    if freshness != Freshness::Stale && !handle.locks_on([key].into_iter())?.is_empty() {
        return Ok(Poll::Pending);
    }
    shard.read_key(handle, key).map(Poll::Ready)
}

/// As [`read_unlocked`], but waits for the disk on another thread.
async fn read_unlocked_from_disk(
    shard: &Shard,
    handle: &ReadHandle,
    key: &[u8],
    freshness: Freshness,
) -> Result<KeyRead> {
    let is_small = |found: &KeyRead| match found {
        Poll::Ready(Some(document)) => document.value.bytes().len() <= UNRESERVED_BYTES_MAX,
        Poll::Ready(None) | Poll::Pending => true,
    };
    let owned = (shard.clone(), handle.clone(), key.to_vec());
    let small = from_disk(move || {
        let (shard, handle, key) = owned;
        read_unlocked(&shard, &handle, &key, freshness).map(|found| Some(found).filter(is_small))
    });

    // A large value is in the page cache now.
    small.await?.map_or_else(|| read_unlocked(shard, handle, key, freshness), Ok)
}

impl Router {
    async fn get_by(
        &self,
        slices: ShardMap,
        key: &[u8],
        bytes_max: usize,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Option<ReadDocument>> {
        let shard = self.shard_of_id(slices.shard_of(key))?;
        if let Some(handle) = shard.read_handle(freshness) {
            let read = async {
                prepared(shard, &handle, freshness, deadline).await?;
                let cached = without_disk(|| read_unlocked(shard, &handle, key, freshness));
                let found = match cached.transpose()? {
                    Some(found) => found,
                    None => {
                        Box::pin(read_unlocked_from_disk(shard, &handle, key, freshness)).await?
                    }
                };
                handle.check_open(freshness).map(|()| found)
            };
            match read.await {
                Ok(Poll::Ready(found)) => return Ok(found),
                // The key is locked, so a cross-shard transaction may have changed it.
                Ok(Poll::Pending) => {}
                Err(error) if should_try_elsewhere(shard, &handle, &error) => {}
                Err(error) => return Err(error),
            }
        }

        let Some(key) = key_text(key) else {
            return Err(Error::new(
                Reason::Internal,
                "an invalid key reached the router without validation",
            ));
        };
        let positions = vec![(shard.id(), vec![0])];
        let bytes_max = bytes_max.saturating_add(key.as_bytes().len());
        let wanted = KeyBatch { keys: vec![key], positions, bytes_max };
        let request = Read::documents(wanted);
        let shards = (slices, BTreeSet::from([shard.id()]));

        // Boxed, so that the fast path above does not pay for this large future.
        let found =
            Box::pin(self.transactions().gather_resolved(&request, &shards, freshness, deadline))
                .await?;
        Ok(found.into_iter().flatten().next().map(|(_, document)| document))
    }

    /// Returns the document under `key`, or `None` if there is none.
    ///
    /// # Errors
    ///
    /// CORRUPTION or INTERNAL if the document cannot be read. READ_ONLY if it may have been lost in
    /// a disk failure. NO_LEADER, NO_QUORUM or NOT_SERVING if no node can read it before the
    /// deadline.
    pub async fn read_key(
        &self,
        key: &[u8],
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Option<ReadDocument>> {
        self.read_key_within(key, usize::MAX, freshness, deadline).await
    }

    /// As [`Self::read_key`], but fetches no value above `bytes_max` from another node, so that the
    /// caller can reserve memory first.
    pub async fn read_key_up_to(
        &self,
        key: &[u8],
        bytes_max: usize,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<SizedRead> {
        match self.read_key_within(key, bytes_max, freshness, deadline).await {
            Ok(document) => Ok(SizedRead::Found(document)),
            Err(error) if error.reason() == Reason::LimitExceeded => {
                let size = error.metadata().iter().find(|(name, _)| *name == "got");
                let size = size.and_then(|(_, size)| size.parse::<usize>().ok());
                let bytes = size.map(|size| size.saturating_sub(key.len()));
                bytes
                    .filter(|it| *it > bytes_max)
                    .map(|bytes| SizedRead::TooLarge { bytes })
                    .ok_or(error)
            }
            Err(error) => Err(error),
        }
    }

    async fn read_key_within(
        &self,
        key: &[u8],
        bytes_max: usize,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Option<ReadDocument>> {
        self.sample_read([key]);
        loop {
            let slices = self.slices();
            let found = self.get_by(slices, key, bytes_max, freshness, deadline).await;
            if !self.raced_with_switch(slices, &found) {
                return found;
            }
        }
    }

    /// Non-waiting fast path of [`Self::read_key`]. Returns `Pending`, without scheduling a wakeup,
    /// if the read would have to wait, for example for a quorum or for the disk.
    ///
    /// # Errors
    ///
    /// As [`Self::read_key`].
    #[inline]
    pub fn read_key_now(
        &self,
        key: &[u8],
        freshness: Freshness,
    ) -> Result<Poll<Option<ReadDocument>>> {
        let shard = self.shard(key);
        match without_disk(|| shard.read_key_standalone(key)) {
            Some(Some(found)) => return Ok(Poll::Ready(found)),
            Some(None) => {}
            None => return Ok(Poll::Pending),
        }

        let Some(handle) = shard.read_handle(freshness) else { return Ok(Poll::Pending) };
        if !shard.is_prepared(&handle, freshness)? {
            return Ok(Poll::Pending);
        }

        match without_disk(|| read_unlocked(shard, &handle, key, freshness)) {
            Some(Err(error)) if should_try_elsewhere(shard, &handle, &error) => Ok(Poll::Pending),
            Some(found @ Ok(Poll::Ready(_))) => found.inspect(|_| self.sample_read([key])),
            Some(found) => found,
            None => Ok(Poll::Pending),
        }
    }
}
