//! Tests of joining an existing cluster and of members that change address. A test double maintains
//! the member list.

use std::sync::atomic::{AtomicBool, Ordering};

use kvstore_core::cluster::{JoiningNode, Release, Weight, Zone};
use tokio::task::JoinHandle;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

use super::handshake::{Client, connect, exchange, shake};
use super::*;
use crate::peers::handshake::ClientHandshake;
use crate::proto::raft::{JoinRequest, JoinResponse};

/// Simulates the replicated member list. It admits every node, and immediately passes each change
/// to all nodes in `followers`.
struct List {
    state: Mutex<AdmissionResult>,
    /// The admitted nodes, in order.
    newcomers: Mutex<Vec<JoiningNode>>,
    followers: Mutex<Vec<Arc<LocalPeer>>>,
    /// While true, rejects a node that uses a member's name with a different incarnation.
    keeps_names: AtomicBool,
}

impl List {
    /// The list of the members of `cluster`, which are at `addresses`.
    fn new(cluster: &ClusterIdentity, addresses: &[SocketAddr]) -> Arc<Self> {
        let members = cluster.members.iter().zip(addresses);
        let members = members.map(|((name, it), port)| (name.clone(), (*it, port.to_string())));
        let state = AdmissionResult { revision: 0, members: members.collect(), meta_replica: 0 };
        Arc::new(Self {
            state: Mutex::new(state),
            newcomers: Mutex::default(),
            followers: Mutex::default(),
            keeps_names: AtomicBool::new(false),
        })
    }

    /// Subscribes `node` to changes of this member list, and makes it use the list to admit joining
    /// nodes.
    fn serve(self: &Arc<Self>, node: &Node) {
        self.followers.lock().push(Arc::clone(&node.local));
        node.service.admit_with(Arc::clone(self) as Arc<dyn AdmissionHandler>);
    }

    fn newcomers(&self) -> Vec<JoiningNode> {
        self.newcomers.lock().clone()
    }
}

impl AdmissionHandler for List {
    fn admit(
        &self,
        newcomer: JoiningNode,
    ) -> BoxFuture<'static, Result<AdmissionResult, PeerRejection>> {
        let mut state = self.state.lock();
        let known = state.members.get(&newcomer.name);
        let is_other = known.is_some_and(|(known, _)| *known != newcomer.incarnation);
        if is_other && self.keeps_names.load(Ordering::SeqCst) {
            let why = format!("renew {}", newcomer.name);
            let refusal = PeerRejection::new(Reason::AnotherIncarnation, why);
            return Box::pin(std::future::ready(Err(refusal)));
        }
        if newcomer.returns && known.is_none() {
            let refusal = PeerRejection::new(Reason::NotAdmitted, "it was removed while it waited");
            return Box::pin(std::future::ready(Err(refusal)));
        }
        self.newcomers.lock().push(newcomer.clone());
        let JoiningNode { name: node, incarnation, address, .. } = newcomer;
        let known = state.members.insert(node.clone(), (incarnation, address.clone()));
        if known != Some((incarnation, address)) {
            state.revision += 1;
        }
        for local in &*self.followers.lock() {
            let MembershipState::Formed(mut formed) = local.standing() else { continue };
            formed.revision = state.revision;
            formed.members = state.members.iter().map(|(node, it)| (node.clone(), it.0)).collect();
            local.set_formed(formed);
            let address = |it: &str| it.parse().expect("an address");
            let all = state.members.iter().map(|(node, it)| (node.clone(), address(&it.1)));
            local.set_addresses(all.collect());
        }
        let number = node.0.trim_start_matches('n').parse().expect("a number");
        let admitted = AdmissionResult { meta_replica: number, ..state.clone() };
        Box::pin(std::future::ready(Ok(admitted)))
    }
}

/// The initial members n1 and n2, with incarnations 1 and 2.
fn founders() -> ClusterIdentity {
    formed(&[("n1", 1), ("n2", 2)])
}

fn founder(name: &'static str, incarnation: u128) -> Setup {
    Setup { standing: MembershipState::Formed(founders()), ..member(name, incarnation) }
}

