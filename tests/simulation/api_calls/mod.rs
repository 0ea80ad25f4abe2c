//! Tests the API's cluster operations over each transport, with a fake cluster and the memory
//! engine.

mod closing;
mod costs;
mod delete_range;
mod queries;
mod query_service;
mod restore_points;
mod rights;
mod sim_nodes;
mod updates;
mod watch;
mod write_barriers;

use std::sync::Arc;
use std::time::Duration;

use ::http::{HeaderMap, Method, Request, StatusCode};
use axum::body::Body;
use futures::StreamExt as _;
use kvstore_api::admin::cluster::{
    ClusterAdmin, ClusterFuture, UserChangeResult, UserMutation, refused,
};
use kvstore_api::middleware::epoch::EPOCH_HEADER;
use kvstore_api::*;
use kvstore_backup::Agent;
use kvstore_core::access::{Access, Caller, Document};
use kvstore_core::cluster::NodeName;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::telemetry::{Health, Metrics};
use kvstore_core::types::{RequestLimits, ShardId};
use kvstore_db::node::testing::{Files, TestReplica};
use kvstore_db::router::Router;
use kvstore_db::shard::Shard;
use kvstore_net::proto::admin::admin_service_client::AdminServiceClient;
use kvstore_net::proto::admin::{
    self, AddNodeRequest, ClusterSettings, GetClusterSettingsRequest, ListNodesRequest,
    ListNodesResponse, ListShardsRequest, MoveLeaderRequest, RemoveNodeRequest, ReplaceNodeRequest,
    Shard as ShardPlace, UpdateClusterSettingsRequest,
};
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::{
    GetRequest, GetRingRequest, GetRingResponse, PutRequest, RingNode, RingShard, put_request,
};
use kvstore_server::admin::{AdminApi, Observer, Operations, grpc_routes};
use kvstore_server::monitoring::actuator;
use kvstore_storage::engine::memory::MemoryEnvironment;
use kvstore_storage::util::fs::RealFileSystem;
use kvstore_storage::util::time::{Clock, SystemClock};
use kvstore_storage::wal::Level;
use parking_lot::Mutex;
use prost::Message as _;
use serde_json::Value;
use tokio_util::sync::CancellationToken;
use tonic::Code;
use tonic::service::Routes;
use tower::ServiceExt as _;

const SHARDS: u32 = 4;

/// A fake two-node cluster that records requests and applies only changes to users.
struct FakeCluster {
    users: Arc<Mutex<Arc<Document>>>,
    /// A test holds this lock to stall the meta group.
    meta_group: Arc<tokio::sync::Mutex<()>>,
    access: Arc<Access>,
    ring: Mutex<Arc<GetRingResponse>>,
    asked: Mutex<Vec<String>>,
}

impl FakeCluster {
    fn new(shards: u32) -> Arc<Self> {
        let node = |number: u32| RingNode {
            id: format!("n{number}"),
            address: format!("10.0.0.{number}:9090"),
            up: number == 1,
        };
        let placement = |shard| RingShard {
            shard,
            leader: (shard != 1).then_some(shard % 2),
            replicas: vec![0, 1],
        };
        let ring = GetRingResponse {
            epoch: 7,
            shards,
            nodes: vec![node(1), node(2)],
            placements: (0..shards).map(placement).collect(),
            key_groups: None,
            cluster_version: 7,
        };
        let (users, meta_group, access) = (Arc::default(), Arc::default(), Arc::default());
        let ring = Mutex::new(Arc::new(ring));
        Arc::new(Self { users, meta_group, access, ring, asked: Mutex::default() })
    }

    fn change(&self, change: impl FnOnce(&mut GetRingResponse)) {
        change(Arc::make_mut(&mut self.ring.lock()));
    }

    fn note<T: Send + 'static>(&self, what: String, answer: T) -> ClusterFuture<T> {
        self.asked.lock().push(what);
        Box::pin(std::future::ready(Ok(answer)))
    }

    fn asked(&self) -> Vec<String> {
        std::mem::take(&mut *self.asked.lock())
    }
}

impl ClusterAdmin for FakeCluster {
    fn ring(&self) -> Arc<GetRingResponse> {
        Arc::clone(&self.ring.lock())
    }

    fn nodes(&self) -> ListNodesResponse {
        let moves = admin::Node { id: "n2".to_owned(), moving: 3, ..admin::Node::default() };
        ListNodesResponse { nodes: vec![moves], epoch: 5, version: 2 }
    }

