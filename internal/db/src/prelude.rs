//! The extension traits that hold the internal methods of released types.
//!
//! The `kvstore` crate re-exports types such as `Router` and `Node`, so their public inherent methods
//! are released API. A method that only the other internal crates need is in one of these traits,
//! which no facade exports.

pub use kvstore_internal_core::cluster::ClusterStateReshardingExt;
pub use kvstore_internal_core::cluster::ClusterStateSwitchesExt;
pub use kvstore_internal_core::types::ShardIdExt;

pub use crate::node::NodeExt;
pub use crate::node::check::coordinator::NodeCheckCoordinatorExt;
pub use crate::node::check::runs::NodeCheckRunsExt;
pub use crate::node::check::worker::NodeCheckWorkerExt;
pub use crate::node::controller::resharding::progress::NodeReshardingExt;
pub use crate::node::controller::resharding::space::NodeSplitSpaceExt;
pub use crate::node::controller::shard_count::NodeShardCountExt;
pub use crate::node::controller::split_countdown::NodeSplitCountdownExt;
pub use crate::node::controller::split_prediction::NodeSplitPredictionExt;
pub use crate::node::corruption::NodeCorruptionExt;
pub use crate::node::diagnostics::NodeDiagnosticsExt;
pub use crate::node::events::replication::NodeEventsExt;
pub use crate::node::health::NodeHealthExt;
pub use crate::node::meta::MetaExt;
pub use crate::node::quotas::NodeQuotasExt;
pub use crate::node::recovery::RecoveryExt;
pub use crate::node::retired_logs::NodeRetiredLogsExt;
pub use crate::node::route::ShardRouteExt;
pub use crate::node::route::reads::ShardRouteReadsExt;
pub use crate::node::route::steps::ShardRouteStepsExt;
pub use crate::node::route::table::NodeRoutesExt;
pub use crate::node::route::table::ShardRouteTableExt;
pub use crate::node::saved_clocks::NodeSavedClocksExt;
pub use crate::node::shutdown::NodeShutdownExt;
pub use crate::node::users::NodeUsersExt;
pub use crate::raft::disk_space::DiskSpaceExt;
pub use crate::raft::queued::BudgetExt;
pub use crate::raft::replica::catch_up::ReplicaCatchUpExt;
pub use crate::raft::replica::clock_sync::ReplicaClockSyncExt;
pub use crate::raft::replica::degraded::ReplicaDegradedExt;
pub use crate::raft::replica::snapshot_priority::ReplicaSnapshotPriorityExt;
pub use crate::raft::replica::status::ReplicaStatusExt;
pub use crate::raft::state::ReplicaStateExt;
pub use crate::router::RouterExt;
pub use crate::router::batch::RouterBatchExt;
pub use crate::router::delete_range::RouterDeleteRangeExt;
pub use crate::router::etcd::RouterEtcdExt;
pub use crate::router::get::RouterGetExt;
pub use crate::router::index_statistics::RouterIndexStatisticsExt;
pub use crate::router::indexes::RouterIndexesExt;
pub use crate::router::key_history::policies::RouterHistoryPoliciesExt;
pub use crate::router::key_history::reads::RouterVersionsExt;
pub use crate::router::key_history::rollback::RouterRollbackExt;
pub use crate::router::leases::RouterLeasesExt;
pub use crate::router::leases::bulk::RouterLeasesBulkExt;
pub use crate::router::leases::etcd::RouterLeasesEtcdExt;
pub use crate::router::query::QueryExt;
pub use crate::router::quotas::reads::RouterQuotasExt;
pub use crate::router::reads::RouterReadsExt;
pub use crate::router::remote_server::RemoteReadServerExt;
pub use crate::router::retired_logs::RouterRetiredLogsExt;
pub use crate::router::snapshot::RouterSnapshotExt;
pub use crate::router::snapshot::export::RouterSnapshotExportExt;
pub use crate::router::snapshot::export::SnapshotExt;
pub use crate::router::snapshot::key_group::RouterSnapshotKeyGroupExt;
pub use crate::router::statistics::RouterStatisticsExt;
pub use crate::router::usage::RouterUsageExt;
pub use crate::router::watch::WatcherExt;
pub use crate::router::watch::etcd::reads::RouterWatchEtcdReadsExt;
pub use crate::router::watch::filter::FilterExt;
pub use crate::shard::ReadHandleExt;
pub use crate::shard::leases::ReadHandleLeasesExt;
pub use crate::shard::views::ShardExt;
pub use crate::shard::views::ShardReaderExt;
pub use crate::state_machine::change_log::ChangeLogBoundsExt;
