//! Tests of cluster bootstrap, with nodes starting in any order.

use tokio::task::JoinHandle;

use super::*;

const THREE: [&str; 3] = ["n1", "n2", "n3"];

/// Returns the setup of a node that bootstraps a new cluster with the initial `members`.
fn forming(name: &'static str, incarnation: u128, members: &[&str]) -> Setup {
    let standing = MembershipState::Forming(names(members));
    Setup { standing, ..member(name, incarnation) }
}

/// Starts a node that knows all addresses, and forms the cluster.
fn start(
    setup: Setup,
    ports: &[SocketAddr],
) -> (Node, JoinHandle<Result<ClusterIdentity, PeerRejection>>) {
    let position = THREE.iter().position(|one| *one == setup.name).expect("one of the three");
    let node = Node::start_at(setup, ports[position]);
    let addresses = THREE
        .iter()
        .zip(ports)
        .map(|(one, port)| (name(one), port.to_string().parse().expect("a loopback address")));
    node.local.set_addresses(addresses.collect());
    let local = Arc::clone(&node.local);
    let runtime = node.runtime.as_ref().expect("it runs");
    let task = runtime.spawn(async move {
        let formed = form(&local).await?;
        local.set_formed(formed.clone());
        Ok(formed)
    });
    (node, task)
}

async fn outcome(
    task: JoinHandle<Result<ClusterIdentity, PeerRejection>>,
) -> Result<ClusterIdentity, PeerRejection> {
    tokio::time::timeout(TEST_TIMEOUT, task).await.expect("in time").expect("it lives")
}

#[tokio::test]
async fn nodes_form_one_cluster_in_any_order() {
    for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0]] {
        let ports = ports(3);
        let mut running = Vec::new();
        for (count, index) in order.into_iter().enumerate() {
            // No cluster is formed while one node is missing.
            for (_, task) in &running {
                let task: &JoinHandle<_> = task;
                assert!(!task.is_finished(), "formed with {count} of 3");
            }
            running.push(start(forming(THREE[index], index as u128 + 1, &THREE), &ports));
        }
        let mut nodes = Vec::new();
        for (node, task) in running {
            assert_eq!(outcome(task).await.expect("a cluster"), three());
            nodes.push(node);
        }
    }
}

#[tokio::test]
async fn late_member_adopts_the_bootstrap_result() {
    let ports = ports(3);
    let (first, first_formed) = start(forming("n1", 1, &THREE), &ports);
    let (_second, second_formed) = start(forming("n2", 2, &THREE), &ports);
    let (third, third_formed) = start(forming("n3", 3, &THREE), &ports);
    assert_eq!(outcome(first_formed).await.expect("it decides"), three());
    assert_eq!(outcome(second_formed).await.expect("a cluster"), three());
    // Kill n1, which decided the cluster's identity, and n3, which may or may not have learned that
    // identity.
    third_formed.abort();
    third.kill();
    first.kill();
    let (_third, third_formed) = start(forming("n3", 3, &THREE), &ports);
    assert_eq!(outcome(third_formed).await.expect("n3 learns the result from n2"), three());
}

#[tokio::test]
async fn wiped_member_is_rejected_after_bootstrap() {
    let ports = ports(3);
    // A node that is wiped before the cluster is formed takes part with its new data directory.
    let (third, waits) = start(forming("n3", 7, &THREE), &ports);
    waits.abort();
    third.kill();
    let (first, first_formed) = start(forming("n1", 1, &THREE), &ports);
    let (_second, second_formed) = start(forming("n2", 2, &THREE), &ports);
    let (third, third_formed) = start(forming("n3", 3, &THREE), &ports);
    for formed in [first_formed, second_formed, third_formed] {
        assert_eq!(outcome(formed).await.expect("a cluster"), three());
    }
    // Any node that is wiped after bootstrap is rejected.
    for (node, wiped) in [(third, "n3"), (first, "n1")] {
        let known = node.local.who.incarnation;
        node.kill();
        let (_node, refused) = start(forming(wiped, 9, &THREE), &ports);
        let refusal = outcome(refused).await.expect_err("it was wiped");
        assert_eq!(
            refusal.message,
            format!(
                "node {wiped} presents incarnation {} but this cluster knows it as {known}: its data directory was wiped or replaced, so its Raft votes are lost. To let it rejoin under its old id, run: kvstore node renew {wiped}",
                incarnation(9)
            )
        );
    }
}

#[tokio::test]
async fn member_list_mismatch_reports_both_lists() {
    let ports = ports(3);
    let (_first, _waits) = start(forming("n1", 1, &THREE), &ports);
    let (_second, refused) = start(forming("n2", 2, &["n1", "n2"]), &ports);
    let refusal = outcome(refused).await.expect_err("the lists differ");
    assert_eq!(
        refusal.message,
        "node n2 wants to form a cluster of n1 and n2 with 4 shards, but node n1 wants a cluster of n1, n2 and n3 with 4 shards; set the same kvstore.cluster.members and kvstore.hash-ring.shards on all nodes"
    );
}