    fn shards(&self) -> Vec<ShardPlace> {
        let shard = |id| ShardPlace { id, leader: "n1".to_owned(), ..ShardPlace::default() };
        (0..2 * SHARDS).map(shard).collect()
    }

    fn move_leader(&self, shard: ShardId, node: NodeName) -> ClusterFuture<()> {
        if node.0 == "n9" {
            return refused("there is no node n9");
        }
        self.note(format!("{shard} to {node}"), ())
    }

    fn add(&self, node: NodeName, address: String) -> ClusterFuture<String> {
        self.note(format!("add {node} at {address}"), "kvstore serve".to_owned())
    }

    fn remove(&self, node: NodeName, force: bool) -> ClusterFuture<()> {
        self.note(format!("remove {node} {force}"), ())
    }

    fn drain(&self, node: NodeName) -> ClusterFuture<()> {
        self.note(format!("drain {node}"), ())
    }

    fn replace(&self, node: NodeName, by: NodeName) -> ClusterFuture<()> {
        self.note(format!("replace {node} {by}"), ())
    }

    fn renew(&self, node: NodeName) -> ClusterFuture<()> {
        self.note(format!("renew {node}"), ())
    }

    fn settings(&self) -> Result<ClusterSettings> {
        Ok(ClusterSettings {
            replication_factor: 3,
            replace_after_seconds: 1_800,
            moves_max: 2,
            upgrade_by_hand: false,
            ..ClusterSettings::default()
        })
    }

    fn change_settings(
        &self,
        change: UpdateClusterSettingsRequest,
    ) -> ClusterFuture<ClusterSettings> {
        let moves_max = change.moves_max.unwrap_or(2);
        let settings = ClusterSettings { moves_max, ..self.settings().expect("it has some") };
        self.note(format!("{change:?}"), settings)
    }

    fn version(&self) -> Result<u32> {
        Ok(self.ring.lock().cluster_version)
    }

    fn finish_upgrade(&self) -> ClusterFuture<u32> {
        self.note("finish the upgrade".to_owned(), 2)
    }

    fn users(&self) -> Result<Arc<Document>> {
        Ok(Arc::clone(&self.users.lock()))
    }

    fn confirm_users(&self) -> ClusterFuture<()> {
        let meta_group = Arc::clone(&self.meta_group);
        Box::pin(async move {
            drop(meta_group.lock().await);
            Ok(())
        })
    }

    fn change_users(&self, mut change: UserMutation) -> ClusterFuture<UserChangeResult> {
        let (users, access) = (Arc::clone(&self.users), Arc::clone(&self.access));
        let confirmed = self.confirm_users();
        Box::pin(async move {
            confirmed.await?;
            let mut users = users.lock();
            let changed = change(Arc::make_mut(&mut users));
            access.follow(Some(&users));
            let done = changed.map_err(|error| Error::new(Reason::FailedPrecondition, error.0))?;
            Ok(UserChangeResult { done, pending: Vec::new() })
        })
    }
}

/// A node of the fake cluster, called over gRPC and HTTP.
struct Bench {
    api: Api,
    cluster: Arc<FakeCluster>,
    grpc: Routes,
    http: axum::Router,
    /// Declared last, so that the replicas are dropped after the fields that use them.
    _replicas: Vec<TestReplica>,
}

impl Bench {
    fn new(cluster: Arc<FakeCluster>) -> Self {
        let environment = Arc::new(MemoryEnvironment::new());
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let replica = |id| {
            let (environment, clock) = (Arc::clone(&environment), Arc::clone(&clock));
            TestReplica::open(id, environment, &Files::default(), clock, Level::Buffered)
        };
        let replicas: Vec<TestReplica> = (0..SHARDS).map(replica).collect();
        let shard = |(id, replica): (u32, &TestReplica)| {
            Shard::new(ShardId(id), Arc::clone(&replica.route))
        };
        let router = Router::new((0..).zip(&replicas).map(shard).collect());
        let started = tokio::time::Instant::now();
        let node = NodeContext {
            id: "n1".to_owned(),
            started,
            environment,
            data: None,
            access: Arc::clone(&cluster.access),
            slow: None,
            forbids_plaintext_backups: false,
        };
        let metrics = Arc::new(Metrics::new());
        let health = Arc::new(Health::new());
        let info = actuator::Info {
            node: node.id.clone(),
            host: String::new(),
            engine: String::new(),
            shards: SHARDS,
            limits: RequestLimits::default(),
        };
        let api = Api::new(
            router,
            RequestLimits::default(),
            Arc::clone(&metrics),
            node,
            Arc::clone(&cluster) as _,
            CancellationToken::new(),
        );
        let agent =
            Agent::new(Arc::default(), Arc::new(RealFileSystem), std::env::temp_dir(), u64::MAX);
        let (health_of, config) = (Arc::clone(&health), Vec::new());
        let observer = Observer::new("n1".to_owned(), Arc::default());
        let operations = Operations { health: health_of, config, backups: None, agent, observer };
        let grpc = grpc_routes(&api, AdminApi::for_api(api.clone(), operations));
        let http = http_router(&api, grpc.clone(), actuator::router(metrics, health, info));
        Self { api, cluster, grpc, http, _replicas: replicas }
    }

