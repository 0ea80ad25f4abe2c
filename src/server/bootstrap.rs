//! Cluster bootstrap: turns a data directory and the configuration into a cluster member.
//!
//! 1. [`DataDirectory`] opens the data directory.
//! 2. [`local`] builds the identity that this node presents to peers on the gRPC port.
//! 3. [`form`] waits until the initial members have formed the cluster, or [`join`] waits until an
//!    existing cluster has admitted this node. Both persist the result.
//!
//! Raft groups may only be opened afterwards, because a data directory that the cluster does not
//! know must not vote.
//!
//! An initial member whose directory was wiped discovers that its cluster already exists. It then
//! joins instead, and waits until it is allowed to reuse its node id. With
//! `kvstore.cluster.initial-state: existing`, it joins without trying to bootstrap ([`forbid`]).

use std::sync::Arc;

use kvstore_config::{Config, Engine};
use kvstore_core::cluster::{ClusterIdentity, MembershipState, NodeName, Release};
use kvstore_db::tasks::spawn_blocking;
use kvstore_net::Endpoint;
use kvstore_net::peers::{
    self, Addresses, JoinInfo, JoinResult, LocalPeer, PeerIdentity, PeerRejection, Reason, Secret,
};
use kvstore_storage::util::fs::FileSystem;

use super::Error;
use super::identity::{ClusterRole, DataDirectory, Identity};

/// Why a node that must not bootstrap a cluster is not serving yet.
pub(super) const ONLY_JOINS: &str = "this node has no data and waits to join its cluster, because kvstore.cluster.initial-state is existing; kvstore.cluster.members or kvstore.cluster.join must list a running member. If the cluster has permanently lost its quorum, run kvstore cluster recover. To create an empty cluster, set kvstore.cluster.initial-state: new";

/// Builds the identity and membership state that this node presents to its peers.
///
/// # Errors
///
/// When an address in the configuration is malformed.
pub(super) fn local(identity: &Identity, config: &Config) -> Result<Arc<LocalPeer>, Error> {
    let standing = match &identity.place {
        ClusterRole::Member(standing) => standing.clone(),
        ClusterRole::Standalone(_) => MembershipState::Formed(identity.single_node_cluster()),
    };

    let mut addresses = Addresses::new();
    for member in &config.cluster.members {
        let endpoint = endpoint("kvstore.cluster.members", &member.address)?;
        addresses.insert(NodeName(member.node.clone()), endpoint);
    }

    let who = PeerIdentity {
        node: NodeName(identity.node.clone()),
        incarnation: identity.incarnation,
        shards: identity.shards,
    };
    let secret = Secret::new(config.cluster.secret.clone());
    Ok(LocalPeer::new(who, secret, standing, addresses, why_closed(config)))
}

/// Makes a node that has no cluster yet join one instead of bootstrapping. Must be called before
/// the gRPC port opens, because another initial member could otherwise include this node.
pub(super) fn forbid(local: &LocalPeer) {
    local.set_joining();
    if local.standing() == MembershipState::Joining {
        tracing::info!("{ONLY_JOINS}");
    }
}

/// Waits until the initial members have formed the cluster. Persists the cluster identity in the
/// data directory before publishing it to peers. Returns immediately if the cluster was formed
/// earlier.
///
/// Returns `None` as the cluster identity if this node's data directory was wiped after the cluster
/// was formed, or if `rejoins` is set and the node is no longer a member. The node must then
/// [`join`].
///
/// The peer service must be running until this function returns, because forming the cluster
/// requires contact with all initial members. The caller may drop the future and call again.
///
/// # Errors
///
/// [`Error::Foreign`], with a peer's message, when the configuration prevents this node from
/// becoming a member. The process must then exit with that message. Other errors are disk errors.
pub(super) async fn form(
    data: DataDirectory,
    fs: &Arc<dyn FileSystem>,
    local: &LocalPeer,
    rejoins: bool,
) -> Result<(DataDirectory, Option<ClusterIdentity>), Error> {
    let formed = match peers::form(local).await {
        Ok(formed) => formed,
        Err(PeerRejection { reason, .. })
            if reason == Reason::AnotherIncarnation || rejoins && reason == Reason::NotAMember =>
        {
            local.set_joining();
            return Ok((data, None));
        }
        Err(refusal) => return Err(Error::Foreign(refusal.message)),
    };
    let data = make_durable(data, fs, &formed).await?;
    local.set_formed(formed.clone());
    Ok((data, Some(formed)))
}

