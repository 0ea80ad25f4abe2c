//! The maintenance service: node health, cordons, split cancellation and bulk lease revocation.

use tonic::{Request, Response};

use super::{AdminApi, CLUSTER, answer, split_caller};
use crate::access::Permission::Observe;
use crate::api::call::Call;
use crate::api::grpc::Reply;
use crate::api::kv::validate;
use crate::api::middleware::admin_call::describe_change;
use crate::cluster::{ClusterState, Feature, NodeName};
use crate::error::{Error, Reason};
use crate::node::Node;
use crate::proto::admin::maintenance_service_server::MaintenanceService;
use crate::proto::admin::{
    CancelSplitRequest, CancelSplitResponse, CordonNodeRequest, CordonNodeResponse,
    GetClusterHealthRequest, GetClusterHealthResponse, NodeHealth, RevokeLeasesRequest,
    RevokeLeasesResponse, UncordonNodeRequest, UncordonNodeResponse,
};

#[tonic::async_trait]
impl MaintenanceService for AdminApi {
    async fn get_cluster_health(
        &self,
        request: Request<GetClusterHealthRequest>,
    ) -> Reply<GetClusterHealthResponse> {
        self.check(&request, Observe)?;
        Ok(Response::new(self.cluster().cluster_health()))
    }

    async fn cordon_node(&self, request: Request<CordonNodeRequest>) -> Reply<CordonNodeResponse> {
        let (CordonNodeRequest { id, .. }, caller) = split_caller(request);
        let done = async {
            self.begin_cluster_change(&caller, &id, "").await?;
            self.cluster().cordon(validate::node("id", id)?).await?;
            Ok(CordonNodeResponse::default())
        };
        answer(done.await)
    }

    async fn uncordon_node(
        &self,
        request: Request<UncordonNodeRequest>,
    ) -> Reply<UncordonNodeResponse> {
        let (UncordonNodeRequest { id, .. }, caller) = split_caller(request);
        let done = async {
            self.begin_cluster_change(&caller, &id, "").await?;
            self.cluster().uncordon(validate::node("id", id)?).await?;
            Ok(UncordonNodeResponse::default())
        };
        answer(done.await)
    }

    async fn cancel_split(
        &self,
        request: Request<CancelSplitRequest>,
    ) -> Reply<CancelSplitResponse> {
        let (_, caller) = split_caller(request);
        let done = async {
            self.begin_cluster_change(&caller, CLUSTER, "").await?;

            let mut response = CancelSplitResponse::default();
            response.cancelled = self.cluster().cancel_split().await?;
            describe_change(format!("cancelled {}", response.cancelled));
            Ok(response)
        };
        answer(done.await)
    }

    async fn revoke_leases(
        &self,
        request: Request<RevokeLeasesRequest>,
    ) -> Reply<RevokeLeasesResponse> {
        let headers = request.metadata().clone().into_headers();
        let (RevokeLeasesRequest { owner, dry_run, page_token, .. }, caller) =
            split_caller(request);
        let done = async {
            let target = owner.as_deref().unwrap_or_default();
            let granted = self.begin(&caller, target, &format!("dry_run {dry_run}"))?;
            let owner = owner.ok_or_else(|| {
                let message = "owner is missing; name the user whose leases to revoke";
                Error::new(Reason::InvalidRequest, message).with("field", "owner")
            })?;
            let from = validate::lease_page_token(&page_token)?;
            self.api.check_serving()?;
            self.cluster().check_feature(Feature::Leases)?;

            let deadline = Call::new(caller, &headers, self.api.limits()).deadline;
            let router = self.api.router(granted);
            let page = router.revoke_leases_of(&owner, from, dry_run, deadline).await?;
            describe_change(format!("dry_run {dry_run}, leases {}", page.leases));

            let mut response = RevokeLeasesResponse::default();
            response.leases = page.leases;
            response.next_page_token = page.next.map(|id| id.to_string()).unwrap_or_default();
            Ok(response)
        };
        answer(done.await)
    }
}

/// Returns the health of all members as `node` sees it. Reads only memory.
pub(super) fn cluster_health(
    node: &Node,
    state: &ClusterState,
    is_up: impl Fn(&NodeName) -> bool,
) -> GetClusterHealthResponse {
    let describe = |name: &NodeName| {
        let mut health = NodeHealth::default();
        health.id.clone_from(&name.0);
        health.reachable = is_up(name);
        health.cordoned = state.is_cordoned(name);

        let Some(report) = node.health_of(name) else { return health };
        health.sync_seconds = Some(report.sample.sync_latency.as_secs_f64());
        health.apply_delay_seconds = Some(report.sample.apply_delay.as_secs_f64());
        health.scheduling_delay_seconds = Some(report.sample.scheduling_delay.as_secs_f64());
        health.disk_full = report.sample.is_disk_full;
        if let Some(reason) = report.degradation {
            reason.name().clone_into(&mut health.degradation);
            health.degradation_text = reason.to_string();
        }
        health
    };

    let mut response = GetClusterHealthResponse::default();
    response.nodes = state.members.keys().map(describe).collect();
    if let Some(reason) = state.split_cancellation().filter(|_| state.awaits_split()) {
        reason.clone_into(&mut response.split_cancellation);
    }
    response
}