#[tokio::test]
async fn node_outside_the_formed_cluster_is_refused() {
    let ports = ports(3);
    let two = formed(&[("n1", 1), ("n2", 2)]);
    let first = Setup { standing: MembershipState::Formed(two), ..member("n1", 1) };
    let _first = Node::start_at(first, ports[0]);
    let (_third, refused) = start(forming("n3", 3, &THREE), &ports);
    let refusal = outcome(refused).await.expect_err("it is none of them");
    assert_eq!(
        refusal.message,
        "node n3 is not a member of this cluster (members: n1 and n2); empty its data directory and start it with kvstore.cluster.join to add it"
    );
}

#[tokio::test]
async fn node_with_a_wrong_secret_keeps_trying_to_form() {
    let ports = ports(3);
    let (stranger, strangers) =
        start(Setup { secret: "guessed", ..forming("n3", 3, &THREE) }, &ports);
    let (_first, first) = start(forming("n1", 1, &THREE), &ports);
    let (_second, second) = start(forming("n2", 2, &THREE), &ports);
    let until = Instant::now() + Duration::from_millis(700);
    while Instant::now() < until {
        assert!(!first.is_finished() && !second.is_finished() && !strangers.is_finished());
        tokio::task::yield_now().await;
    }
    // Replace n3 with a node that has the right secret, after which the cluster forms.
    strangers.abort();
    stranger.kill();
    let (_third, third) = start(forming("n3", 3, &THREE), &ports);
    for formed in [first, second, third] {
        assert_eq!(outcome(formed).await.expect("a cluster"), three());
    }
}

#[tokio::test]
async fn cluster_of_one_needs_no_peer() {
    let ports = ports(3);
    let (_only, formed_alone) = start(forming("n1", 1, &["n1"]), &ports);
    assert_eq!(outcome(formed_alone).await.expect("itself"), formed(&[("n1", 1)]));
}

/// Starts n4 of an earlier cluster, which expects its member `peer` at the address of `node`.
fn survivor(secret: &'static str, peer: &str, node: &Node) -> Node {
    let standing = MembershipState::Formed(formed(&[(peer, 7), ("n4", 8)]));
    let survivor = Node::start(Setup { secret, standing, ..member("n4", 8) }, &Double::new());
    survivor.local.set_addresses([(name(peer), node.endpoint.clone())].into());
    survivor
}

#[tokio::test]
async fn any_member_that_a_survivor_reached_vetoes_the_bootstrap_until_it_restarts() {
    for reached in [0, 2] {
        let ports = ports(3);
        let launch = |index: usize| start(forming(THREE[index], index as u128 + 1, &THREE), &ports);
        let (witness, _waits) = launch(reached);
        let old = survivor("s3cret", THREE[reached], &witness);
        old.refusal(THREE[reached]).await;
        old.kill();

        let (_second, mut second) = launch(1);
        let _last = launch(2 - reached);
        witness.refuses("kvstore cluster recover").await;
        let early = tokio::time::timeout(Duration::from_millis(1_500), &mut second).await;
        assert!(early.is_err(), "{early:?}");
        assert!(cluster_conflict(&witness.local).expect("a veto").contains("node n4"));

        witness.kill();
        let _restarted = launch(reached);
        assert_eq!(outcome(second).await.expect("a cluster"), three());
    }
}

#[tokio::test]
async fn strangers_cause_neither_a_veto_nor_a_conflict() {
    let ports = ports(3);
    let (first, first_formed) = start(forming("n1", 1, &THREE), &ports);
    let strangers_connect = async || {
        for (secret, peer) in [("guessed", "n1"), ("", "n1"), ("s3cret", "n9")] {
            survivor(secret, peer, &first).refusal(peer).await;
        }
    };
    strangers_connect().await;

    let _second = start(forming("n2", 2, &THREE), &ports);
    let _third = start(forming("n3", 3, &THREE), &ports);
    assert_eq!(outcome(first_formed).await.expect("a cluster"), three());

    strangers_connect().await;
    assert_eq!(cluster_conflict(&first.local), None);
    assert_eq!(futures::FutureExt::now_or_never(crate::peers::next_survivor(&first.local)), None);
}

#[tokio::test]
async fn late_survivor_is_reported_on_both_sides_and_stops_neither() {
    for has_direct_lanes in [false, true] {
        let new = Node::start(Setup { has_direct_lanes, ..member("n1", 1) }, &Double::new());
        let old = survivor("s3cret", "n1", &new);
        old.refusal("n1").await;

        assert!(cluster_conflict(&new.local).expect("a conflict").contains("node n4"));
        let conflict = cluster_conflict(&old.local).expect("a conflict");
        assert!(conflict.contains(&new.endpoint.to_string()), "{conflict}");
        assert!(!new.local.is_expelled() && !old.local.is_expelled());
    }
}