    fn kv(&self) -> KvServiceClient<Routes> {
        KvServiceClient::new(self.grpc.clone())
    }

    fn admin(&self) -> AdminServiceClient<Routes> {
        AdminServiceClient::new(self.grpc.clone())
    }

    /// Sends a REST request with the client's ring epoch. Returns the status, headers and body.
    async fn rest(
        &self,
        method: Method,
        path: &str,
        epoch: Option<&str>,
    ) -> (StatusCode, HeaderMap, Vec<u8>) {
        let request = Request::builder().method(method).uri(path);
        let request = match epoch {
            Some(epoch) => request.header(EPOCH_HEADER, epoch),
            None => request,
        };
        let request = request.body(Body::empty()).expect("a request");
        let answer = self.http.clone().oneshot(request).await.expect("it always answers");
        let (parts, body) = answer.into_parts();
        let body = axum::body::to_bytes(body, usize::MAX).await.expect("a body");
        (parts.status, parts.headers, body.to_vec())
    }
}

/// Wraps `message` in a request that carries `epoch`.
fn with_epoch<T>(message: T, epoch: Option<&str>) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    if let Some(epoch) = epoch {
        let epoch = epoch.parse().expect("ASCII");
        request.metadata_mut().insert("kvstore-epoch", epoch);
    }
    request
}

fn put(key: &str) -> PutRequest {
    let content = Some(put_request::Content::Value("1".to_owned()));
    PutRequest { key: key.to_owned(), content, ..PutRequest::default() }
}

fn get(key: &str) -> GetRequest {
    GetRequest { key: key.to_owned(), ..GetRequest::default() }
}

#[tokio::test]
async fn epoch_is_returned_only_to_clients_with_a_different_epoch() {
    let bench = Bench::new(FakeCluster::new(SHARDS));
    for (known, returned) in
        [(None, None), (Some("7"), None), (Some("6"), Some("7")), (Some("x"), Some("7"))]
    {
        let text =
            |value: &tonic::metadata::AsciiMetadataValue| value.to_str().expect("ASCII").to_owned();
        let stored = bench.kv().put(with_epoch(put("k"), known)).await.expect("stored");
        assert_eq!(
            stored.metadata().get("kvstore-epoch").map(text).as_deref(),
            returned,
            "{known:?}"
        );
        let missing = bench.kv().get(with_epoch(get("none"), known)).await.expect_err("missing");
        assert_eq!(missing.code(), Code::NotFound);
        assert_eq!(
            missing.metadata().get("kvstore-epoch").map(text).as_deref(),
            returned,
            "{known:?}"
        );
        for path in
            ["/api/v1/kv/k", "/api/v1/kv/none", "/api/v1/json/k", "/api/v1/kv/", "/api/v1/ring"]
        {
            let (_, headers, _) = bench.rest(Method::GET, path, known).await;
            let epoch = headers.get(EPOCH_HEADER).map(|epoch| epoch.to_str().expect("ASCII"));
            assert_eq!(epoch, returned, "{path} {known:?}");
        }
        // Only the key/value services return the epoch.
        let nodes = bench.admin().list_nodes(with_epoch(ListNodesRequest {}, known)).await;
        assert!(nodes.expect("an answer").metadata().get("kvstore-epoch").is_none());
    }
    bench.cluster.change(|ring| ring.epoch = 8);
    let (_, headers, _) = bench.rest(Method::GET, "/api/v1/kv/k", Some("7")).await;
    assert_eq!(headers[EPOCH_HEADER], "8");
}

