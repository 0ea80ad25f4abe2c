//! The table of the key/value API's operations.
//!
//! [`Rpc`] is generated from the table here, and the server generates its gRPC, session and REST
//! adapters from the same rows. A row that disagrees with the protobuf service or with its handler
//! does not compile.

/// Invokes the macro `$generate` with the table. The columns of a row are:
///
/// 1. The name of the RPC.
/// 2. The handler and its messages. The handler's name is also the metrics label `op`.
/// 3. The [`Audience`] and the [`OperationClass`].
/// 4. For a unary RPC that sessions offer, how a session starts it. An `eager` handler proposes its
///    write before it returns its future, and a `lazy` handler is called when it is first polled.
///    For a streaming RPC, the name of its stream type in the service's trait.
#[macro_export]
macro_rules! operation_table {
    ($generate:ident) => {
        $generate! {
            service kv_service_server::KvService {
                unary {
                    Put         put(PutRequest) -> PutResponse                          [Known, Write] eager;
                    Get         get(GetRequest) -> GetResponse                          [Known, Read]  lazy;
                    Delete      delete(DeleteRequest) -> DeleteResponse                 [Known, Write] eager;
                    Patch       patch(PatchRequest) -> PatchResponse                    [Known, Write] lazy;
                    Touch       touch(TouchRequest) -> TouchResponse                    [Known, Write] lazy;
                    BatchPut    batch_put(BatchPutRequest) -> BatchPutResponse          [Known, Write] eager;
                    BatchGet    batch_get(BatchGetRequest) -> BatchGetResponse          [Known, Read]  lazy;
                    Txn         txn(TxnRequest) -> TxnResponse                          [Known, Write] eager;
                    Range       range(RangeRequest) -> RangeResponse                    [Known, Read]  lazy;
                    Count       count(CountRequest) -> CountResponse                    [Known, Read]  lazy;
                    DeleteRange delete_range(DeleteRangeRequest) -> DeleteRangeResponse [Known, Write];
                    GrantLease  grant_lease(GrantLeaseRequest) -> GrantLeaseResponse    [Known, Write] lazy;
                    RenewLeases renew_leases(RenewLeasesRequest) -> RenewLeasesResponse [Known, Write] lazy;
                    RevokeLease revoke_lease(RevokeLeaseRequest) -> RevokeLeaseResponse [Known, Write] lazy;
                    GetLease    get_lease(GetLeaseRequest) -> GetLeaseResponse          [Known, Read]  lazy;
                    ListLeases  list_leases(ListLeasesRequest) -> ListLeasesResponse    [Known, Read]  lazy;
                    Poll        poll(PollRequest) -> PollResponse                       [Known, Waiting];
                    Stats       stats(StatsRequest) -> StatsResponse                    [Observers, Monitoring];
                    GetRing     get_ring(GetRingRequest) -> GetRingResponse             [Known, Unmetered];
                }
                streaming {
                    Scan        scan(ScanRequest) -> ScanResponse                       [Known, Read]      ScanStream;
                    Watch       watch(WatchRequest) -> WatchResponse                    [Known, Waiting]   WatchStream;
                    Session     session(Streaming<SessionRequest>) -> SessionResponse   [Known, Unmetered] SessionStream;
                }
            }
            service query_service_server::QueryService {
                unary {
                    Query       query(QueryRequest) -> QueryResponse                    [Known, Read];
                    CreateIndex create_index(CreateIndexRequest) -> CreateIndexResponse [Admins, Monitoring];
                    ListIndexes list_indexes(ListIndexesRequest) -> ListIndexesResponse [Known, Monitoring];
                    DropIndex   drop_index(DropIndexRequest) -> DropIndexResponse       [Admins, Monitoring];
                }
                streaming {}
            }
            service aggregation_service_server::AggregationService {
                unary {
                    Aggregate   aggregate(AggregateRequest) -> AggregateResponse        [Known, Read];
                }
                streaming {}
            }
            service usage_service_server::UsageService {
                unary {
                    GetUsage    get_usage(GetUsageRequest) -> GetUsageResponse          [Known, Read];
                    GetActivity get_activity(GetActivityRequest) -> GetActivityResponse [Observers, Monitoring];
                    SetQuota    set_quota(SetQuotaRequest) -> SetQuotaResponse          [Admins, Monitoring];
                    DeleteQuota delete_quota(DeleteQuotaRequest) -> DeleteQuotaResponse [Admins, Monitoring];
                    ListQuotas  list_quotas(ListQuotasRequest) -> ListQuotasResponse    [Known, Monitoring];
                    ListTenants list_tenants(ListTenantsRequest) -> ListTenantsResponse [Known, Read];
                }
                streaming {}
            }
            service history_service_server::HistoryService {
                unary {
                    EnableHistory       enable_history(EnableHistoryRequest) -> EnableHistoryResponse                    [Admins, Monitoring];
                    DisableHistory      disable_history(DisableHistoryRequest) -> DisableHistoryResponse                 [Admins, Monitoring];
                    ListHistoryPolicies list_history_policies(ListHistoryPoliciesRequest) -> ListHistoryPoliciesResponse [Known, Monitoring];
                    ListVersions        list_versions(ListVersionsRequest) -> ListVersionsResponse                       [Known, Read];
                    GetVersion          get_version(GetVersionRequest) -> GetVersionResponse                             [Known, Read];
                    PlanRollback        plan_rollback(PlanRollbackRequest) -> PlanRollbackResponse                       [Known, Read];
                    Rollback            rollback(RollbackRequest) -> RollbackResponse                                    [Known, Write];
                    PurgeHistory        purge_history(PurgeHistoryRequest) -> PurgeHistoryResponse                       [Admins, Monitoring];
                }
                streaming {}
            }
            service past_state_service_server::PastStateService {
                unary {
                    ReadAt        read_at(ReadAtRequest) -> ReadAtResponse                      [Known, Read];
                    CountVersions count_versions(CountVersionsRequest) -> CountVersionsResponse [Known, Read];
                }
                streaming {}
            }
            service queue_service_server::QueueService {
                unary {
                    ClaimJobs     claim_jobs(ClaimJobsRequest) -> ClaimJobsResponse              [Known, Waiting];
                    RenewClaims   renew_claims(RenewClaimsRequest) -> RenewClaimsResponse        [Known, Write];
                    FailJob       fail_job(FailJobRequest) -> FailJobResponse                    [Known, Write];
                    RetryDeadJobs retry_dead_jobs(RetryDeadJobsRequest) -> RetryDeadJobsResponse [Known, Write];
                    ListQueues    list_queues(ListQueuesRequest) -> ListQueuesResponse           [Known, Read];
                }
                streaming {}
            }
            service feed_service_server::FeedService {
                unary {
                    CreateFeed      create_feed(CreateFeedRequest) -> CreateFeedResponse                [Admins, Monitoring];
                    DeleteFeed      delete_feed(DeleteFeedRequest) -> DeleteFeedResponse                [Admins, Monitoring];
                    ListFeeds       list_feeds(ListFeedsRequest) -> ListFeedsResponse                   [Known, Monitoring];
                    ReadFeed        read_feed(ReadFeedRequest) -> ReadFeedResponse                      [Known, Waiting];
                    AcknowledgeFeed acknowledge_feed(AcknowledgeFeedRequest) -> AcknowledgeFeedResponse [Known, Write];
                }
                streaming {}
            }
            service pipeline_service_server::PipelineService {
                unary {}
                streaming {
                    Pipeline    pipeline(PipelineRequest) -> PipelineResponse           [Known, Unmetered] PipelineStream;
                    Multiplex   multiplex(Streaming<PipelineRequest>) -> PipelineResponse [Known, Unmetered] MultiplexStream;
                }
            }
        }
    };
}

