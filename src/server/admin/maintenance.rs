//! The maintenance service: node health, cordons, split cancellation, bulk lease revocation, and the
//! prediction for a history policy.

use futures::future::{OptionFuture, join5};
use kvstore_api::admin::member::Member;
use kvstore_api::admin::split;
use kvstore_api::call::Call;
use kvstore_api::kv::validate;
use kvstore_api::middleware::admin_call::describe_change;
use kvstore_core::access::Permission;
use kvstore_core::cluster::{ClusterState, NodeName};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::node::Node;
use kvstore_db::raft::types::GroupId;
use kvstore_net::proto::admin::{
    CancelSplitRequest, CancelSplitResponse, CordonNodeRequest, CordonNodeResponse,
    GetClusterHealthRequest, GetClusterHealthResponse, NodeHealth, PredictHistoryRequest,
    PredictHistoryResponse, RevokeLeasesRequest, RevokeLeasesResponse, UncordonNodeRequest,
    UncordonNodeResponse,
};

use super::handlers::Handler;
use super::{AdminApi, CLUSTER, pending_split};

impl Handler<'_> {
    pub(super) async fn cordon_node(
        &self,
        request: CordonNodeRequest,
    ) -> Result<CordonNodeResponse> {
        let CordonNodeRequest { id, force, .. } = request;
        self.begin_cluster_change(&id, if force { "force true" } else { "" }).await?;
        let (member, node) = (self.member("cordons")?, validate::node("id", id)?);
        if force {
            member.cordon(node).await?;
        } else {
            member.cordon_safely(node).await?;
        }

        let response = CordonNodeResponse { safe_to_stop: !force };
        Ok(response)
    }

    pub(super) async fn predict_history(
        &self,
        request: PredictHistoryRequest,
    ) -> Result<PredictHistoryResponse> {
        let api = &self.admin.api;
        api.authorize(&self.caller, Permission::Admin).map(drop)?;
        let call = Call::new(self.caller.clone(), &self.headers, api.limits());
        Box::pin(api.predict_history(request, call)).await
    }

    pub(super) async fn uncordon_node(
        &self,
        request: UncordonNodeRequest,
    ) -> Result<UncordonNodeResponse> {
        self.begin_cluster_change(&request.id, "").await?;
        self.member("cordons")?.uncordon(validate::node("id", request.id)?).await?;
        Ok(UncordonNodeResponse::default())
    }

    pub(super) async fn cancel_split(&self, _: CancelSplitRequest) -> Result<CancelSplitResponse> {
        self.begin_cluster_change(CLUSTER, "").await?;

        let response =
            CancelSplitResponse { cancelled: self.member("splits")?.node()?.cancel_split().await? };
        describe_change(format!("cancelled {}", response.cancelled));
        Ok(response)
    }

    pub(super) async fn revoke_leases(
        &self,
        request: RevokeLeasesRequest,
    ) -> Result<RevokeLeasesResponse> {
        let RevokeLeasesRequest { owner, dry_run, page_token, .. } = request;
        let target = owner.as_deref().unwrap_or_default();
        let granted = self.begin(target, &format!("dry_run {dry_run}"))?;
        let owner = owner.ok_or_else(|| {
            let message = "owner is missing; name the user whose leases to revoke";
            Error::new(Reason::InvalidRequest, message).with("field", "owner")
        })?;
        let from = validate::lease_page_token(&page_token)?;
        self.admin.api.check_serving()?;

        let deadline =
            Call::new(self.caller.clone(), &self.headers, self.admin.api.limits()).deadline;
        let attribution = self.admin.api.attribution(&self.caller)?;
        let router = self.admin.api.router(granted).attributed(attribution);
        let page = router.leases().revoke_leases_of(&owner, from, dry_run, deadline).await?;
        describe_change(format!("dry_run {dry_run}, leases {}", page.leases));

        let response = RevokeLeasesResponse {
            leases: page.leases,
            next_page_token: page.next.map_or_default(|id| id.to_string()),
        };
        Ok(response)
    }

    /// Returns the local cluster member, without which the server does not support `feature`.
    pub(super) fn member(&self, feature: &str) -> Result<&Member> {
        self.admin.cluster().as_member().ok_or_else(|| {
            let message = format!("this server does not support {feature}");
            Error::new(Reason::FailedPrecondition, message)
        })
    }
}

