//! Tests renewal, revocation and expiry between nodes that verify each other's certificates.

use std::time::Duration;

use futures::future::join_all;
use kvstore_net::Client;
use kvstore_net::tls::CallerSecurity;
use tokio::task::spawn_blocking;

use super::pki::{Holder, authority, expiring, node};
use super::site::{await_log, endpoint, reload, security_directory};
use crate::harness::ports::free_ports;
use crate::support::node::{WAIT_TIMEOUT, put};
use crate::support::process::Program;

const NAMES: [&str; 3] = ["n0", "n1", "n2"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn renewed_peer_stays_connected_while_expired_and_revoked_peers_are_cut_off() {
    let ca = Holder::self_signed(authority("root"));
    let directories = NAMES.map(|name| security_directory(&ca, name));
    let first = NAMES.map(|name| ca.issue(expiring(node(name), 25)));
    let ports: Vec<u16> = free_ports(3).collect();
    let members = [0, 1, 2].map(|index| format!("n{index}=127.0.0.1:{}", ports[index])).join(",");

    let starting = [0, 1, 2].map(|index| {
        let directory = directories[index].path().to_owned();
        first[index].save(&directory);
        let settings = [
            format!("kvstore.node.id=n{index}"),
            format!("kvstore.grpc.port={}", ports[index]),
            format!("kvstore.cluster.members={members}"),
            "kvstore.security.dir=.".to_owned(),
            "kvstore.security.peer-certificates=true".to_owned(),
            "kvstore.security.client-certificates=required".to_owned(),
        ];
        spawn_blocking(move || Program::start(&directory, &settings.each_ref().map(String::as_str)))
    });
    let nodes: Vec<_> =
        join_all(starting).await.into_iter().map(|it| it.expect("a node")).collect();

    // n2 is not renewed.
    let renewed = ["n0", "n1"].map(|name| ca.issue(node(name)));
    for (index, holder) in renewed.iter().enumerate() {
        reload(&nodes[index], || holder.save(directories[index].path())).await;
    }
    let operator = CallerSecurity::read(directories[0].path()).expect("valid files");
    let client = Client::new([endpoint(&nodes[0].grpc)], WAIT_TIMEOUT).secured(&operator);
    while !first[2].has_expired() {
        client.put(put("k", "1")).await.expect("a quorum");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    await_log(&nodes[0], &["has expired", &first[2].serial()]).await;
    client.put(put("k", "2")).await.expect("the renewed nodes are a quorum");

    let list = ca.revoke(&[&renewed[1]], 3000);
    let path = directories[0].path().join("ca.crl");
    reload(&nodes[0], || std::fs::write(path, list).expect("written")).await;
    for direction in ["rejected the peer's certificate", "rejected a client certificate"] {
        await_log(&nodes[0], &[direction, "ca.crl revokes", &renewed[1].serial()]).await;
    }
}
