//! Tests how `doctor`, `node links`, the metrics and the alarms report broken and slow links.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::upgrade::{at_previous_version, swap_binary, upgrade_test};
use crate::WAIT_TIMEOUT;
use crate::support::cluster::{Cluster, Setup};
use crate::support::proxy::{Link, Network};
use crate::support::scenario::TURN;

const CUT: Link = Link { cut: true, delay: Duration::ZERO, jitter: Duration::ZERO };
const DISTANT: Link = Link { cut: false, delay: Duration::from_millis(150), ..CUT };

/// Returns the cluster's network, and lets `doctor` connect through it.
fn open_network(cluster: &Cluster) -> &Network {
    let network = cluster.network.as_ref().expect("the cluster is proxied");
    network.admit_clients();
    network
}

/// Runs a command against one node. Returns its exit code and standard output.
async fn run(cluster: &Cluster, node: usize, arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = cluster.command(arguments);
    command.env("KVSTORE_ENDPOINTS", format!("http://{}", cluster.nodes[node].grpc));

    let output = tokio::task::spawn_blocking(move || command.output());
    let output = output.await.expect("it does not panic").expect("the program is built");
    (output.status.code(), String::from_utf8(output.stdout).expect("text"))
}

/// Repeats [`run`] until the output satisfies `condition`.
async fn run_until(
    cluster: &Cluster,
    node: usize,
    arguments: &[&str],
    condition: impl Fn(&str) -> bool,
) -> (Option<i32>, String) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let (code, text) = run(cluster, node, arguments).await;
        if condition(&text) {
            return (code, text);
        }
        assert!(Instant::now() < deadline, "{arguments:?} on node {node}:\n{text}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn assert_doctor_names_the_broken_link(cluster: &Cluster) {
    let names_link = |text: &str| text.contains("the link between n1 and n2 is down");
    for node in 0..cluster.nodes.len() {
        let (code, report) = run_until(cluster, node, &["doctor"], names_link).await;
        assert_eq!(code, Some(1));
        for advice in ["cluster recover", "node remove", "start the node"] {
            assert!(!report.contains(advice), "node {node}:\n{report}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn broken_link_is_named_by_every_node() {
    let _turn = TURN.lock().await;
    let cluster = Cluster::start(&Setup::of(3).proxied()).await;
    let network = open_network(&cluster);
    network.set(0, 1, CUT);
    network.set(1, 0, CUT);

    run_until(&cluster, 0, &["status"], |text| text.contains("link to n2 (down)")).await;
    assert_doctor_names_the_broken_link(&cluster).await;
    run_until(&cluster, 0, &["node", "list"], |text| text.contains("link to n1 is broken")).await;
    run_until(&cluster, 2, &["node", "links"], |text| text.matches("down").count() == 2).await;

    let url = format!("http://{}/actuator/prometheus", cluster.nodes[0].http);
    let metrics = reqwest::get(url).await.expect("it listens").text().await.expect("text");
    for (state, value) in [("down", 1), ("up", 0)] {
        let series = format!("kvstore_peer_link_state{{peer=\"n2\",state=\"{state}\"}} {value}");
        assert!(metrics.contains(&series), "{series}");
    }
}

async fn broken_link_is_named_during_an_upgrade(older: PathBuf) {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&at_previous_version(older).proxied()).await;
    swap_binary(&mut cluster, 2, None).await;
    let network = open_network(&cluster);
    network.set(0, 1, CUT);
    network.set(1, 0, CUT);

    assert_doctor_names_the_broken_link(&cluster).await;
    let has_all_links = |text: &str| text.contains(r#""unreported":[]"#);
    run_until(&cluster, 2, &["node", "links", "-o", "json"], has_all_links).await;
}
upgrade_test!(broken_link_is_named_during_an_upgrade);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_round_trips_are_reported_only_if_other_links_are_faster() {
    let _turn = TURN.lock().await;
    let cluster = Cluster::start(&Setup::of(3).proxied()).await;
    let network = open_network(&cluster);
    network.set_all(DISTANT);

    let is_distant =
        |link: &Value| link["state"] == "up" && link["roundTripSeconds"].as_f64() >= Some(0.3);
    run_until(&cluster, 0, &["node", "links", "-o", "json"], |text| {
        let listing: Value = serde_json::from_str(text).unwrap_or_default();
        (0..6).all(|index| is_distant(&listing["links"][index]))
    })
    .await;
    for node in 0..3 {
        // A busy test machine may cause other findings, such as a slow disk.
        let (_, report) = run(&cluster, node, &["doctor", "-o", "json"]).await;
        assert!(report.contains(r#""nodes":3"#), "{report}");
        for finding in ["silent", "unreachable", "bad_link", "stalled"] {
            assert!(!report.contains(finding), "{report}");
        }
    }

    network.set(1, 2, Link::default());
    network.set(2, 1, Link::default());
    let names_links = |text: &str| text.contains("n1 and n2 is slow") && text.contains("n1 and n3");
    let (code, _) = run_until(&cluster, 2, &["doctor"], names_links).await;
    assert_eq!(code, Some(1));
}