/// The joining node n3.
fn joiner() -> Setup {
    Setup { standing: MembershipState::Joining, ..member("n3", 3) }
}

fn seeds(ports: &[SocketAddr]) -> Vec<Endpoint> {
    ports.iter().map(|port| port.to_string().parse().expect("a loopback address")).collect()
}

fn about(node: &Node) -> JoinInfo {
    let address = node.endpoint.to_string();
    let zone = Some("rack-7".to_owned());
    JoinInfo { address, weight: 200, zone, program: Release::this(None), lost_meta: None }
}

/// Starts joining the cluster in the background.
fn start_join(node: &Node, ports: &[SocketAddr]) -> JoinHandle<Result<JoinResult, PeerRejection>> {
    let (local, seeds, about) = (Arc::clone(&node.local), seeds(ports), about(node));
    let runtime = node.runtime.as_ref().expect("it runs");
    runtime.spawn(async move { join(&local, &seeds, &about).await })
}

async fn outcome(
    task: JoinHandle<Result<JoinResult, PeerRejection>>,
) -> Result<JoinResult, PeerRejection> {
    tokio::time::timeout(TEST_TIMEOUT, task).await.expect("in time").expect("it lives")
}

/// Starts both initial members, and returns them with their member list.
fn cluster(ports: &[SocketAddr]) -> (Vec<Node>, Arc<List>) {
    let nodes = vec![
        Node::start_at(founder("n1", 1), ports[0]),
        Node::start_at(founder("n2", 2), ports[1]),
    ];
    let list = List::new(&founders(), ports);
    for node in &nodes {
        list.serve(node);
    }
    (nodes, list)
}

/// Returns the rejection that a node with `setup` gets when it tries to join.
async fn refusal(setup: Setup) -> PeerRejection {
    let ports = ports(3);
    let (_nodes, list) = cluster(&ports);
    let node = Node::start_at(setup, ports[2]);
    let refusal = outcome(start_join(&node, &ports[..2])).await.expect_err("it does not fit");
    assert_eq!(list.newcomers(), []);
    refusal
}

#[tokio::test]
async fn node_joins_through_a_seed_that_starts_later() {
    let ports = ports(3);
    let list = List::new(&founders(), &ports);
    let receiver = Double::new();
    let third = Node::start(joiner(), &receiver);
    let joining = start_join(&third, &ports[..2]);
    assert!(!joining.is_finished());
    let first = Node::start_at(founder("n1", 1), ports[0]);
    list.serve(&first);

    let joined = outcome(joining).await.expect("n1 lets it in");
    let JoinResult { formed, addresses, meta_replica, via } = joined;
    assert_eq!((formed.cluster, formed.revision), (founders().cluster, 1));
    assert_eq!(formed.members, three().members);
    assert_eq!((meta_replica, via), (3, name("n1")));
    let mut expected = seeds(&ports[..2]);
    expected.push(third.endpoint.clone());
    assert_eq!(addresses.values().cloned().collect::<Vec<_>>(), expected);
    let newcomer = JoiningNode {
        name: name("n3"),
        incarnation: incarnation(3),
        address: third.endpoint.to_string(),
        weight: Weight(200),
        zone: Some(Zone("rack-7".to_owned())),
        program: Some(Release::this(None)),
        lost_meta: None,
        returns: false,
    };
    assert_eq!(list.newcomers(), [newcomer]);

    // The joining node accepts messages only after it has installed the member list with
    // `set_formed`.
    let why = first.refusal("n3").await;
    assert!(why.ends_with(": node n3 has not joined a cluster itself yet"), "{why}");
    third.local.set_formed(formed);
    assert_eq!(first.call_until_replied("n3", Lane::Control, "hello").await, "re: hello");
}

