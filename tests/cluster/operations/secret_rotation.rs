//! Rotates the cluster secret of a cluster without TLS.

use std::time::Instant;

use crate::WAIT_TIMEOUT;
use crate::support::cluster::{Cluster, Setup};
use crate::support::operator::POLL_INTERVAL;
use crate::support::scenario::TURN;

const OLD: &str = "the-old-secret-of-this-test-cluster";
const NEW: &str = "the-new-secret-of-this-test-cluster";

fn write_secrets(cluster: &Cluster, node: usize, secrets: &[&str]) {
    std::fs::write(cluster.nodes[node].path("secret"), secrets.join("\n")).expect("writable");
}

async fn reload(cluster: &Cluster, node: usize, secrets: &[&str]) {
    let reloads = || cluster.nodes[node].log_text().matches("use the cluster secrets").count();
    let before = reloads();
    write_secrets(cluster, node, secrets);

    let deadline = Instant::now() + WAIT_TIMEOUT;
    while reloads() == before {
        assert!(Instant::now() < deadline, "node {node} does not reload its secrets");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn restart(cluster: &mut Cluster, node: usize, secrets: &[&str]) {
    cluster.kill_node(node);
    write_secrets(cluster, node, secrets);
    cluster.start_node(node);
}

/// Restarts the whole cluster with a secret file.
async fn restart_all(cluster: &mut Cluster, lines: &[&str]) {
    cluster.kill_all();
    for node in 0..cluster.nodes.len() {
        write_secrets(cluster, node, lines);
        let path = cluster.nodes[node].path("secret");
        cluster.nodes[node].set("KVSTORE_CLUSTER_SECRETFILE", path.to_str().expect("text"));
    }
    cluster.heal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn node_rejoins_in_every_step_and_the_old_secret_is_revoked() {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&Setup::of(3).whole()).await;
    restart_all(&mut cluster, &[OLD]).await;

    // The restarted node is one step ahead of the two nodes that keep running.
    for secrets in [&[OLD, NEW][..], &[NEW, OLD], &[NEW]] {
        restart(&mut cluster, 2, secrets);
        cluster.nodes[2].ready().await;
        tokio::join!(reload(&cluster, 0, secrets), reload(&cluster, 1, secrets));
    }

    restart(&mut cluster, 2, &[OLD]);
    cluster.logs(2, "the cluster secrets differ").await;

    let names_both_sides = |report: &str| {
        report.contains("n1, n2: its cluster secret differs from that of n3")
            && report.contains("n3: its cluster secret differs from that of n1, n2")
    };
    let report = doctor_until(&cluster, names_both_sides).await;
    assert!(!report.contains("firewall") && report.contains("docs/incidents.md"), "{report}");

    // Follow the remedy.
    reload(&cluster, 2, &[NEW]).await;
    cluster.nodes[2].ready().await;
    doctor_until(&cluster, |report| !report.contains("secret differs")).await;
}

/// Returns the first report of `doctor` that satisfies `is_expected`.
async fn doctor_until(cluster: &Cluster, is_expected: impl Fn(&str) -> bool) -> String {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let output = cluster.command(&["doctor"]).output().expect("the program is built");
        let report = String::from_utf8(output.stdout).expect("text");
        if is_expected(&report) {
            return report;
        }

        assert!(Instant::now() < deadline, "{report}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
