//! Manages a node's cluster membership: bootstrapping or joining, tracking the other members,
//! advertising this node's details, and admitting new nodes.
//!
//! Once the node runs, the replicated cluster state (`node/meta`) is the source of truth for
//! membership. It is propagated to:
//!
//! * `peers`, which accepts connections from members and looks up their addresses;
//! * the data directory, so that a restarted node knows the members before it receives the state.
//!
//! In the other direction, the node updates the cluster state when its address, weight or zone has
//! changed.
//!
//! Addresses may change while other nodes are down, even all addresses at once. A node therefore
//! tries three addresses for each peer (`peers/local`): the one in the cluster state, the one that
//! the peer last advertised, and the one in `kvstore.cluster.members`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kvstore_config::{Config, Renew};
use kvstore_core::cluster::{
    ClusterIdentity, ClusterState, Incarnation, JoiningNode, MembershipState, NodeName, Release,
    Settings, ShardGroups, Weight, Zone, automatic_factor, needs_renewal,
};
use kvstore_core::error::Reason;
use kvstore_db::node::{self, Meta, Node, Origin};
use kvstore_db::tasks::{spawn, spawn_blocking};
use kvstore_net::Endpoint;
use kvstore_net::peers::{
    self, Addresses, AdmissionHandler, AdmissionResult, JoinInfo, LocalPeer, PeerRejection, join,
    leads_here,
};
use kvstore_storage::util::fs::FileSystem;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::bootstrap::{self, about, form, seeds};
use super::identity::{DataDirectory, Probation};
use super::{Error, recovered_settings, restore};

/// How long a member waits for the cluster state before it contacts its seeds. Also the delay
/// between attempts to announce itself.
const PAUSE: Duration = Duration::from_secs(3);

/// Brings this node into its cluster, and then keeps its membership information up to date.
pub(super) struct Membership {
    config: Config,
    fs: Arc<dyn FileSystem>,
    about: JoinInfo,
    /// Fallback addresses for this node, used if the node is unreachable at `about.address`.
    elsewhere: Vec<String>,
    seeds: Vec<Endpoint>,
    local: Arc<LocalPeer>,
    /// The layout of a cluster that this node bootstraps, or `None` for one unsplit shard.
    initial_layout: Option<ShardGroups>,
}

impl Membership {
    /// Creates the membership manager for this node. A cluster that this node bootstraps starts with
    /// `initial_layout`, or else with one unsplit shard.
    ///
    /// # Errors
    ///
    /// When an address in the configuration is malformed.
    pub(super) fn new(
        config: &Config,
        fs: &Arc<dyn FileSystem>,
        grpc_port: u16,
        local: &Arc<LocalPeer>,
        initial_layout: Option<ShardGroups>,
    ) -> Result<Self, Error> {
        let mut about = about(config, grpc_port);
        let members = &config.cluster.members;
        let mut elsewhere = Vec::new();
        if let Some(own) = members.iter().find(|member| member.node == config.node.id) {
            let here = std::mem::replace(&mut about.address, own.address.clone());
            let host = own.address.rsplit_once(':').map_or("", |(host, _)| host);
            elsewhere = vec![format!("{host}:{grpc_port}"), here];
            elsewhere.retain(|address| *address != own.address);
        }

        let seeds = seeds(config)?;
        let fs = Arc::clone(fs);
        let local = Arc::clone(local);
        Ok(Self { config: config.clone(), fs, about, elsewhere, seeds, local, initial_layout })
    }