/// Waits until an existing cluster has admitted this node, persists the result, and only then
/// publishes it to peers. `about` describes the node. Contacts the members known to `local` first,
/// then `seeds`.
///
/// Joining is idempotent: an existing member gets the same response as when it first joined, and
/// its address is updated to the one in `about`.
///
/// # Errors
///
/// The same as for [`form`].
pub(super) async fn join(
    data: DataDirectory,
    fs: &Arc<dyn FileSystem>,
    local: &LocalPeer,
    seeds: &[Endpoint],
    about: &JoinInfo,
) -> Result<(DataDirectory, JoinResult), Error> {
    let joined = peers::join(local, seeds, about).await;
    let joined = joined.map_err(|refusal| Error::Foreign(refusal.message))?;
    let data = make_durable(data, fs, &joined.formed).await?;
    local.set_formed(joined.formed.clone());
    local.set_addresses(joined.addresses.clone());
    Ok((data, joined))
}

/// Returns the addresses of members in `kvstore.cluster.join`.
///
/// # Errors
///
/// When an address in the configuration is malformed.
pub(super) fn seeds(config: &Config) -> Result<Vec<Endpoint>, Error> {
    let join = &config.cluster.join;
    join.iter().map(|address| endpoint("kvstore.cluster.join", address)).collect()
}

/// Returns the information that this node advertises to other nodes. `port` is its gRPC port.
pub(super) fn about(config: &Config, port: u16) -> JoinInfo {
    let node = &config.node;
    JoinInfo {
        address: node.address(port),
        weight: node.weight,
        zone: node.zone.clone(),
        lost_meta: None,
        program: Release::this(config.cluster.version_max),
    }
}

fn endpoint(key: &str, address: &str) -> Result<Endpoint, Error> {
    let unfit = |why| Error::Unsupported(format!("{key}: {address}: {why}"));
    address.parse().map_err(unfit)
}

/// Returns why this node cannot admit other nodes, or `None` if it can.
fn why_closed(config: &Config) -> Option<String> {
    let node = &config.node.id;
    if !config.raft.enabled {
        return Some(format!(
            "node {node} is standalone, because its kvstore.raft.enabled is false"
        ));
    }

    (config.storage.engine == Engine::Memory).then(|| {
        format!(
            "node {node} keeps its data in memory and cannot persist Raft votes; to let other nodes join it, start it with kvstore.storage.engine: lsm"
        )
    })
}