#[tokio::test]
async fn node_joins_through_a_seed_that_is_still_forming() {
    let ports = ports(3);
    let forming = MembershipState::Forming(names(&["n1", "n2"]));
    let first = Node::start_at(Setup { standing: forming, ..founder("n1", 1) }, ports[0]);
    let third = Node::start_at(joiner(), ports[2]);
    // The node's seed list includes its own address, as happens when all nodes share one seed list.
    let joining = start_join(&third, &[ports[2], ports[0]]);
    first.refuses("has not formed its cluster yet").await;
    third.refuses("has not joined a cluster itself yet").await;
    assert!(!joining.is_finished());
    first.local.set_formed(founders());
    first.refuses("node n1 is starting").await;
    assert!(!joining.is_finished());
    List::new(&founders(), &ports).serve(&first);
    let joined = outcome(joining).await.expect("n1 lets it in");
    assert_eq!(joined.formed.members, three().members);
}

#[tokio::test]
async fn node_with_a_wrong_secret_keeps_trying_to_join() {
    let ports = ports(3);
    let (nodes, list) = cluster(&ports);
    let stranger = Node::start_at(Setup { secret: "guessed", ..joiner() }, ports[2]);
    let strangers = start_join(&stranger, &ports[..2]);
    for node in &nodes {
        node.refuses("the cluster secrets differ").await;
    }
    assert!(!strangers.is_finished() && list.newcomers().is_empty());
    strangers.abort();
    stranger.kill();
    let third = Node::start_at(joiner(), ports[2]);
    outcome(start_join(&third, &ports[..2])).await.expect("it knows the secret");
}

#[tokio::test]
async fn incompatible_node_is_rejected_with_instructions() {
    let sixteen = refusal(Setup { shards: 16, ..joiner() }).await;
    assert_eq!(
        (sixteen.reason, sixteen.message.as_str()),
        (
            Reason::ShardsDiffer,
            "node n3 is configured for 16 shards, but this cluster has 4; empty its data directory and set kvstore.hash-ring.shards: 4"
        )
    );
    // The node used to be a member, but is no longer on the member list.
    let removed = ClusterIdentity { members: three().members, ..founders() };
    let removed = refusal(Setup { standing: MembershipState::Formed(removed), ..joiner() }).await;
    assert_eq!(removed.reason, Reason::NotAMember);
    assert_eq!(
        removed.message,
        "node n3 was removed from this cluster, or never joined it (members: n1 and n2); empty its data directory and start it with kvstore.cluster.join under a new name"
    );
}

#[tokio::test]
async fn node_that_crashed_while_joining_gets_the_same_answer() {
    let ports = ports(3);
    let (mut nodes, list) = cluster(&ports);
    let third = Node::start_at(joiner(), ports[2]);
    let first = outcome(start_join(&third, &ports[..1])).await.expect("n1 lets it in");
    third.kill();
    // Retrying through another node returns the same result.
    nodes.remove(0).kill();
    let third = Node::start_at(joiner(), ports[2]);
    let again = outcome(start_join(&third, &ports[..2])).await.expect("n2 knows it");
    assert_eq!(again, JoinResult { via: name("n2"), ..first });
    assert_eq!(list.newcomers().len(), 2);
}

