//! The released `Api` forwards its traits and routes to one working `Api`.

use kvstore_internal_net::compat::proto::v1 as released;
use kvstore_internal_net::compat::proto::v1::kv_service_server::KvService as _;

use super::*;
use crate::admin::compat;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_trait_reads_what_the_released_routes_wrote_until_the_api_closes() {
    let environment = Arc::new(MemoryEnvironment::new());
    let replica = TestReplica::open(
        0,
        Arc::clone(&environment) as _,
        &Files::default(),
        Arc::new(SystemClock),
        Level::Buffered,
    );
    let router = Router::new(vec![Shard::new(ShardId(0), Arc::clone(&replica.route))]);
    let node = NodeContext {
        id: "n1".to_owned(),
        started: tokio::time::Instant::now(),
        environment,
        data: None,
        access: Arc::default(),
        slow: None,
    };
    let api = compat::Api::new(
        router,
        RequestLimits::default(),
        Arc::default(),
        node,
        FakeCluster::new(1),
        CancellationToken::new(),
    );
    let operations = Operations {
        health: Arc::new(Health::new()),
        config: Vec::new(),
        backups: None,
        agent: Agent::new(Arc::default(), Arc::new(RealFileSystem), std::env::temp_dir(), u64::MAX),
        observer: Observer::new("n1".to_owned(), Arc::default()),
    };
    let routes = compat::grpc_routes(&api, AdminApi::new(api.clone(), operations));

    let content = Some(put_request::Content::Value("1".to_owned()));
    let put = PutRequest { key: "k".to_owned(), content, ..PutRequest::default() };
    let written = KvServiceClient::new(routes).put(put).await.expect("stored");

    let get =
        || tonic::Request::new(released::GetRequest { key: "k".to_owned(), ..Default::default() });
    let read = api.get(get()).await.expect("found");
    assert_eq!(read.get_ref().version, written.get_ref().version);

    api.close();
    assert_eq!(api.get(get()).await.expect_err("closed").code(), Code::Unavailable);
}
