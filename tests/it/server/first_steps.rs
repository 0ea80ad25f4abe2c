//! Tests what a new user runs into first: a port in use, shorthand options, and joining nodes.

use std::net::TcpListener;

use kvstore_net::proto::v1::WatchRequest;

use crate::harness::program;
use crate::support::node::{get, put, text};
use crate::support::process::Program;

#[test]
fn a_busy_port_names_its_settings_and_leaves_no_data() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = taken.local_addr().expect("an address").port();
    for (key, names) in [
        ("server.port", ["server.port", "NODE_PORT", "--port"]),
        ("kvstore.grpc.port", ["kvstore.grpc.port", "KVSTORE_GRPC_PORT", "--grpc-port"]),
    ] {
        let refused = Program::try_start(directory.path(), &[&format!("{key}={port}")]);
        let refused = refused.err().expect("the port is taken");
        assert!(names.iter().all(|name| refused.contains(name)), "{refused}");
        assert!(!directory.path().join("data").exists(), "{key}");
    }
}

#[test]
fn options_of_serve_stand_for_settings() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let config = program()
        .args([
            "config",
            "--port",
            "8081",
            "--grpc-port=9091",
            "--data-dir=~/kv",
            "--address",
            "::1",
            "--node-id=n2",
            "--join=[::1]:9090",
        ])
        .current_dir(directory.path())
        .env("HOME", "/home/ada")
        .output()
        .expect("the program is built");
    let shown = String::from_utf8(config.stdout).expect("text");
    let rows: Vec<Vec<&str>> =
        shown.lines().map(|line| line.split_whitespace().collect()).collect();
    for row in [
        ["server.port", "8081", "--port"],
        ["kvstore.grpc.port", "9091", "--grpc-port"],
        ["kvstore.storage.data-dir", "/home/ada/kv", "--data-dir"],
        ["server.address", "::1", "--address"],
        ["kvstore.node.id", "n2", "--node-id"],
        ["kvstore.cluster.join", "[::1]:9090", "--join"],
    ] {
        assert!(rows.contains(&row.to_vec()), "{row:?} in {shown}");
    }
}

/// Users often run a standalone node before they set up a cluster, or forget the join setting on
/// one of the nodes.
#[tokio::test]
async fn empty_standalone_node_can_join_a_cluster_later() {
    let [first, second] = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let old = Program::start(first.path(), &["kvstore.node.id=n1"]);
    let seed = old.grpc.replace("http://", "kvstore.cluster.join=");
    let settings = ["kvstore.node.id=n2", seed.as_str()];
    // Run the second node standalone first. Opening a watch waits until the node has written the
    // log entry that starts its change log, and that entry must not prevent the join.
    let unused = Program::start(second.path(), &settings[..1]);
    drop(unused.client().await.watch(WatchRequest::default()).await.expect("it starts"));
    drop(unused);
    let mut client = old.client().await;
    client.put(put("k", "1")).await.expect("stored");
    {
        let new = Program::start(second.path(), &settings);
        let found = new.client().await.get(get("k")).await.expect("it belongs to the cluster");
        assert_eq!(text(found.into_inner().content), "1");
    }
    // A node with data refuses to join. Its error explains how to keep the data, which is
    // unchanged.
    let third = tempfile::tempdir().expect("a temporary directory");
    let alone = Program::start(third.path(), &["kvstore.node.id=n3"]);
    alone.client().await.put(put("own", "1")).await.expect("stored");
    drop(alone);
    let refused = Program::try_start(third.path(), &["kvstore.node.id=n3", &seed]);
    let refused = refused.err().expect("its data would be left behind");
    assert!(refused.contains("start this node without kvstore.cluster.join"), "{refused}");
    let alone = Program::start(third.path(), &["kvstore.node.id=n3"]);
    alone.client().await.get(get("own")).await.expect("it is there");
}

#[test]
fn standalone_only_node_explains_why_it_rejects_joins() {
    for (setting, why) in [
        ("kvstore.storage.engine=memory", "keeps its data in memory"),
        ("kvstore.raft.enabled=false", "its kvstore.raft.enabled is false"),
    ] {
        let [first, second] = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"));
        let closed = Program::start(first.path(), &["kvstore.node.id=n1", setting]);
        let seed = closed.grpc.replace("http://", "kvstore.cluster.join=");
        let refused = Program::try_start(second.path(), &["kvstore.node.id=n2", &seed]);
        let refused = refused.err().expect("nobody may join");
        assert!(refused.contains(why), "{refused}");
    }
}
