//! The calls of `QueryService` and `AggregationService`: queries, totals and index management.

use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{Instant, sleep_until};
use tonic::Code;

use super::call::CallPolicy;
use super::{Channel, Client, Failure, RESPONSE_BYTES_MAX};
use crate::proto::v1::aggregation_service_client::AggregationServiceClient;
use crate::proto::v1::query_service_client::QueryServiceClient;
use crate::proto::v1::{
    AggregateRequest, AggregateResponse, CreateIndexRequest, CreateIndexResponse, DropIndexRequest,
    DropIndexResponse, Index, ListIndexesRequest, ListIndexesResponse, QueryRequest, QueryResponse,
};

/// The first delay between polls of a build. It is short, because small builds finish at once.
pub(super) const POLL_INTERVAL_FIRST: Duration = Duration::from_millis(20);

pub(super) const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

impl Client {
    /// Reads or counts one page of a query.
    pub fn query(&self, request: QueryRequest) -> BoxFuture<'_, Result<QueryResponse, Failure>> {
        Box::pin(async move {
            let policy = CallPolicy::read(self.timeout);
            self.routed(policy, &request, |channel, request| async move {
                queries(channel).query(request).await
            })
            .await
        })
    }

    /// Makes one call of an aggregation. The response has either the totals, or a token with which
    /// to repeat the call.
    pub fn aggregate(
        &self,
        request: AggregateRequest,
    ) -> BoxFuture<'_, Result<AggregateResponse, Failure>> {
        Box::pin(async move {
            let policy = CallPolicy::read(self.timeout);
            self.routed(policy, &request, |channel, request| async move {
                aggregations(channel).aggregate(request).await
            })
            .await
        })
    }

    /// Creates an index without waiting for its build. Idempotent, but `created` may be false after
    /// a retry.
    pub async fn create_index(
        &self,
        request: CreateIndexRequest,
    ) -> Result<CreateIndexResponse, Failure> {
        let policy = CallPolicy::write(self.timeout);

        self.call(policy, &request, |channel, request| async move {
            queries(channel).create_index(request).await
        })
        .await
    }

    /// Returns the indexes and the progress of their builds.
    pub async fn list_indexes(
        &self,
        request: ListIndexesRequest,
    ) -> Result<ListIndexesResponse, Failure> {
        self.call(CallPolicy::read(self.timeout), &request, |channel, request| async move {
            queries(channel).list_indexes(request).await
        })
        .await
    }

    /// Drops an index. Idempotent, but `dropped` may be false after a retry.
    pub async fn drop_index(
        &self,
        request: DropIndexRequest,
    ) -> Result<DropIndexResponse, Failure> {
        self.call(CallPolicy::write(self.timeout), &request, |channel, request| async move {
            queries(channel).drop_index(request).await
        })
        .await
    }

    /// Polls until `index` is ready, and returns its final state. `report` receives the progress or
    /// the transient failure of each earlier poll.
    ///
    /// The wait outlasts elections and restarts. It ends early only after a final error, if the
    /// index is dropped, or at the deadline of [`Self::with_deadline`].
    pub async fn wait_for_index(
        &self,
        mut index: Index,
        mut report: impl FnMut(Result<&Index, &Failure>),
    ) -> Result<Index, Failure> {
        let mut interval = POLL_INTERVAL_FIRST;
        while !index.ready {
            let next_poll = Instant::now() + interval;
            if let Some(deadline) = self.deadline.filter(|deadline| *deadline <= next_poll) {
                self.shared.closed.run_until_cancelled(sleep_until(deadline)).await;
                return Err(still_building(&index));
            }
            self.shared.closed.run_until_cancelled(sleep_until(next_poll)).await;
            interval = POLL_INTERVAL_MAX.min(interval * 2);

            match self.list_indexes(ListIndexesRequest::default()).await {
                Ok(list) => {
                    let found = list.indexes.into_iter().find(|other| is_same(other, &index));
                    index = found.ok_or_else(|| dropped(&index))?;
                    if !index.ready {
                        report(Ok(&index));
                    }
                }
                Err(failure) if failure.is_transient() || failure.is_timeout() => {
                    report(Err(&failure));
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(index)
    }
}

fn queries(channel: Channel) -> QueryServiceClient<Channel> {
    QueryServiceClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

fn aggregations(channel: Channel) -> AggregationServiceClient<Channel> {
    AggregationServiceClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

/// Compares the whole definition, because a name can be reused after its index is dropped.
fn is_same(a: &Index, b: &Index) -> bool {
    (&a.name, &a.prefix, &a.fields) == (&b.name, &b.prefix, &b.fields)
        && (a.segments, &a.delimiter, &a.pattern) == (b.segments, &b.delimiter, &b.pattern)
}

fn still_building(index: &Index) -> Failure {
    let message = format!("the index {:?} is not ready yet; its build continues", index.name);
    Failure::new(Code::DeadlineExceeded, "DEADLINE_EXCEEDED", message, false)
}

fn dropped(index: &Index) -> Failure {
    failed_precondition(format!("the index {:?} was dropped during its build", index.name))
}

pub(super) fn failed_precondition(message: String) -> Failure {
    Failure::new(Code::FailedPrecondition, "FAILED_PRECONDITION", message, false)
}