#[tokio::test]
async fn the_ring_is_the_same_over_grpc_and_rest() {
    let bench = Bench::new(FakeCluster::new(SHARDS));
    let ring = bench.kv().get_ring(GetRingRequest {}).await.expect("an answer").into_inner();
    assert_eq!(&ring, &*bench.cluster.ring());
    let (status, _, body) = bench.rest(Method::GET, "/api/v1/ring", None).await;
    assert_eq!(status, StatusCode::OK);
    let ring: Value = serde_json::from_slice(&body).expect("JSON");
    assert_eq!((&ring["epoch"], &ring["shards"]), (&"7".into(), &SHARDS.into()));
    assert_eq!(ring["nodes"][1]["address"], "10.0.0.2:9090");
    assert_eq!(ring["nodes"][1]["up"], false);
    assert_eq!(ring["placements"][0]["leader"], 0, "an index of 0 is not left out");
    assert!(ring["placements"][1]["leader"].is_null(), "none is known");
    assert_eq!(ring["placements"][3]["replicas"], serde_json::json!([0, 1]));
    let (status, headers, _) = bench.rest(Method::POST, "/api/v1/ring", None).await;
    assert_eq!(
        (status, &headers["allow"]),
        (StatusCode::METHOD_NOT_ALLOWED, &"GET, HEAD".parse().expect("ASCII"))
    );
    let (status, ..) = bench.rest(Method::GET, "/api/v1/ring?shard=1", None).await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
}

#[tokio::test]
async fn ring_of_the_largest_cluster_fits_in_a_response() {
    let bench = Bench::new(FakeCluster::new(16_384));
    let ring = bench.kv().get_ring(GetRingRequest {}).await.expect("an answer").into_inner();
    assert_eq!(ring.placements.len(), 16_384);
    assert!(ring.encoded_len() < 256 << 10, "{} bytes", ring.encoded_len());
}

#[tokio::test]
async fn valid_admin_requests_reach_the_cluster_and_others_do_not() {
    let bench = Bench::new(FakeCluster::new(SHARDS));
    let (mut admin, n) = (bench.admin(), |name: &str| name.to_owned());
    let add = |id: &str, address: &str| AddNodeRequest { id: n(id), address: n(address) };
    let command = admin.add_node(add("n3", "10.0.0.3:9090")).await.expect("expected").into_inner();
    assert_eq!(command.start_command, "kvstore serve");
    let remove = RemoveNodeRequest { id: n("n3"), force: true };
    admin.remove_node(remove).await.expect("leaves");
    admin.drain_node(admin::DrainNodeRequest { id: n("n2") }).await.expect("drains");
    let upgraded = admin.finish_upgrade(admin::FinishUpgradeRequest {}).await.expect("finishes");
    assert_eq!(upgraded.into_inner().version, 2);
    let replace = |id: &str, by: &str| ReplaceNodeRequest { id: n(id), by: n(by) };
    admin.replace_node(replace("n1", "n3")).await.expect("is replaced");
    admin.renew_node(admin::RenewNodeRequest { id: n("n2") }).await.expect("is renewed");
    admin.move_leader(MoveLeaderRequest { shard: 2, node: n("n2") }).await.expect("moves");
    let asked = [
        "add n3 at 10.0.0.3:9090",
        "remove n3 true",
        "drain n2",
        "finish the upgrade",
        "replace n1 n3",
        "renew n2",
        "shard-2 to n2",
    ];
    assert_eq!(bench.cluster.asked(), asked);

    let mut refusals = Vec::new();
    for (id, address) in [("", "h:1"), ("a b", "h:1"), ("n3", ""), ("n3", "h"), ("n3", "h:0")] {
        refusals.push(admin.add_node(add(id, address)).await.expect_err(id));
    }
    refusals.push(admin.remove_node(RemoveNodeRequest::default()).await.expect_err("no name"));
    refusals.push(admin.renew_node(admin::RenewNodeRequest::default()).await.expect_err("no name"));
    refusals.push(admin.replace_node(replace("n1", "n1")).await.expect_err("itself"));
    refusals.push(admin.replace_node(replace("n1", "")).await.expect_err("nobody"));
    assert!(refusals.iter().all(|it| it.code() == Code::InvalidArgument), "{refusals:?}");
    assert!(bench.cluster.asked().is_empty());
    let unknown = MoveLeaderRequest { shard: 2, node: n("n9") };
    let refused = admin.move_leader(unknown).await.expect_err("unknown");
    assert_eq!(
        (refused.code(), refused.message()),
        (Code::FailedPrecondition, "there is no node n9")
    );
}