/// The callers whose requests reach an operation's handler, which then authorizes the keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// Every authenticated caller.
    Known,
    /// Callers with the `observe` permission.
    Observers,
    /// Callers with the `admin` permission. The audit log records their calls.
    Admins,
}

/// How metrics and admission control count an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperationClass {
    /// Part of the node's read load.
    Read,
    /// Part of the node's write load.
    Write,
    /// Waits for changes. It does not count as a request in flight, and its duration does not
    /// reflect the node's performance.
    Waiting,
    /// Has metrics, but is not part of the load.
    Monitoring,
    /// Has no metrics.
    Unmetered,
}

macro_rules! define_rpcs {
    ($(service $module:ident::$service:ident { $($group:ident { $(
        $rpc:ident $handler:ident $request:tt -> $response:ident
            [$audience:ident, $class:ident] $($adapter:ident)?;
    )* })* })*) => {
        /// An operation of the key/value API.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Rpc {
            $($($($rpc,)*)*)*
        }

        impl Rpc {
            /// All operations, in discriminant order.
            pub const ALL: &[Self] = &[$($($(Self::$rpc,)*)*)*];

            /// Returns the operation that has exactly this gRPC path.
            pub fn from_path(path: &str) -> Option<Self> {
                match path {
                    $($($(concat!("/kvstore.v1.", stringify!($service), "/", stringify!($rpc)) => {
                        Some(Self::$rpc)
                    })*)*)*
                    _ => None,
                }
            }

            /// Returns the gRPC path.
            pub const fn path(self) -> &'static str {
                match self {
                    $($($(Self::$rpc => concat!("/kvstore.v1.", stringify!($service), "/", stringify!($rpc)),)*)*)*
                }
            }

            /// Returns the value of the metrics label `op`.
            pub const fn label(self) -> &'static str {
                match self { $($($(Self::$rpc => stringify!($handler),)*)*)* }
            }

            /// Returns who may call the operation.
            pub const fn audience(self) -> Audience {
                match self { $($($(Self::$rpc => Audience::$audience,)*)*)* }
            }

            /// Returns how the operation is counted.
            pub const fn class(self) -> OperationClass {
                match self { $($($(Self::$rpc => OperationClass::$class,)*)*)* }
            }
        }

        /// True if a gRPC path belongs to a service in the table, even if its method is unknown.
        pub fn is_service_path(path: &str) -> bool {
            $(path.starts_with(concat!("/kvstore.v1.", stringify!($service), "/")))||*
        }
    };
}

operation_table!(define_rpcs);

impl Rpc {
    /// Returns the operations that have metrics.
    pub fn metered() -> impl Iterator<Item = Self> {
        Self::ALL.iter().copied().filter(|rpc| rpc.class() != OperationClass::Unmetered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_keep_their_labels_and_classes() {
        for (class, labels) in [
            (OperationClass::Read, "get batch_get range scan count get_lease list_leases"),
            (OperationClass::Write, "put delete batch_put txn delete_range patch touch"),
            (OperationClass::Write, "grant_lease renew_leases revoke_lease"),
            (OperationClass::Waiting, "watch poll"),
            (OperationClass::Monitoring, "stats"),
        ] {
            for label in labels.split(' ') {
                let rpc = Rpc::ALL.iter().find(|rpc| rpc.label() == label).expect(label);
                assert_eq!(rpc.class(), class, "{label}");
            }
        }
    }
}
