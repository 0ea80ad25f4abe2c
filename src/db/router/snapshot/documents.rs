//! Batch reads from a snapshot, for keys that transactions keep changing (`atomic_reads.rs`).

use std::collections::BTreeSet;
use std::sync::Arc;

use kvstore_core::error::Result;
use kvstore_core::types::{Key, ShardId};
use kvstore_storage::engine::Direction;
use tokio::time::Instant;

use super::{SnapshotGuard, Snapshots};
use crate::raft::state::views::View;
use crate::router::merge::{self, ReadItem};
use crate::router::offload::blocking;
use crate::router::reads::check_bytes;
use crate::router::remote::{KeyBatch, ReadResult};
use crate::router::shard_map::ShardMap;
use crate::router::typed_read::Read;
use crate::router::{Freshness, PageLimits, Query};
use crate::shard::{ReadDocument, ShardReader};

impl Snapshots<'_> {
    /// Runs `read` in a snapshot that is taken before `take_by`, and released afterwards.
    pub(in crate::router) async fn documents_of_new_snapshot(
        self,
        read: &Read<Vec<(usize, ReadDocument)>>,
        shards: (ShardMap, BTreeSet<ShardId>),
        take_by: Instant,
        deadline: Instant,
    ) -> Result<Vec<Vec<(usize, ReadDocument)>>> {
        let id = self.snapshot(take_by).await?.id;
        let _release = SnapshotGuard { router: self.router, id: Some(id) };
        let read = read.within(id);
        self.router.gather(&read, shards, Freshness::Stale, deadline).await?.into_complete()
    }

    /// Reads those keys of `wanted` that are in the shards of `views`.
    pub(super) async fn local_documents(
        self,
        views: Vec<(ShardId, Arc<View>)>,
        wanted: &KeyBatch,
    ) -> Result<ReadResult> {
        let mut readers = Vec::with_capacity(views.len());
        for (id, view) in views {
            readers.push((id, self.router.shard_of_id(id)?.reader_of(view)));
        }

        let wanted = wanted.clone();
        let read = move || {
            let mut found = Vec::new();
            let mut bytes = 0;
            for (id, reader) in &readers {
                for position in wanted.positions_in(&[*id]) {
                    let key = &wanted.keys[position];
                    let Some(document) = document_of(reader, key)? else { continue };

                    bytes += key.as_bytes().len() + document.value.bytes().len();
                    check_bytes(bytes, wanted.bytes_max)?;
                    found.push((position, document));
                }
            }
            Ok(ReadResult::Documents(found))
        };
        blocking(false, read).await
    }
}

/// Reads `key` as a range, because a scan also sees the write intents of committed transactions.
fn document_of(reader: &ShardReader, key: &Key) -> Result<Option<ReadDocument>> {
    let start = key.as_bytes().to_vec();
    let end = [&start[..], &[0]].concat();
    let query = Query::of_bounds(start, Some(end), Direction::Forward, false);
    let limits = PageLimits { items: 1, bytes: usize::MAX };

    let item = merge::page(std::slice::from_ref(reader), &query, limits)?.items.pop();
    Ok(item.map(|ReadItem { value, version, ttl_seconds, lease, .. }| ReadDocument {
        value: value.expect("the query reads values"),
        version,
        ttl_seconds,
        lease,
    }))
}
