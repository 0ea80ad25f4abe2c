//! Determines the key by which a request is routed, and the replicas that may receive it.

use crate::proto::v1::{
    AggregateRequest, BatchGetRequest, BatchPutRequest, Consistency, CountRequest,
    DeleteRangeRequest, DeleteRequest, GetRequest, PatchRequest, PutRequest, QueryRequest,
    RangeRequest, TouchRequest, TxnRequest,
};

/// The replicas that may receive the first attempt of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Replicas {
    Leader,
    Any,
    /// The leader, or any replica if there is one shard and many writes are in flight.
    LeaderUnlessBusy,
}

/// The preferred destination of a request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Route<'a> {
    pub(super) key: &'a str,
    pub(super) replicas: Replicas,
}

/// A request that can go directly to a replica.
pub(super) trait Routable {
    /// Returns `None` if the request should go to the current endpoint.
    fn route(&self) -> Option<Route<'_>>;
}

macro_rules! routes {
    ($($type:ty: |$request:ident| $route:expr;)+) => {
        $(impl Routable for $type {
            fn route(&self) -> Option<Route<'_>> {
                let $request = self;
                $route
            }
        })+
    };
}

routes! {
    PutRequest: |put| Some(write(&put.key));
    DeleteRequest: |delete| Some(write(&delete.key));
    TouchRequest: |touch| Some(write(&touch.key));
    PatchRequest: |patch| Some(write(&patch.key));
    BatchPutRequest: |batch| Some(write(batch.entries.keys().next()?));
    TxnRequest: |txn| first_key(txn).map(write);
    GetRequest: |get| read(&get.key, get.consistency());
    BatchGetRequest: |batch| read(batch.keys.first()?, batch.consistency());
    RangeRequest: |range| read(lower_bound(range.prefix(), &range.start_key), range.consistency());
    CountRequest: |count| read(lower_bound(count.prefix(), &count.start_key), count.consistency());
    QueryRequest: |query| read(lower_bound(&query.prefix, &query.start_key), query.consistency());
    AggregateRequest: |query| read(lower_bound(&query.prefix, &query.start_key), query.consistency());
    // The call may need its whole deadline, of which a follower would get only half.
    DeleteRangeRequest: |range| {
        let key = lower_bound(range.prefix(), &range.start_key);
        Some(Route { key, replicas: Replicas::Leader })
    };
}

fn write(key: &str) -> Route<'_> {
    Route { key, replicas: Replicas::LeaderUnlessBusy }
}

fn read(key: &str, consistency: Consistency) -> Option<Route<'_>> {
    let replicas = match consistency {
        Consistency::Stale => return None,
        // The leader holds the leader lease, and one node holds a snapshot's view for all pages.
        Consistency::Lease | Consistency::Snapshot => Replicas::Leader,
        Consistency::Unspecified | Consistency::Linearizable => Replicas::Any,
    };
    Some(Route { key, replicas })
}

/// Returns the first possible key of a non-empty range.
fn lower_bound<'a>(prefix: &'a str, start: &'a str) -> &'a str {
    if start.starts_with(prefix) { start } else { prefix }
}

fn first_key(txn: &TxnRequest) -> Option<&str> {
    if let Some(condition) = txn.conditions.first() {
        return Some(&condition.key);
    }
    txn.operations.first().or(txn.otherwise.first())?.key()
}
