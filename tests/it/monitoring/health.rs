//! Tests that `grpc.health.v1` reports readiness promptly and never delays a shutdown. Also tests
//! the exit code of a node that fails to start.

use std::time::Duration;

use tonic::Code;
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::support::cli::{program, run};
use crate::support::process::Program;

async fn connect(node: &Program) -> HealthClient<Channel> {
    let endpoint = Endpoint::from_shared(node.grpc.clone()).expect("an address");
    HealthClient::new(endpoint.connect().await.expect("the node listens"))
}

/// Stops the node, and checks that no request lasted until the drain timeout.
fn assert_drains(node: Program) {
    let log = node.stop();
    assert!(!log.contains("did not end within"), "{log}");
}

fn about(service: &str) -> HealthCheckRequest {
    HealthCheckRequest { service: service.to_owned() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_watch_reports_shutdown_and_does_not_delay_it() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node = Program::start(directory.path(), &[]);
    let mut client = connect(&node).await;
    let mut streams = Vec::new();
    for service in
        ["", "kvstore.v1.KvService", "kvstore.v1.QueryService", "kvstore.admin.v1.AdminService"]
    {
        let mut stream = client.watch(about(service)).await.expect("it is known").into_inner();
        let first = stream.message().await.expect("a message").expect("the present state");
        assert_eq!(first.status(), ServingStatus::Serving, "{service:?}");
        streams.push(stream);
    }
    assert_drains(node);
    for mut stream in streams {
        let last = stream.message().await.expect("a message").expect("the change");
        assert_eq!(last.status(), ServingStatus::NotServing);
        assert!(!matches!(stream.message().await, Ok(Some(_))), "it ends");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_of_an_unknown_service_stays_open() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node = Program::start(directory.path(), &[]);
    let mut client = connect(&node).await;
    let unknown = client.check(about("x.Y")).await.expect_err("there is none");
    assert_eq!(unknown.code(), Code::NotFound);
    let mut stream = client.watch(about("x.Y")).await.expect("it may come").into_inner();
    let first = stream.message().await.expect("a message").expect("the present state");
    assert_eq!(first.status(), ServingStatus::ServiceUnknown);
    let silent = tokio::time::timeout(Duration::from_millis(500), stream.message()).await;
    assert!(silent.is_err(), "{silent:?}");
    assert_drains(node);
}

#[test]
fn permanent_configuration_errors_exit_with_code_4() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let serve = |set: &str| {
        // The quick start's node may be running on the default ports.
        let mut command = program();
        command.env("SERVER_PORT", "0").env("KVSTORE_GRPC_PORT", "0");

        let ended = run(command.current_dir(directory.path()).args(["serve", "--set", set]), b"");
        assert_eq!(ended.code, 4, "{}", ended.err);
        ended.err
    };
    assert!(serve("server.port=many").contains("server.port"));
    std::fs::create_dir(directory.path().join("thesis")).expect("a writable directory");
    std::fs::write(directory.path().join("thesis/a.tex"), "x").expect("a writable directory");
    assert!(serve("kvstore.storage.data-dir=thesis").contains("it is not a data directory"));
}
