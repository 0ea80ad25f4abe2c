//! The Maintenance service: Status, Alarm, Defragment and HashKV. `leader` and `snapshot` implement
//! its other calls.
//!
//! etcd stores its alarms until an operator clears them. Here NOSPACE only reflects the current
//! state of each member's disk, so it can be neither raised nor cleared by a request.

use kvstore_core::access::Permission;
use kvstore_core::command::etcd::Revision;
use kvstore_core::error::Result;
use kvstore_db::raft::DiskPressure;
use kvstore_db::raft::types::NodeName;
use kvstore_db::router::{Freshness, ReplicaHash};
use kvstore_db::state_machine::etcd::PAGE_BYTES;
use kvstore_net::proto::etcd::etcdserverpb::alarm_request::AlarmAction;
use kvstore_net::proto::etcd::etcdserverpb::maintenance_server::Maintenance;
use kvstore_net::proto::etcd::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeInfo, HashKvRequest, HashKvResponse, MoveLeaderRequest, MoveLeaderResponse,
    ResponseHeader, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status};

use super::errors::{etcd_status, to_status};
use super::{EtcdService, Reply, etcd_methods, member_id};
use crate::grpc::buffers::ResponseStream;

/// The release of etcd whose API is served. Kubernetes enables features by this version, and Patroni
/// cannot parse a suffix.
pub(super) const VERSION: &str = "3.7.0";

impl Maintenance for EtcdService {
    type SnapshotStream = ResponseStream<SnapshotResponse>;

    etcd_methods! {
        status(StatusRequest) -> StatusResponse = serve_status;
        alarm(AlarmRequest) -> AlarmResponse = serve_alarm;
        defragment(DefragmentRequest) -> DefragmentResponse = serve_defragment;
        hash_kv(HashKvRequest) -> HashKvResponse = serve_hash_kv;
        move_leader(MoveLeaderRequest) -> MoveLeaderResponse = serve_move_leader;
        snapshot(SnapshotRequest) -> ResponseStream<SnapshotResponse> = serve_snapshot;
    }
}

impl EtcdService {
    async fn serve_status(&self, request: Request<StatusRequest>) -> Reply<StatusResponse> {
        let (_, call) = self.monitoring_call(request)?;
        self.authorize(&call.caller, Permission::Known)?;

        let mut status = self.member_status(call.deadline).await;
        if status.leader == 0 {
            status.errors.push("etcdserver: no leader".to_owned());
        }
        for name in self.members_with_full_disks().map_err(to_status)? {
            status.errors.push(format!("memberID:{} alarm:NOSPACE", member_id(&name.0)));
        }
        Ok(Response::new(status))
    }

    async fn serve_alarm(&self, request: Request<AlarmRequest>) -> Reply<AlarmResponse> {
        let (request, call) = self.monitoring_call(request)?;
        self.authorize(&call.caller, Permission::Known)?;

        let mut full = self.members_with_full_disks().map_err(to_status)?;
        match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => {
                let selects_space =
                    [AlarmType::None, AlarmType::Nospace].map(i32::from).contains(&request.alarm);
                full.retain(|_| selects_space);
            }
            Ok(AlarmAction::Deactivate) => {
                check_deactivation(&request, &full)?;
                full.clear();
            }
            Ok(AlarmAction::Activate) => {
                let message = "alarms cannot be activated, because NOSPACE follows the free disk space; to list the alarms, run: kvstore status";
                return Err(Status::unimplemented(message));
            }
            Err(_) => {
                let message = format!("the alarm action {} is not known", request.action);
                return Err(Status::invalid_argument(message));
            }
        }