    /// Bootstraps the cluster with the other initial members, or requests admission. This happens
    /// only once per data directory, unless the directory loses its meta group replica
    /// (`node/corruption`).
    ///
    /// # Errors
    ///
    /// When the configuration prevents this node from being a member, or the disk fails.
    pub(super) async fn bootstrap_or_join(
        &self,
        mut directory: DataDirectory,
        has_default_factor: bool,
    ) -> Result<(DataDirectory, ClusterIdentity, Origin), Error> {
        let lost_meta = node::lost_meta(&self.fs, &self.config.storage.data_dir);
        let lost_meta = lost_meta.map_err(|error| Error::Foreign(error.to_string()))?;

        let mut formed = None;
        if self.local.standing() != MembershipState::Joining {
            let rejoins = self.config.cluster.renew == Renew::Auto;
            (directory, formed) = form(directory, &self.fs, &self.local, rejoins).await?;
        }
        if let Some(formed) = formed {
            let origin =
                self.founder(&formed, directory.identity.is_etcd_mode, has_default_factor)?;
            if let Some(origin) = origin.filter(|_| lost_meta.is_none()) {
                return Ok((directory, formed, origin));
            }
            let holds = Node::holds_meta(&self.fs, &self.config.storage.data_dir);
            if holds.map_err(|error| Error::Foreign(error.to_string()))? {
                return Ok((directory, formed, Origin::Member));
            }
        }

        // An earlier start may have been interrupted while joining. Joining again is idempotent.
        let about = JoinInfo { lost_meta, ..self.about.clone() };
        let (directory, joined) =
            bootstrap::join(directory, &self.fs, &self.local, &self.seeds, &about).await?;
        Ok((directory, joined.formed, Origin::Newcomer { meta: joined.meta_replica }))
    }

    /// Returns this node's role in bootstrapping the cluster, or `None` if the bootstrap is known
    /// to be complete.
    fn founder(
        &self,
        formed: &ClusterIdentity,
        is_etcd_mode: bool,
        has_default_factor: bool,
    ) -> Result<Option<Origin>, Error> {
        let own = NodeName(self.config.node.id.clone());
        let founders = formed.members.keys();
        let Some(meta) = ClusterState::first_meta_replica(founders.clone(), &own) else {
            return Ok(None);
        };
        let voters = ClusterState::first_meta_voters(founders);
        if formed.revision != 0 {
            return Ok(None);
        }

        let data = &self.config.storage.data_dir;
        let users = restore::users(&*self.fs, data)?;
        let mut state = first_state(
            &self.config,
            formed,
            &self.about.address,
            self.initial_layout,
            is_etcd_mode,
            has_default_factor,
        );
        // With several initial members, the directory has been reinitialized since its recovery.
        if formed.members.len() == 1 {
            recovered_settings::apply(&*self.fs, data, &mut state)?;
        }
        Ok(Some(Origin::Founder { meta, voters, state: Box::new(state), users }))
    }

    /// Starts two tasks that run until `stopping` is cancelled. One applies the cluster state to
    /// the peer layer and data directory, and enforces the `probation`. The other publishes this
    /// node's details to the cluster state.
    pub(super) fn start_tasks(
        self,
        cluster: Uuid,
        directory: DataDirectory,
        probation: Probation,
        node: Arc<Node>,
        stopping: &CancellationToken,
    ) -> [JoinHandle<()>; 2] {
        let this = Arc::new(self);
        let announcer = Arc::clone(&this);
        let announced = Arc::clone(&node);
        let stops = stopping.clone();
        let ends = stopping.clone();

        [
            spawn(async move { this.follow(cluster, directory, probation, &node, &stops).await }),
            spawn(async move {
                let _ = ends.run_until_cancelled(announcer.announce(&announced)).await;
            }),
        ]
    }

    async fn follow(
        &self,
        cluster: Uuid,
        mut directory: DataDirectory,
        mut probation: Probation,
        node: &Node,
        stopping: &CancellationToken,
    ) {
        let meta = node.meta();
        loop {
            let version = meta.version();
            if let Some(state) = meta.state() {
                directory = self.take(cluster, &state, directory).await;
                if directory.identity.is_etcd_mode {
                    node.enter_etcd_mode();
                }
                if !directory.identity.awaits_migration() {
                    node.finish_migration();
                }
                self.local.set_etcd_mode(state.is_etcd_mode());
                self.local.reject_older_releases(directory.identity.may_have_outdated_peers());
            }

            let event = tokio::select! {
                biased;
                () = stopping.cancelled() => return,
                event = probation.next_event(&directory.identity) => event,
                () = meta.changed(version) => continue,
            };
            directory = probation.handle(event, directory).await;
        }
    }