/// A node that lost its data directory cannot rejoin under its old name until the cluster allows it
/// (`kvstore node renew`).
#[tokio::test]
async fn wiped_node_waits_until_it_is_renewed() {
    let ports = ports(2);
    let (mut nodes, list) = cluster(&ports);
    nodes.pop().expect("n2").kill();
    let wiped = Setup { standing: MembershipState::Joining, ..member("n2", 9) };
    let wiped = Node::start_at(wiped, ports[1]);
    list.keeps_names.store(true, Ordering::SeqCst);
    let joining = start_join(&wiped, &ports[..1]);
    let until = Instant::now() + TEST_TIMEOUT;
    while wiped.local.waits().is_none() {
        assert!(Instant::now() < until && !joining.is_finished(), "it waits");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(wiped.local.waits().as_deref(), Some("renew n2"));
    assert!(nodes[0].local.is_wiped(&name("n2")));
    list.keeps_names.store(false, Ordering::SeqCst);
    let joined = outcome(joining).await.expect("it was renewed");
    assert_eq!(joined.formed.members[&name("n2")], incarnation(9));
    assert_eq!(wiped.local.waits(), None);

    // A node that is removed while it waits does not rejoin as a new node.
    list.keeps_names.store(true, Ordering::SeqCst);
    let again = Setup { standing: MembershipState::Joining, ..member("n2", 10) };
    wiped.kill();
    let again = Node::start_at(again, ports[1]);
    let joining = start_join(&again, &ports[..1]);
    while again.local.waits().is_none() {
        assert!(Instant::now() < until && !joining.is_finished(), "it waits");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    list.state.lock().members.remove(&name("n2"));
    let refused = outcome(joining).await.expect_err("it was removed");
    assert_eq!(refused.reason, Reason::NotAdmitted);
    assert_eq!(refused.message, "it was removed while it waited");
}

#[tokio::test]
async fn member_that_moved_updates_its_address() {
    let ports = ports(3);
    let (mut nodes, list) = cluster(&ports);
    nodes.pop().expect("n2").kill();
    let receiver = Double::new();
    let moved = Node::start(founder("n2", 2), &receiver);
    // Known members are contacted before seeds. Reaching a node of another cluster is not fatal.
    let other = ClusterIdentity::new([(name("n7"), incarnation(7))].into(), SHARDS);
    let elsewhere = Setup { standing: MembershipState::Formed(other), ..member("n7", 7) };
    let elsewhere = Node::start_at(elsewhere, ports[2]);
    moved.local.set_addresses([(name("n7"), elsewhere.endpoint.clone())].into());
    let joined = outcome(start_join(&moved, &ports[..1])).await.expect("n1 takes it over");
    elsewhere.refuses("correct kvstore.cluster.members").await;
    assert_eq!((joined.formed.members, joined.via), (founders().members, name("n1")));
    assert_eq!(list.newcomers()[0].address, moved.endpoint.to_string());
    let first = &nodes[0];
    assert_eq!(first.call_until_replied("n2", Lane::Control, "hello").await, "re: hello");
}

#[tokio::test]
async fn returning_node_accepts_peers_with_a_newer_member_list() {
    let receiver = Double::new();
    let away = Node::start(founder("n2", 2), &receiver);
    let newer = ClusterIdentity {
        revision: 5,
        members: [(name("n1"), incarnation(9))].into(),
        ..founders()
    };
    let mut newer = Setup { standing: MembershipState::Formed(newer), ..member("n1", 9) };
    // While n2 was down, n1 got a new data directory and n2 was removed from the cluster. n2 cannot
    // know that yet.
    let came = Node::start(newer.clone(), &Double::new());
    came.knows(&[&away]);
    let why = came.refusal("n2").await;
    assert!(why.contains("node n2 was removed from this cluster"), "{why}");
    let MembershipState::Formed(formed) = &mut newer.standing else { unreachable!("it is formed") };
    formed.members.insert(name("n2"), incarnation(2));
    let came = Node::start(newer.clone(), &Double::new());
    came.knows(&[&away]);
    assert_eq!(came.call_until_replied("n2", Lane::Control, "hello").await, "re: hello");
    // Once n2 has the newer member list it enforces that list, and it disconnects n1 when a later
    // revision removes n1.
    let MembershipState::Formed(mut known) = newer.standing else { unreachable!("it is formed") };
    away.local.set_formed(known.clone());
    assert_eq!(came.call_until_replied("n2", Lane::Control, "hello").await, "re: hello");
    known.revision += 1;
    known.members.remove(&name("n1"));
    away.local.set_formed(known);
    let until = Instant::now() + TEST_TIMEOUT;
    while came.call("n2", Lane::Control, "still here?", TEST_TIMEOUT).await.is_ok() {
        assert!(Instant::now() < until, "it is still served");
    }
    let why = came.refusal("n2").await;
    assert!(why.contains("node n1 was removed from this cluster"), "{why}");
}

/// While the old n2 was down, a node with a new data directory took over its name. When the old n2
/// returns, it must be the node that is expelled, not n1.
#[tokio::test]
async fn outdated_incarnation_is_rejected_without_expelling_its_peer() {
    let old = Node::start(founder("n2", 2), &Double::new());
    let members = [(name("n1"), incarnation(1)), (name("n2"), incarnation(9))].into();
    let renewed = MembershipState::Formed(ClusterIdentity { revision: 1, members, ..founders() });
    let first = Node::start(Setup { standing: renewed, ..member("n1", 1) }, &Double::new());
    first.knows(&[&old]);
    let why = first.refusal("n2").await;
    assert!(why.contains("was replaced by a node with another data directory"), "{why}");
    assert!(!first.local.is_expelled(), "the other one is out of date");
    old.knows(&[&first]);
    old.refusal("n1").await;
    assert!(old.local.is_expelled() && old.local.is_replaced());
}

/// Calls Join manually, with `token` if there is one.
async fn call_join(client: &mut Client, token: Option<&[u8]>) -> Result<JoinResponse, Status> {
    let address = "127.0.0.1:9".to_owned();
    let mut request = Request::new(JoinRequest { address, weight: 1, ..JoinRequest::default() });
    if let Some(token) = token {
        request.metadata_mut().insert_bin(TOKEN_HEADER, MetadataValue::from_bytes(token));
    }
    Ok(client.join(request).await?.into_inner())
}

#[tokio::test]
async fn token_of_a_joining_node_allows_one_join_only() {
    let ports = ports(2);
    let (nodes, list) = cluster(&ports);
    let receiver = Double::new();
    let (first, second) = (&nodes[0].local, &nodes[1]);
    second.service.receive_with(receiver);
    let mut client = connect(second).await;
    for token in [None, Some(&b""[..]), Some(&[7; 32][..])] {
        let refused = call_join(&mut client, token).await.expect_err("no handshake");
        assert_eq!(refused.code(), Code::Unauthenticated);
        let why = "this service is for peers only: the request has no valid handshake token";
        assert_eq!(refused.message(), why);
    }

    let third = Node::start(joiner(), &Double::new());
    let calling = ClientHandshake::new(&third.local.who, &third.local.standing(), None);
    let prove =
        |challenge| calling.prove(&third.local.secrets(None)[0], &challenge).expect("a challenge");
    let welcome = shake(&mut client, calling.hello(), prove).await.expect("the secret is right");
    // A client with a token cannot make the node allocate much memory either.
    let mut large = Request::new(JoinRequest { zone: "z".repeat(200_000), ..Default::default() });
    large.metadata_mut().insert_bin(TOKEN_HEADER, MetadataValue::from_bytes(&welcome.token));
    let refused = client.join(large).await.expect_err("it is large");
    assert_eq!(refused.code(), Code::OutOfRange, "{refused}");
    let refused = exchange(&mut client, Some(&welcome.token)).await.expect_err("no stream");
    assert_eq!(refused.code(), Code::Unauthenticated);
    let refused = call_join(&mut client, Some(&welcome.token)).await.expect_err("it was tried");
    assert_eq!(refused.code(), Code::Unauthenticated);
    assert_eq!(list.newcomers(), []);

    let prove =
        |challenge| calling.prove(&third.local.secrets(None)[0], &challenge).expect("a challenge");
    let welcome = shake(&mut client, calling.hello(), prove).await.expect("the secret is right");
    let joined = call_join(&mut client, Some(&welcome.token)).await.expect("let in");
    assert_eq!((joined.members.len(), joined.revision, joined.meta_replica), (3, 1, 3));
    let refused = call_join(&mut client, Some(&welcome.token)).await.expect_err("used");
    assert_eq!(refused.code(), Code::Unauthenticated);

    // If a member's handshake did not name the server node, the member may send a join request but
    // may not open a stream. If the handshake named the server, both are allowed.
    for (to, streams) in [(None, false), (Some(name("n2")), true)] {
        let mut tokens = Vec::new();
        for _ in 0..2 {
            let calling = ClientHandshake::new(&first.who, &first.standing(), to.as_ref());
            let prove = |challenge| {
                calling.prove(&first.secrets(None)[0], &challenge).expect("a challenge")
            };
            let welcome = shake(&mut client, calling.hello(), prove).await.expect("a member");
            tokens.push(welcome.token);
        }
        call_join(&mut client, Some(&tokens[0])).await.expect("allowed");
        let stream = exchange(&mut client, Some(&tokens[1])).await;
        assert_eq!(stream.is_ok(), streams, "{stream:?}");
    }
}