        let alarm = |name: &NodeName| AlarmMember {
            member_id: member_id(&name.0),
            alarm: AlarmType::Nospace.into(),
        };
        let header = self.local_header(call.deadline).await;
        Ok(Response::new(AlarmResponse { header, alarms: full.iter().map(alarm).collect() }))
    }

    /// Succeeds without work, because the engine reclaims space in the background. Scheduled jobs
    /// that defragment etcd thus keep working.
    #[expect(clippy::unused_async, reason = "all handlers return a future")]
    async fn serve_defragment(
        &self,
        request: Request<DefragmentRequest>,
    ) -> Reply<DefragmentResponse> {
        let (_, call) = self.monitoring_call(request)?;
        self.authorize(&call.caller, Permission::Known)?;

        Ok(Response::new(DefragmentResponse::default()))
    }

    async fn serve_hash_kv(&self, request: Request<HashKvRequest>) -> Reply<HashKvResponse> {
        let (request, call) = self.monitoring_call(request)?;
        let router = self.authorize(&call.caller, Permission::Admin)?;
        call.memory.reserve_response(PAGE_BYTES, call.deadline).await.map_err(to_status)?;

        // Catch up with all acknowledged writes, but still hash a replica that has lost its quorum.
        let barrier =
            router.etcd_revisions(Freshness::Linearizable, self.peer_deadline(call.deadline));
        let _ = Box::pin(barrier).await;

        let revision = (request.revision > 0).then_some(request.revision.cast_unsigned());
        let Some(hashed) = ReplicaHash::compute(router, revision).await.map_err(to_status)? else {
            return Err(etcd_status(Code::FailedPrecondition, "rpc not supported for learner"));
        };

        Ok(Response::new(HashKvResponse {
            header: self.header(hashed.bounds.current),
            hash: hashed.hash,
            compact_revision: hashed.bounds.compacted.map_or(-1, u64::cast_signed),
            hash_revision: hashed.revision.cast_signed(),
        }))
    }

    async fn serve_move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Reply<MoveLeaderResponse> {
        let (request, call) = self.monitoring_call(request)?;
        self.transfer_leadership(&call.caller, request.target_id).await?;

        Ok(Response::new(MoveLeaderResponse::default()))
    }

    async fn serve_snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Reply<ResponseStream<SnapshotResponse>> {
        self.stream_snapshot(request).await
    }

    /// Returns the state of this member, without its alarms. Needs no quorum.
    pub(super) async fn member_status(&self, deadline: Instant) -> StatusResponse {
        let revision = self.known_revision(deadline).await;
        let is_voter = self.node().is_ok_and(|node| {
            node.meta().state().is_some_and(|state| state.is_etcd_voter(node.name()))
        });

        let mut status = StatusResponse {
            header: self.header(revision.unwrap_or(0)),
            version: VERSION.to_owned(),
            storage_version: VERSION.to_owned(),
            raft_term: self.raft_term(),
            is_learner: !is_voter,
            downgrade_info: Some(DowngradeInfo::default()),
            ..StatusResponse::default()
        };
        if let Ok(replica) = self.unchecked_router().etcd_shard().status() {
            status.db_size = replica.engine.disk_bytes.cast_signed();
            status.db_size_in_use = replica.engine.bytes.cast_signed();
            status.leader = replica.group.leader.map_or(0, |name| member_id(&name.0));
            status.raft_index = replica.group.last_index;
            status.raft_applied_index = replica.group.applied_index;
        } else if revision.is_some() {
            let limit = self.peer_deadline(deadline).saturating_duration_since(Instant::now());
            let leader = self.route().find_leader(limit).await;
            status.leader = leader.map_or(0, |name| member_id(&name.0));
        }

        if status.leader != 0 && self.confirm_quorum(deadline).await.is_err() {
            status.leader = 0;
        }

        // etcd's sizes are never 0, so etcdctl and other tools divide by them.
        status.db_size_in_use = status.db_size_in_use.max(1);
        // New rows are in the memtable and the shared log, and not yet in the engine's files.
        status.db_size = status.db_size.max(status.db_size_in_use);
        status
    }

    /// Returns when to stop waiting for other nodes, in a call that can respond without them.
    pub(super) fn peer_deadline(&self, deadline: Instant) -> Instant {
        let now = Instant::now();
        let half = deadline.saturating_duration_since(now) / 2;
        now + self.route().ask_timeout().map_or(half, |timeout| timeout.min(half))
    }

    /// True if this node rejects puts for lack of disk space.
    pub(super) fn is_disk_full(&self) -> bool {
        self.node().is_ok_and(|node| node.settings().room.last_pressure() == DiskPressure::Full)
    }

    fn members_with_full_disks(&self) -> Result<Vec<NodeName>> {
        let node = self.node()?;
        let is_full = |name: &NodeName| {
            if name == node.name() {
                return self.is_disk_full();
            }
            node.health_of(name).is_some_and(|health| health.sample.is_disk_full)
        };

        let names = self.api.etcd_members()?.into_iter().map(|member| member.name);
        Ok(names.filter(is_full).collect())
    }

    /// Returns a response header without waiting for a quorum. Its revision is 0 if it is unknown.
    pub(super) async fn local_header(&self, deadline: Instant) -> Option<ResponseHeader> {
        self.header(self.known_revision(deadline).await.unwrap_or(0))
    }

    /// Returns the local replica's revision, which needs no quorum. A node without a replica reads
    /// it from another node, and returns `None` if that fails.
    async fn known_revision(&self, deadline: Instant) -> Option<Revision> {
        if let Some(replica) = self.route().local_replica() {
            let bounds = replica.state().history();
            return Some(bounds.map_or(1, |bounds| bounds.next.saturating_sub(1).max(1)));
        }

        let deadline = self.peer_deadline(deadline);
        let bounds = self.unchecked_router().etcd_revisions(Freshness::Stale, deadline).await;
        bounds.ok().map(|bounds| bounds.current)
    }
}

/// Rejects the deactivation of an alarm whose cause persists.
fn check_deactivation(request: &AlarmRequest, full: &[NodeName]) -> Result<(), Status> {
    let is_named = |name: &&NodeName| member_id(&name.0) == request.member_id;
    match full.iter().find(is_named) {
        Some(name) if request.alarm() == AlarmType::Nospace => {
            Err(Status::failed_precondition(format!(
                "the disk of node {name} is still full; the alarm clears automatically once space is freed"
            )))
        }
        _ => Ok(()),
    }
}