    /// Copies the member list from the cluster state to the peer layer and the data directory, and
    /// updates the peers' addresses.
    async fn take(
        &self,
        cluster: Uuid,
        state: &ClusterState,
        mut directory: DataDirectory,
    ) -> DataDirectory {
        let members = state.members.iter();
        let members = members.map(|(name, node)| (name.clone(), node.incarnation)).collect();
        let formed = ClusterIdentity { cluster, revision: state.revision, members };
        let addresses = addresses(state);
        if *self.local.addresses() != addresses {
            self.local.set_addresses(addresses);
        }

        let is_newer = match self.local.standing() {
            MembershipState::Formed(known) => known.revision < formed.revision,
            MembershipState::Forming(_) | MembershipState::Joining => true,
        };
        let layout = state.custom_groups();
        let is_new_layout = layout.is_some() && layout != directory.identity.layout;
        // The state of a restarted node may be older than the version that it has saved.
        let (version, has_outdated_members) = (state.version, state.has_outdated_members());
        let saved = (directory.identity.cluster_version, directory.identity.has_outdated_members);
        let is_new_version =
            state.has_version() && version >= saved.0 && (version, has_outdated_members) != saved;
        let is_new_mode = state.is_etcd_mode() && !directory.identity.is_etcd_mode;
        if is_newer || is_new_layout || is_new_version || is_new_mode {
            let durable = is_newer.then(|| formed.clone());
            let fs = Arc::clone(&self.fs);
            let stored = spawn_blocking(move || {
                let stored = if is_new_mode { directory.set_etcd_mode(&*fs) } else { Ok(()) };
                let stored = stored.and_then(|()| {
                    if is_new_version {
                        directory.set_version(&*fs, version, has_outdated_members)
                    } else {
                        Ok(())
                    }
                });
                let stored = stored.and_then(|()| directory.set_layout(&*fs, layout));
                let members = || durable.map_or(Ok(()), |it| directory.set_formed(&*fs, it));
                let stored = stored.and_then(|()| members());
                (directory, stored)
            });

            let (kept, stored) = stored.await.expect("saving the membership does not panic");
            directory = kept;
            if let Err(error) = stored {
                tracing::error!(%error, "cannot save the cluster membership in the data directory");
            }
        }

        if is_newer {
            self.local.set_formed(formed);
        }
        directory
    }

    /// Returns the details that this node advertises, after checking its address. It uses the
    /// address in `kvstore.cluster.members`, unless nothing or a different node listens there. In
    /// that case the node has moved, and uses a fallback address at which it can reach itself.
    async fn resolve_join_info(&self) -> JoinInfo {
        let mut about = self.about.clone();
        let leads_here = async |address: &String| match address.parse() {
            Ok(endpoint) => leads_here(&self.local, &endpoint).await,
            Err(_) => Some(false),
        };
        if self.elsewhere.is_empty() || leads_here(&about.address).await != Some(false) {
            return about;
        }

        for address in &self.elsewhere {
            // Skip loopback addresses, which peers on other machines cannot reach.
            let is_far = is_loopback(address) && !is_loopback(&about.address);
            if !is_far && leads_here(address).await == Some(true) {
                tracing::warn!(
                    "kvstore.cluster.members lists this node at address {}, which does not reach this node; advertising address {address} instead",
                    about.address
                );
                about.address.clone_from(address);
                break;
            }
        }
        about
    }

