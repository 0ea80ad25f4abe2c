//! Hashes the keys of the local replica at one revision, in bounded pages.
//!
//! The hash is the CRC-32C of the records that a range read at that revision returns. It covers
//! neither the history nor the stored form, so it is the same before and after a compaction.

use crc32c::crc32c_append;
use kvstore_core::command::etcd::{
    EtcdError, EtcdRead, EtcdResponse, KeySpan, RangeQuery, Record, RecordMeta, Revision,
};
use kvstore_core::error::{Error, Reason};
use kvstore_core::types::LeaseId;

use super::{EtcdResult, RevisionBounds, unexpected_response};
use crate::router::offload::blocking;
use crate::router::{Freshness, Router};
use crate::shard::ReadHandle;

/// The hash of one replica's keys.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaHash {
    pub hash: u32,
    /// The revision that was hashed.
    pub revision: Revision,
    /// The replica's readable revisions when the hashing began.
    pub bounds: RevisionBounds,
}

impl ReplicaHash {
    /// Hashes `revision`, or else the replica's current revision. Needs no quorum, and never reads
    /// from another node. Returns `None` if this node has no replica.
    pub async fn compute(router: &Router, revision: Option<Revision>) -> EtcdResult<Option<Self>> {
        let Some(handle) = router.etcd_shard().read_handle(Freshness::Stale) else {
            return Ok(None);
        };
        let status = read_local(router, &handle, EtcdRead::Status).await?;
        let (current, EtcdResponse::Compacted(compacted)) = status else {
            return Err(unexpected_response());
        };

        let revision = revision.unwrap_or(current);
        let mut hash = 0;
        let mut next = Some(Vec::new());
        while let Some(start) = next {
            let is_continuation = !start.is_empty();
            let span = KeySpan::Range { start, end: None };
            let query = RangeQuery { revision: Some(revision), ..RangeQuery::new(span) };
            let page =
                read_local(router, &handle, EtcdRead::Page { query, is_continuation }).await?;
            let (_, EtcdResponse::Page { result, resume }) = page else {
                return Err(unexpected_response());
            };

            hash = result.records.iter().fold(hash, append);
            next = resume.map(|key| key.into_string().into_bytes());
        }

        Ok(Some(Self { hash, revision, bounds: RevisionBounds { compacted, current } }))
    }
}

async fn read_local(
    router: &Router,
    handle: &ReadHandle,
    read: EtcdRead,
) -> EtcdResult<(Revision, EtcdResponse)> {
    let router = router.clone();
    let handle = handle.clone();
    let outcome = blocking(false, move || router.etcd_shard().read_etcd(&handle, &read)).await?;
    if outcome.result == Err(EtcdError::NotInEtcdMode) {
        let message = "this replica has not applied its first log entry yet";
        return Err(Error::new(Reason::NotServing, message).into());
    }
    Ok((outcome.revision, outcome.result?))
}

/// Adds a record to `hash`. The encoding never changes, because operators also compare the hashes of
/// members during an upgrade.
fn append(hash: u32, record: &Record) -> u32 {
    let key = record.key.as_str().as_bytes();
    let value: &[u8] = record.value.bytes();
    let RecordMeta { create_revision, mod_revision, writes, lease } = record.meta;
    let lease = lease.map_or(0, LeaseId::get);

    let numbers =
        [key.len() as u64, value.len() as u64, create_revision, mod_revision, writes, lease];
    let header = numbers.map(u64::to_be_bytes);
    [header.as_flattened(), key, value].into_iter().fold(hash, crc32c_append)
}