#[tokio::test]
async fn settings_are_returned_and_updated_within_their_bounds() {
    let bench = Bench::new(FakeCluster::new(SHARDS));
    let mut admin = bench.admin();
    let returned =
        admin.get_cluster_settings(GetClusterSettingsRequest {}).await.expect("a response");
    assert_eq!(returned.into_inner().settings.expect("set").replace_after_seconds, 1_800);
    let none = UpdateClusterSettingsRequest::default;
    let moves = UpdateClusterSettingsRequest { moves_max: Some(4), ..none() };
    let changed = admin.update_cluster_settings(moves).await.expect("changed").into_inner();
    assert_eq!(changed.settings.expect("set").moves_max, 4);
    assert_eq!(bench.cluster.asked().len(), 1);
    for (wrong, named) in [
        (none(), "replication_factor"),
        (UpdateClusterSettingsRequest { replication_factor: Some(0), ..none() }, "1 to 9"),
        (UpdateClusterSettingsRequest { replication_factor: Some(10), ..none() }, "1 to 9"),
        (UpdateClusterSettingsRequest { moves_max: Some(0), ..none() }, "1 to 1000"),
        (UpdateClusterSettingsRequest { moves_max: Some(1_001), ..none() }, "1 to 1000"),
    ] {
        let refused = admin.update_cluster_settings(wrong).await.expect_err("out of bounds");
        assert_eq!(refused.code(), Code::InvalidArgument);
        assert!(refused.message().contains(named), "{}", refused.message());
    }
    let never = UpdateClusterSettingsRequest { replace_after_seconds: Some(0), ..none() };
    admin.update_cluster_settings(never).await.expect("never is allowed");
    assert_eq!(bench.cluster.asked().len(), 1);
}

#[tokio::test]
async fn slow_calls_are_listed_with_their_keys_and_stages() {
    let bench = Bench::new(FakeCluster::new(SHARDS));
    bench.kv().put(put("user/1")).await.expect("stored");
    bench.kv().get(get("none")).await.expect_err("missing");
    let listed = bench.admin().list_slow(admin::ListSlowRequest {}).await.expect("listed");
    let admin::ListSlowResponse { node, mut calls } = listed.into_inner();
    assert!(calls.is_sorted_by(|one, next| one.seconds >= next.seconds), "{calls:?}");
    calls.sort_by(|one, other| one.op.cmp(&other.op));
    let [get, put] = &calls[..] else { panic!("two calls: {calls:?}") };
    assert_eq!((node.as_str(), get.op.as_str(), put.op.as_str()), ("n1", "get", "put"));
    assert_eq!((get.key.as_str(), get.reason.as_str()), ("none", "KEY_NOT_FOUND"));
    assert_eq!((put.key.as_str(), put.reason.as_str()), ("user/1", ""));
    assert_eq!(get.stages, None, "it has not written");
    let stages = put.stages.as_ref().expect("it has written");
    let sum = stages.queue_seconds + stages.log_seconds + stages.apply_seconds;
    assert!(sum > 0.0 && sum < put.seconds + 0.01, "{put:?}");
}

#[tokio::test]
async fn shards_are_listed_with_what_this_node_stores_of_them() {
    let bench = Bench::new(FakeCluster::new(SHARDS));
    bench.kv().put(put("k")).await.expect("stored");
    let shards =
        bench.admin().list_shards(ListShardsRequest {}).await.expect("listed").into_inner();
    let keys: Vec<f64> = shards.shards.iter().map(|shard| shard.keys).collect();
    assert_eq!(keys.len(), 2 * SHARDS as usize, "remote shards are listed too");
    let own = kvstore_db::router::shard_of(b"k", SHARDS).0 as usize;
    assert!((keys[own] - 1.0).abs() < 0.1 && (keys.iter().sum::<f64>() - 1.0).abs() < 0.1);
    let nodes = bench.admin().list_nodes(ListNodesRequest {}).await.expect("listed").into_inner();
    assert_eq!((nodes.epoch, nodes.nodes[0].moving), (5, 3));
}