    /// Announces this node's address, weight, zone and release whenever they differ from the values
    /// in the cluster state.
    ///
    /// The node sends the update to other members rather than to its own meta replica, because a
    /// node whose address has changed receives no replication traffic. If the node has no cluster
    /// state, it also contacts the seeds. If the node leads the meta group, it proposes the update
    /// itself. No other node could commit the update, because the leader still reaches its
    /// followers and so stays leader, while the followers cannot reach it.
    async fn announce(&self, node: &Node) {
        let meta = node.meta();
        let about = self.resolve_join_info().await;
        let own = self.newcomer(&about);
        // Limit the wait for the cluster state, because the meta group may have no quorum until the
        // peers learn this node's address.
        let _ = timeout(PAUSE, meta.changed(0)).await;

        let mut was_listed = false;
        loop {
            let version = meta.version();
            let state = meta.state();
            let known = state.as_ref().and_then(|state| state.members.get(&own.name));
            let known =
                known.map(|known| (&known.address, known.weight, &known.zone, &known.program));
            let now = (&own.address, own.weight, &own.zone, &own.program);
            if known == Some(now) || known.is_none() && was_listed {
                was_listed = true;
                // This copy of the state may be stale, so check again after the next change.
                meta.changed(version).await;
                continue;
            }

            tokio::select! {
                joined = join(&self.local, &self.seeds, &about) => match joined {
                    Ok(joined) => {
                        self.local.set_addresses(joined.addresses);
                        was_listed = true;
                        // Wait for the local copy of the state to catch up before comparing again.
                        let _ = timeout(PAUSE, meta.changed(version)).await;
                        continue;
                    }
                    Err(refusal) => {
                        return tracing::error!("the cluster rejected this node's request to register its address, weight, zone and release: {refusal}");
                    }
                },
                () = is_led_here(meta) => {}
            }

            if let Err(error) = meta.change(|state| state.admit(own.clone())).await {
                tracing::debug!(%error, "cannot announce this node to the cluster yet");
                sleep(PAUSE).await;
            }
        }
    }

    fn newcomer(&self, about: &JoinInfo) -> JoiningNode {
        let who = self.local.who();
        let address = about.address.parse::<Endpoint>();
        JoiningNode {
            name: who.node.clone(),
            incarnation: who.incarnation,
            // Normalize the address to the form that the cluster state stores.
            address: address.map_or_else(|_| about.address.clone(), |it| it.to_string()),
            weight: Weight(about.weight),
            zone: about.zone.clone().map(Zone),
            program: Some(about.program.clone()),
            lost_meta: None,
            returns: false,
        }
    }
}

/// Returns the initial state of a newly formed cluster, with one unsplit shard if `layout` is
/// `None`. This node's address is `address`, unless `kvstore.cluster.members` specifies another.
pub(super) fn first_state(
    config: &Config,
    formed: &ClusterIdentity,
    address: &str,
    layout: Option<ShardGroups>,
    is_etcd_mode: bool,
    has_default_factor: bool,
) -> ClusterState {
    let address_of = |name: &NodeName| {
        let member = config.cluster.members.iter().find(|member| member.node == name.0);
        let own = if config.node.id == name.0 { address } else { "" };
        member.map_or(own, |member| &member.address).to_owned()
    };
    let founder = |(name, incarnation): (&NodeName, &Incarnation)| JoiningNode {
        name: name.clone(),
        incarnation: *incarnation,
        address: address_of(name),
        weight: Weight::USUAL,
        zone: None,
        program: (config.node.id == name.0).then(|| Release::this(config.cluster.version_max)),
        lost_meta: None,
        returns: false,
    };

    let Config { hash_ring: ring, cluster, .. } = config;
    let settings = Settings {
        replication_factor: ring.replication_factor,
        virtual_nodes_per_node: ring.virtual_nodes_per_node,
        replace_after_seconds: cluster.replace_after.map_or(0, |after| after.as_secs()),
        ..Settings::default()
    };

    let founders = formed.members.iter().map(founder).collect();
    match layout {
        _ if is_etcd_mode && has_default_factor => {
            let replication_factor = automatic_factor(formed.members.len());
            let settings = Settings { replication_factor, ..settings };
            let mut state = ClusterState::found_etcd(founders, ring.shards, settings);
            state.set_automatic_factor(true);
            state
        }
        _ if is_etcd_mode => ClusterState::found_etcd(founders, ring.shards, settings),
        Some(layout) => ClusterState::found_with_groups(founders, ring.shards, layout, settings),
        None => ClusterState::found_whole(founders, ring.shards, settings),
    }
}