/// Like [`cluster_health`], and adds the parts that may need requests to other nodes.
pub(super) async fn collect_cluster_health(
    admin: &AdminApi,
    request: GetClusterHealthRequest,
) -> GetClusterHealthResponse {
    let Some(member) = admin.cluster().as_member() else {
        return GetClusterHealthResponse::default();
    };
    let (Ok(node), Ok(state)) = (member.node(), member.state()) else {
        return GetClusterHealthResponse::default();
    };
    let mut response = describe_health(member, node, &state);

    let (pending, resharding, recommendation, links, lagging) = join5(
        pending_split::describe(node),
        split::describe(node, &state),
        OptionFuture::from(request.recommend_shards.then(|| pending_split::recommend(node))),
        OptionFuture::from(request.all_links.then(|| node.health.collect_links())),
        OptionFuture::from(request.check_lag.then(|| Box::pin(member.lag_surveyor().survey(node)))),
    )
    .await;
    response.pending_split = pending;
    response.resharding = resharding;
    response.recommendation = recommendation.flatten();

    let mut links = links.unwrap_or_default();
    links.insert(node.name().0.clone(), node.health.describe_links());
    for health in &mut response.nodes {
        health.links = links.remove(&health.id).unwrap_or_default();
    }

    if let Some(lagging) = lagging {
        response.lag_checked = true;
        for health in &mut response.nodes {
            let name = NodeName(health.id.clone());
            let lags = |group| lagging.contains(&(group, name.clone()));
            let shards = (0..).zip(state.serving()).filter(|(_, (id, _))| lags(GroupId(id.0)));
            health.lagging_shards = shards.map(|(number, _)| number).collect();
            health.meta_lagging = lags(GroupId::META);
        }
    }
    response
}

/// Returns the health of all members as this node sees it, once it has joined. Reads only memory.
pub(super) fn cluster_health(admin: &AdminApi) -> Option<GetClusterHealthResponse> {
    let member = admin.cluster().as_member()?;
    let node = member.node().ok()?;
    let state = member.state().ok()?;
    Some(describe_health(member, node, &state))
}

fn describe_health(member: &Member, node: &Node, state: &ClusterState) -> GetClusterHealthResponse {
    let describe = |name: &NodeName| {
        let mut health = NodeHealth::default();
        health.id.clone_from(&name.0);
        health.reachable = member.is_up(name);
        health.cordoned = state.is_cordoned(name);
        health.no_replica_reason = node.splits.why_no_replica(name).unwrap_or_default();
        state.etcd_url(name).unwrap_or_default().clone_into(&mut health.etcd_url);
        health.disk_full = name == node.name() && node.settings().room.rejects_writes();

        let Some(report) = node.health.health_of(name) else { return health };
        health.sync_seconds = Some(report.sample.sync_latency.as_secs_f64());
        health.apply_delay_seconds = Some(report.sample.apply_delay.as_secs_f64());
        health.scheduling_delay_seconds = Some(report.sample.scheduling_delay.as_secs_f64());
        health.disk_full |= report.sample.is_disk_full;
        if let Some(reason) = report.degradation {
            reason.name().clone_into(&mut health.degradation);
            health.degradation_text = reason.to_string();
        }
        health
    };

    let mut response = GetClusterHealthResponse {
        nodes: state.members.keys().map(describe).collect(),
        etcd_mode: state.is_etcd_mode(),
        leader_zones: state.leader_zones().iter().map(|zone| zone.0.clone()).collect(),
        shards: state.current_groups().layout.shards,
        ..Default::default()
    };
    if let Some(reason) = state.split_cancellation().filter(|_| !state.is_splitting()) {
        reason.clone_into(&mut response.split_cancellation);
    }
    response
}
