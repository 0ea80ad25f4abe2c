//! Tests that a running node raises an alarm, reports it through every interface, and clears it.

use std::path::Path;
use std::time::Duration;

use kvstore_config::{self as config, NodeSettings, Sources};
use kvstore_core::telemetry::Status;
use kvstore_net::proto::admin::{ObserveRequest, ObserveResponse, StatusRequest};
use kvstore_net::{Client, Endpoint};
use tokio::time::{sleep, timeout};

use super::*;
use crate::Server;

/// Longest wait for an expected event.
const TIMEOUT: Duration = Duration::from_secs(40);

fn load(place: &Path, settings: &[&str]) -> NodeSettings {
    let set = ["server.port=0", "kvstore.grpc.port=0", "logging.file.name="];
    let sources = Sources {
        working_dir: place.to_owned(),
        set: set.iter().chain(settings).map(|setting| (*setting).to_owned()).collect(),
        ..Sources::default()
    };
    let mut loaded = config::load_settings(&sources).expect("the settings are legal");
    loaded.config.storage.data_dir = place.join("data");
    loaded
}

fn client(server: &Server) -> Client {
    let address = server.grpc_address.expect("it is switched on").to_string();
    Client::new([address.parse::<Endpoint>().expect("legal")], Client::TIMEOUT)
}

/// Polls a node until its response satisfies `expected`, and returns that response.
async fn observe_until(
    client: &Client,
    expected: impl Fn(&ObserveResponse) -> bool,
) -> ObserveResponse {
    let answer = async {
        loop {
            let answer = client.observe(ObserveRequest {}).await.expect("it answers");
            if expected(&answer) {
                return answer;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, answer).await.expect("it notices")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn alarm_of_a_running_node_is_shown_until_it_is_over() {
    let place = tempfile::tempdir().expect("a temporary directory");
    let (loaded, metrics) = (load(place.path(), &[]), Arc::new(Metrics::new()));
    let server = Server::start(&loaded, Arc::clone(&metrics)).await.expect("it starts");
    let client = client(&server);
    let is_damaged = |it: &ObserveResponse| it.alarms.iter().any(|alarm| alarm.name == "damaged");
    let line = |value| format!("kvstore_alarms{{name=\"damaged\",severity=\"warn\"}} {value}\n");
    let shown = || metrics.text(&|name: &str| name == "kvstore_alarms");
    observe_until(&client, |it| !is_damaged(it)).await;
    assert!(shown().contains(&line(0)), "{}", shown());

    // A node leaves such a file behind when it quarantines corrupt data.
    let aside = loaded.config.storage.data_dir.join("raft.damaged");
    std::fs::write(&aside, "").expect("writable");
    let answer = observe_until(&client, is_damaged).await;
    let alarm = answer.alarms.iter().find(|alarm| alarm.name == "damaged").expect("it is there");
    assert_eq!(alarm.nodes, std::slice::from_ref(&loaded.config.node.id));
    assert!(alarm.text.contains("raft.damaged was set aside"), "{}", alarm.text);
    let node = &answer.nodes[0];
    assert!(node.leaders > 0 && node.disk_total_bytes > node.disk_free_bytes, "{node:?}");
    let status = client.status(StatusRequest {}).await.expect("it answers");
    assert!(status.alarms.contains(alarm) && status.now_ms > 0, "{status:?}");
    assert!(shown().contains(&line(1)), "{}", shown());
    let health = server.health.overall();
    let part = &health.components["alarms"];
    assert!(part.status == Status::Up && part.details.contains_key("damaged"), "{part:?}");
    assert_eq!((server.health.liveness(), server.health.readiness()), (Status::Up, Status::Up));

    std::fs::remove_file(&aside).expect("it is there");
    observe_until(&client, |it| !is_damaged(it)).await;
    server.stop().await.expect("it stops cleanly");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn observe_covers_all_nodes_and_lists_unresponsive_ones() {
    let places = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let start = async |place: &Path, settings: &[&str]| {
        let loaded = load(place, settings);
        let server = Server::start(&loaded, Arc::new(Metrics::new())).await;
        let mut server = server.expect("it starts");
        server.joined().await.expect("it joins its cluster");
        server
    };
    let first = start(places[0].path(), &[]).await;
    let seed = format!("kvstore.cluster.join={}", first.grpc_address.expect("it is switched on"));
    let second = start(places[1].path(), &["kvstore.node.id=n2", &seed]).await;
    let ids =
        |it: &ObserveResponse| it.nodes.iter().map(|node| node.id.clone()).collect::<Vec<_>>();
    for server in [&first, &second] {
        let answer = observe_until(&client(server), |it| ids(it) == ["n2", "node1"]).await;
        assert!(answer.silent.is_empty(), "{answer:?}");
    }
    second.stop().await.expect("it stops cleanly");
    let answer = observe_until(&client(&first), |it| !it.silent.is_empty()).await;
    assert_eq!((ids(&answer), answer.silent[0].id.as_str()), (vec!["node1".to_owned()], "n2"));
    // The shards have lost their quorum, so the final flush may fail.
    let _ = first.stop().await;
}