/// Returns the addresses of the nodes in `state`.
fn addresses(state: &ClusterState) -> Addresses {
    let mut addresses = Addresses::new();
    for (name, node) in &state.members {
        match node.address.parse() {
            Ok(endpoint) => _ = addresses.insert(name.clone(), endpoint),
            Err(why) => {
                tracing::warn!("node {name} cannot be reached at {}: {why}", node.address);
            }
        }
    }
    addresses
}

/// True if the host of a `HOST:PORT` address is a loopback host.
fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Waits until this node leads the meta group.
async fn is_led_here(meta: &Meta) {
    while !meta.is_led_here() {
        sleep(PAUSE).await;
    }
}

/// Handles join requests from other nodes.
pub(super) struct Admission {
    pub(super) node: Arc<Node>,
    pub(super) local: Arc<LocalPeer>,
    /// Whether a node with a wiped data directory may reuse its id without operator approval.
    pub(super) renew: Renew,
}

impl AdmissionHandler for Admission {
    fn admit(
        &self,
        newcomer: JoiningNode,
    ) -> BoxFuture<'static, Result<AdmissionResult, PeerRejection>> {
        let node = Arc::clone(&self.node);
        let name = newcomer.name.clone();

        // Record a member's new address right away. Updating the cluster state needs a quorum, and
        // the quorum may depend on this address.
        if let MembershipState::Formed(formed) = self.local.standing()
            && formed.members.get(&name) == Some(&newcomer.incarnation)
            && let Ok(endpoint) = newcomer.address.parse()
        {
            self.local.names_itself(&name, endpoint);
        }

        let renew = self.renew;
        Box::pin(async move {
            let mut is_wiped = false;
            let mut suggests_renewal = false;
            let admitted = node.meta().change(|state| {
                let known = state.members.get(&name).map(|known| known.incarnation);
                is_wiped = known.is_some_and(|known| known != newcomer.incarnation);
                if is_wiped && renew == Renew::Auto {
                    state.renew(&name)?;
                }
                suggests_renewal = needs_renewal(state, &newcomer);
                state.admit(newcomer.clone())?;

                let members = state.members.iter();
                let members = members
                    .map(|(name, node)| (name.clone(), (node.incarnation, node.address.clone())));
                let meta_replica = state.members.get(&name).map_or(0, |node| node.meta);
                let members: BTreeMap<_, _> = members.collect();
                Ok(AdmissionResult { revision: state.revision, members, meta_replica })
            });

            admitted.await.map_err(|error| {
                let reason = match error.reason() {
                    Reason::FailedPrecondition if is_wiped => peers::Reason::AnotherIncarnation,
                    Reason::FailedPrecondition => peers::Reason::NotAdmitted,
                    _ => peers::Reason::NotReady,
                };

                let mut message = error.message().to_owned();
                // Add this node's address as `--endpoint` to the suggested `kvstore node renew`
                // command, because the node that is waiting to join cannot serve that command.
                let state = node.meta().state();
                let here = state.as_ref().and_then(|state| state.members.get(node.name()));
                if let Some(here) = here
                    && suggests_renewal
                {
                    message = format!("{message} --endpoint {}", here.address);
                }
                PeerRejection { reason, message }
            })
        })
    }
}