async fn make_durable(
    mut data: DataDirectory,
    fs: &Arc<dyn FileSystem>,
    formed: &ClusterIdentity,
) -> Result<DataDirectory, Error> {
    let formed = formed.clone();
    let fs = Arc::clone(fs);
    spawn_blocking(move || data.set_formed(&*fs, formed).map(|()| data))
        .await
        .unwrap_or_else(|error| Err(Error::Storage(error.to_string())))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::TcpListener;
    use std::time::Duration;

    use futures::future::BoxFuture;
    use kvstore_config::{Member, NodeSettings};
    use kvstore_core::cluster::{Incarnation, JoiningNode, MembershipState};
    use kvstore_net::peers::{AdmissionHandler, AdmissionResult, PeerService};
    use kvstore_storage::util::fs::RealFileSystem;
    use parking_lot::Mutex;
    use tokio::runtime::Runtime;
    use tokio::sync::watch;
    use tokio::task::JoinHandle;
    use tokio_stream::wrappers::TcpListenerStream;
    use tokio_util::sync::CancellationToken;

    use super::*;

    const NAMES: [&str; 3] = ["n1", "n2", "n3"];

    const TIMEOUT: Duration = Duration::from_secs(20);

    fn fs() -> Arc<dyn FileSystem> {
        Arc::new(RealFileSystem)
    }

    /// Data directories and ports of three nodes.
    struct World {
        directories: Vec<tempfile::TempDir>,
        members: Vec<Member>,
        /// Number of initial members. The other nodes join later.
        founders: usize,
        list: Arc<List>,
    }

    /// A stand-in for the replicated member list.
    struct List {
        members: Mutex<BTreeMap<NodeName, (Incarnation, String)>>,
        /// Number of accepted join requests.
        asked: watch::Sender<usize>,
        /// Number of join requests rejected because another data directory has the node id.
        refused: watch::Sender<usize>,
        /// While false, responses to accepted join requests are held back.
        answers: watch::Sender<bool>,
    }

    impl AdmissionHandler for List {
        fn admit(
            &self,
            newcomer: JoiningNode,
        ) -> BoxFuture<'static, Result<AdmissionResult, PeerRejection>> {
            let JoiningNode { name: node, incarnation, address, .. } = newcomer;
            let mut members = self.members.lock();
            let entry = members.entry(node.clone()).or_insert((incarnation, address));
            if entry.0 != incarnation {
                self.refused.send_modify(|refused| *refused += 1);
                let refusal = PeerRejection::new(Reason::AnotherIncarnation, "it has been here");
                return Box::pin(std::future::ready(Err(refusal)));
            }
            let admitted =
                AdmissionResult { revision: 1, members: members.clone(), meta_replica: 9 };
            self.asked.send_modify(|asked| *asked += 1);
            let mut answers = self.answers.subscribe();
            Box::pin(async move {
                answers.wait_for(|answers| *answers).await.expect("the list lives");
                Ok(admitted)
            })
        }
    }

    /// A node's bootstrap result: its cluster, and its meta replica id if it joined.
    type BootstrapResult = (ClusterIdentity, Option<u64>);

    /// A running test node.
    struct Running {
        runtime: Option<Runtime>,
        outcome: JoinHandle<Result<BootstrapResult, String>>,
    }

    impl World {
        /// Creates the nodes. The first `founders` of them are the initial members.
        fn new(founders: usize) -> Self {
            let members = NAMES.iter().map(|name| Member {
                node: (*name).to_owned(),
                address: crate::test_ports::free_address().to_string(),
            });
            Self {
                members: members.collect(),
                directories: NAMES
                    .iter()
                    .map(|_| tempfile::tempdir().expect("a directory"))
                    .collect(),
                founders,
                list: Arc::new(List {
                    members: Mutex::default(),
                    asked: watch::Sender::new(0),
                    refused: watch::Sender::new(0),
                    answers: watch::Sender::new(true),
                }),
            }
        }

        fn config(&self, index: usize) -> Config {
            let mut config = Config::default();
            NAMES[index].clone_into(&mut config.node.id);
            self.directories[index].path().clone_into(&mut config.storage.data_dir);
            let founders = &self.members[..self.founders];
            if index < self.founders {
                config.cluster.members = founders.to_vec();
            } else {
                config.cluster.join = founders.iter().map(|it| it.address.clone()).collect();
            }
            config.cluster.secret = "s3cret".to_owned();
            config
        }

        /// Starts a node as the server does: opens the data directory, listens on the port, and
        /// then forms or joins the cluster.
        fn start(&self, index: usize) -> Running {
            let config = self.config(index);
            let settings = NodeSettings { config: config.clone(), ..NodeSettings::default() };
            let data = DataDirectory::open(&RealFileSystem, &settings).expect("its own directory");
            let local = local(&data.identity, &config).expect("addresses");
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()
                .expect("a runtime");
            let address = self.members[index].address.clone();
            let listener = bind_when_closed(&address);
            listener.set_nonblocking(true).expect("a socket");
            let list = Arc::clone(&self.list) as Arc<dyn AdmissionHandler>;
            let outcome = runtime.spawn(async move {
                let listener = tokio::net::TcpListener::from_std(listener).expect("a listener");
                let port = listener.local_addr().expect("it is bound").port();
                let service = PeerService::new(
                    Arc::clone(&local),
                    Arc::new(RealFileSystem),
                    None,
                    CancellationToken::new(),
                );
                service.admit_with(list);
                let serving = tonic::transport::Server::builder()
                    .add_service(service.into_server())
                    .serve_with_incoming(TcpListenerStream::new(listener));
                tokio::spawn(serving);
                let (data, result) = settle(data, &local, &config, port).await?;
                // The data directory stays locked for as long as the node runs.
                tokio::spawn(async move {
                    let _data = data;
                    std::future::pending::<()>().await;
                });
                Ok(result)
            });
            Running { runtime: Some(runtime), outcome }
        }

        fn wipe(&self, index: usize) {
            for name in ["identity.json", "LOCK"] {
                std::fs::remove_file(self.directories[index].path().join(name))
                    .expect("it is there");
            }
        }

        /// Starts the initial members and adds them to the member list. Returns them and their
        /// cluster.
        async fn found(&self) -> (Vec<Running>, ClusterIdentity) {
            let mut nodes: Vec<_> = (0..self.founders).map(|index| self.start(index)).collect();
            let mut formed = None;
            for node in &mut nodes {
                formed = Some(node.formed().await.expect("a cluster"));
            }
            let formed = formed.expect("some found it");
            let known = formed.members.iter().zip(&self.members);
            let known = known.map(|((name, it), at)| (name.clone(), (*it, at.address.clone())));
            self.list.members.lock().extend(known);
            (nodes, formed)
        }
    }

    /// Forms or joins the cluster, depending on the configuration.
    async fn settle(
        data: DataDirectory,
        local: &LocalPeer,
        config: &Config,
        port: u16,
    ) -> Result<(DataDirectory, BootstrapResult), String> {
        let shown = |error: Error| error.to_string();
        let mut data = data;
        if config.cluster.join.is_empty() {
            let formed;
            (data, formed) = form(data, &fs(), local, false).await.map_err(shown)?;
            if let Some(formed) = formed {
                return Ok((data, (formed, None)));
            }
        }
        let seeds = seeds(config).map_err(shown)?;
        let (data, joined) =
            join(data, &fs(), local, &seeds, &about(config, port)).await.map_err(shown)?;
        assert_eq!(local.standing(), MembershipState::Formed(joined.formed.clone()));
        assert_eq!(*local.addresses(), joined.addresses);
        Ok((data, (joined.formed, Some(joined.meta_replica))))
    }

    /// Waits until the previous listener is closed. A runtime that is shutting down, or a process
    /// that another test is spawning, may still hold it.
    fn bind_when_closed(address: &str) -> TcpListener {
        let until = std::time::Instant::now() + TIMEOUT;
        loop {
            match TcpListener::bind(address) {
                Ok(listener) => return listener,
                Err(error) if std::time::Instant::now() > until => panic!("{error}"),
                Err(_) => std::thread::yield_now(),
            }
        }
    }

    impl Running {
        async fn result(&mut self) -> Result<BootstrapResult, String> {
            let outcome = tokio::time::timeout(TIMEOUT, &mut self.outcome).await;
            outcome.expect("in time").expect("it runs")
        }

        async fn formed(&mut self) -> Result<ClusterIdentity, String> {
            self.result().await.map(|result| result.0)
        }

        fn kill(mut self) {
            let runtime = self.runtime.take().expect("it runs");
            let ended = std::thread::spawn(move || runtime.shutdown_timeout(TIMEOUT));
            ended.join().expect("a runtime ends");
        }
    }

    impl Drop for Running {
        fn drop(&mut self) {
            if let Some(runtime) = self.runtime.take() {
                runtime.shutdown_background();
            }
        }
    }

    #[tokio::test]
    async fn a_cluster_is_formed_once_and_stays_over_restarts() {
        let world = World::new(3);
        // A node that is killed while it waits for the other members restarts as the same member.
        let waits = world.start(2);
        assert!(!waits.outcome.is_finished());
        waits.kill();
        let mut nodes: Vec<Running> = [2, 0, 1].map(|index| world.start(index)).into();
        let first = nodes[0].formed().await.expect("a cluster");
        for node in &mut nodes[1..] {
            assert_eq!(node.formed().await.expect("the same cluster"), first);
        }
        nodes.into_iter().for_each(Running::kill);
        // Once the cluster is formed, each node reads the cluster identity from its own disk.
        let mut alone = world.start(1);
        assert_eq!(alone.formed().await.expect("it is on its disk"), first);
    }

    /// An initial member whose directory was wiped must request admission like a new node.
    #[tokio::test]
    async fn wiped_initial_member_rejoins_once_its_id_is_released() {
        let world = World::new(3);
        let (mut nodes, founded) = world.found().await;
        nodes.pop().expect("three nodes").kill();
        world.wipe(2);
        let mut wiped = world.start(2);
        let asked =
            world.list.refused.subscribe().wait_for(|refused| *refused > 1).await.map(|_| ());
        asked.expect("the list lives");
        assert!(!wiped.outcome.is_finished(), "it waits");
        world.list.members.lock().remove(&"n3".into());
        let (formed, replica) = wiped.result().await.expect("its name is free");
        assert_eq!((formed.cluster, replica), (founded.cluster, Some(9)));
        assert_ne!(formed.members[&"n3".into()], founded.members[&"n3".into()]);
    }

    #[tokio::test]
    async fn a_node_joins_once_and_is_a_member_from_then_on() {
        let world = World::new(2);
        let (mut nodes, founded) = world.found().await;
        let mut third = world.start(2);
        let joined = third.result().await.expect("it is let in");
        let (formed, replica) = &joined;
        assert_eq!((formed.cluster, formed.revision), (founded.cluster, 1));
        assert_eq!((formed.members.len(), *replica), (3, Some(9)));
        assert_eq!(world.list.members.lock()[&"n3".into()].1, world.members[2].address);
        third.kill();
        // The third node can repeat its request to any member, and gets the same response.
        nodes.remove(0).kill();
        let mut third = world.start(2);
        assert_eq!(third.result().await.expect("it is a member"), joined);
        third.kill();
        // The node reads its cluster from disk, so the configured seeds no longer matter.
        nodes.into_iter().for_each(Running::kill);
        let mut config = world.config(2);
        config.cluster.join = vec!["127.0.0.1:9".to_owned()];
        let settings = NodeSettings { config: config.clone(), ..NodeSettings::default() };
        let data = DataDirectory::open(&RealFileSystem, &settings).expect("its own directory");
        let local = local(&data.identity, &config).expect("addresses");
        let formed = form(data, &fs(), &local, false).await.expect("it is on its disk").1;
        assert_eq!(formed, Some(joined.0));
    }

    #[tokio::test]
    async fn node_killed_while_joining_joins_as_the_same_node() {
        let world = World::new(2);
        let (_nodes, _) = world.found().await;
        world.list.answers.send_replace(false);
        let third = world.start(2);
        let mut asked = world.list.asked.subscribe();
        let asked = tokio::time::timeout(TIMEOUT, asked.wait_for(|asked| *asked > 0));
        drop(asked.await.expect("in time").expect("the list lives"));
        third.kill();
        let known = world.list.members.lock().clone();
        assert_eq!(known.len(), 3);
        world.list.answers.send_replace(true);
        let mut third = world.start(2);
        let (formed, _) = third.result().await.expect("it is let in");
        assert_eq!(*world.list.members.lock(), known);
        assert_eq!(formed.members[&"n3".into()], known[&"n3".into()].0);
    }

    #[tokio::test]
    async fn membership_is_not_published_until_it_is_durable() {
        let world = World::new(2);
        let (_nodes, _) = world.found().await;
        let config = world.config(2);
        let settings = NodeSettings { config: config.clone(), ..NodeSettings::default() };
        let data = DataDirectory::open(&RealFileSystem, &settings).expect("its own directory");
        let local = local(&data.identity, &config).expect("addresses");
        // Delete the directory while the node has it open.
        std::fs::remove_dir_all(&config.storage.data_dir).expect("it is there");
        let seeds = seeds(&config).expect("addresses");
        let failed = join(data, &fs(), &local, &seeds, &about(&config, 9)).await;
        let failed = failed.map(|_| ()).expect_err("nothing can be written");
        assert!(matches!(failed, Error::File { .. }), "{failed}");
        assert_eq!(local.standing(), MembershipState::Joining);
    }
}
