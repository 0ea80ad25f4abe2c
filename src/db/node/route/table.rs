//! A node's routes to the shards of all generations.
//!
//! The routes of generation 0 exist from the start, and the router finds all later routes through
//! them. A later route is created for a local replica at startup, or when a cluster state names its
//! layout. Routes are never removed, because the router lends them out without a reference count.
//! A **retired** route has no task, and only redirects or rejects commands (`redirect.rs`).
//!
//! # Invariants
//!
//! * Every local replica has a route, even if the node's state is older than the replica.
//! * The routes of both layouts of a state are ready before that state becomes visible.
//! * A route is retired only after a later layout is current, and stays retired.
//! * A route references only the routes of later layouts, so there is no reference cycle.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use kvstore_core::cluster::{ClusterState, ShardGroups, SwitchRecord};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::ShardRoute;
use super::append_only::{AppendOnlyMap, PerGeneration};
use super::pacer::Pacers;
use super::redirect::{Handover, Redirect};
use crate::node::Host;
use crate::raft::health::HealthTable;
use crate::raft::replica::{ReadScheduler, Settings};
use crate::raft::types::GroupId;

/// The layouts of one cluster state.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Layouts {
    current: ShardGroups,
    next: Option<ShardGroups>,
}

/// The layouts that a node has seen. Every request reads the latest, which writes no shared memory.
#[derive(Default)]
struct LayoutHistory {
    /// Numbered from 1.
    versions: AppendOnlyMap<Layouts>,
    latest: AtomicU32,
    /// The switches that lead to the latest layout. They are stored before that layout is published.
    switches: ArcSwap<Vec<Arc<SwitchRecord>>>,
}

impl LayoutHistory {
    #[inline]
    fn latest(&self) -> Option<&Layouts> {
        self.versions.get(self.latest.load(Ordering::Acquire))
    }

    /// Calls must not overlap.
    fn publish(&self, layouts: Layouts) {
        let version = self.latest.load(Ordering::Acquire) + 1;
        self.versions.get_or_init(version, || layouts);
        self.latest.store(version, Ordering::Release);
    }
}

/// The routes of one generation above 0.
#[derive(Default)]
struct GenerationRoutes {
    by_position: AppendOnlyMap<Arc<ShardRoute>>,
    /// All routes, once a cluster state has named the layout.
    layout: OnceLock<Box<[Arc<ShardRoute>]>>,
}

type LaterRoutes = PerGeneration<Box<GenerationRoutes>>;

/// The parts of the table that a route shares.
pub(super) struct TableHandle {
    history: Arc<LayoutHistory>,
    /// `None` in the later routes themselves, which would otherwise never be freed.
    later: Option<Arc<LaterRoutes>>,
}

/// Creates, configures and retires a node's shard routes.
pub(in crate::node) struct RouteTable {
    generation_0: Vec<Arc<ShardRoute>>,
    later: Arc<LaterRoutes>,
    history: Arc<LayoutHistory>,
    /// True once the node stops. The lock also serializes the changes of the table.
    is_stopped: Mutex<bool>,
    settings: Settings,
    health: Arc<HealthTable>,
    pacers: Arc<Pacers>,
    read_scheduler: Arc<ReadScheduler>,
    /// Runs the routes' tasks. A state may be loaded on any thread, such as that of a connection.
    runtime: Handle,
}

impl RouteTable {
    /// Activates the routes of generation 0, of the local replicas `held`, and of the meta group.
    pub(in crate::node) fn start(
        generation_0: Vec<Arc<ShardRoute>>,
        held: impl Iterator<Item = GroupId>,
        meta: &Arc<ShardRoute>,
        settings: &Settings,
        health: Arc<HealthTable>,
    ) -> Self {
        let table = Self {
            generation_0,
            later: Arc::default(),
            history: Arc::default(),
            is_stopped: Mutex::new(false),
            settings: settings.clone(),
            health,
            pacers: Arc::default(),
            read_scheduler: ReadScheduler::start(settings),
            runtime: Handle::current(),
        };

        for route in &table.generation_0 {
            table.connect(route, Some(Arc::clone(&table.later)));
        }
        for group in held {
            let id = ShardId(group.0);
            if group != GroupId::META && id.generation() > 0 {
                table.get_or_create(id);
            }
        }

        meta.set_health_table(&table.health);
        meta.activate(settings, Arc::clone(&table.pacers));
        table
    }

    pub(in crate::node) fn generation_0(&self) -> &[Arc<ShardRoute>] {
        &self.generation_0
    }

    pub(in crate::node) fn get(&self, id: ShardId) -> Option<&Arc<ShardRoute>> {
        match id.generation() {
            0 => self.generation_0.get(id.0 as usize),
            generation => self.later.get(generation)?.by_position.get(id.position()),
        }
    }

    /// Returns all routes, including the retired routes.
    pub(in crate::node) fn all(&self) -> Vec<&Arc<ShardRoute>> {
        let later = self.later.values().flat_map(|routes| routes.by_position.values());
        self.generation_0.iter().chain(later).collect()
    }

    /// Prevents the creation of further routes, whose tasks would outlive the node.
    pub(in crate::node) fn stop(&self) {
        *self.is_stopped.lock() = true;
    }

    /// Brings the routes up to date with `state`, which must be newer than all earlier states. Any
    /// number of switches may lie in between.
    ///
    /// # Errors
    ///
    /// NOT_SERVING if the node has stopped.
    pub(in crate::node) fn apply(&self, state: &ClusterState) -> Result<()> {
        let is_stopped = self.is_stopped.lock();
        if *is_stopped {
            return Err(Error::new(Reason::NotServing, "the node is stopping"));
        }
        let _runtime = self.runtime.enter();

        let layouts = Layouts { current: state.current_groups(), next: state.next_groups() };
        for groups in std::iter::once(layouts.current).chain(layouts.next) {
            for route in self.get_or_create_layout(groups) {
                route.configure(state);
            }
        }

        if self.history.latest() != Some(&layouts) {
            let switches = state.switches().iter().cloned().map(Arc::new).collect();
            self.history.switches.store(Arc::new(switches));
            self.change_layouts(layouts, state.unsplit_id());
        }

        // The router reads node-wide settings from these routes, even if they are not in use.
        for route in &self.generation_0 {
            route.configure(state);
        }
        Ok(())
    }

    /// Publishes `layouts`, and retires the routes of all earlier and cancelled layouts.
    fn change_layouts(&self, layouts: Layouts, initial: ShardId) {
        let current = layouts.current;
        let is_switch = self.history.latest().is_none_or(|known| known.current != current);
        if is_switch {
            self.switch(layouts, initial);
        } else {
            self.history.publish(layouts);
        }

        // A generation that no state has named yet may still become current.
        let named = self.later.values().filter_map(|routes| routes.layout.get());
        for route in named.flatten() {
            let is_in_use = current.contains(route.shard_id()) || route.is_target();
            if !is_in_use && !route.was_split() {
                route.retire(Redirect::default());
            }
        }
    }

    /// Also updates the routes that are already retired, so that a redirection takes a single hop.
    fn switch(&self, layouts: Layouts, initial: ShardId) {
        let current = layouts.current;
        let is_replaced = |id: ShardId| {
            id.generation() < current.generation() || id == initial && !current.contains(id)
        };
        let sources: Vec<_> =
            self.all().into_iter().filter(|route| is_replaced(route.shard_id())).cloned().collect();
        let targets: Arc<[_]> = self.layout(current).into();

        let handover = Handover::begin(sources.clone(), Arc::clone(&targets));
        self.read_scheduler.set_enabled(targets.len() > 1);
        self.history.publish(layouts);

        for source in sources {
            let id = source.shard_id();
            let siblings = layout_of(&self.later, id.generation());
            source.retire(Redirect {
                targets: Arc::clone(&targets),
                key_groups: current.layout.key_groups,
                has_whole_batches: id == initial || siblings.is_some_and(|it| it.len() == 1),
            });
        }
        handover.finish_within(self.settings.election_timeout / 2);
    }

    fn layout(&self, groups: ShardGroups) -> &[Arc<ShardRoute>] {
        let first = groups.first as usize;
        let routes = match groups.generation() {
            0 => self.generation_0.get(first..first + groups.layout.shards as usize),
            generation => layout_of(&self.later, generation),
        };
        routes.unwrap_or_default()
    }

    fn get_or_create_layout(&self, groups: ShardGroups) -> &[Arc<ShardRoute>] {
        if groups.generation() == 0 {
            return self.layout(groups);
        }

        let create = || groups.ids().map(|id| Arc::clone(self.get_or_create(id))).collect();
        let generation = self.later.get_or_init(groups.generation(), Box::default);
        let routes = generation.layout.get_or_init(create);
        assert_eq!(routes.len(), groups.layout.shards as usize, "a generation has one layout");
        routes
    }

    fn get_or_create(&self, id: ShardId) -> &Arc<ShardRoute> {
        let generation = self.later.get_or_init(id.generation(), Box::default);
        generation.by_position.get_or_init(id.position(), || {
            let route = ShardRoute::new(GroupId(id.0));
            self.connect(&route, None);
            route
        })
    }

    /// Connects a shard's route to the node, and starts its task.
    fn connect(&self, route: &Arc<ShardRoute>, later: Option<Arc<LaterRoutes>>) {
        route.table.get_or_init(|| TableHandle { history: Arc::clone(&self.history), later });
        route.read_scheduler.get_or_init(|| Arc::clone(&self.read_scheduler));
        route.set_health_table(&self.health);
        route.activate(&self.settings, Arc::clone(&self.pacers));
    }
}

fn layout_of(later: &LaterRoutes, generation: u32) -> Option<&[Arc<ShardRoute>]> {
    later.get(generation)?.layout.get().map(AsRef::as_ref)
}

impl ShardRoute {
    const fn shard_id(&self) -> ShardId {
        ShardId(self.id.0)
    }

    #[inline]
    fn layouts(&self) -> Option<&Layouts> {
        self.table.get()?.history.latest()
    }

    /// Returns the layouts and positions of a past switch. The record's age is not kept up to date.
    pub(crate) fn find_switch(
        &self,
        is_wanted: impl Fn(&SwitchRecord) -> bool,
    ) -> Option<Arc<SwitchRecord>> {
        self.table.get()?.history.switches.load().iter().find(|record| is_wanted(record)).cloned()
    }

    /// True if the shard belongs to the next layout, and therefore serves no clients yet.
    pub(in crate::node) fn is_target(&self) -> bool {
        self.next_groups().is_some_and(|next| next.contains(self.shard_id()))
    }

    /// Copies the parts of the cluster state that requests need.
    fn configure(&self, state: &ClusterState) {
        let voters = state.shard(self.shard_id()).map(|shard| &shard.voters);
        if voters.is_none_or(|voters| *self.replicas() != *voters) {
            self.replicas.store(Arc::new(voters.cloned().unwrap_or_default()));
        }
        if state.next_groups().is_some_and(|next| next.contains(self.shard_id())) {
            self.copy_attempt_max.store(state.switch_number(), Ordering::Relaxed);
        }

        self.set_indexes(state.indexes());
    }

    /// Passes all queued and future commands to `redirect`, and lets the route's task end.
    fn retire(&self, redirect: Redirect) {
        self.is_retired.store(true, Ordering::Release);
        if let Some(active) = self.active.get() {
            active.queue.redirect(redirect);
        }
        self.retirement.notify_waiters();

        self.replicas.store(Arc::default());
        if self.shard_id().generation() > 0 {
            self.indexes.store(Arc::default());
        }
    }

    /// Returns the layout that owns the keys, or `None` until the node has a cluster state.
    #[inline]
    pub fn current_groups(&self) -> Option<ShardGroups> {
        Some(self.layouts()?.current)
    }

    /// Returns the targets of the resharding that this node knows to be running.
    pub fn next_groups(&self) -> Option<ShardGroups> {
        self.layouts()?.next
    }

    /// Returns the routes of a generation above 0 by position, if a state of this node has named it.
    /// Only a route of generation 0 can look them up.
    pub fn routes_of(&self, generation: u32) -> Option<&[Arc<ShardRoute>]> {
        layout_of(self.table.get()?.later.as_ref()?, generation)
    }

    /// True if a request should expect a switch. This is only a hint, because a node can learn of a
    /// resharding and of its switch in the same update.
    pub fn may_retire(&self) -> bool {
        self.layouts().is_none_or(|Layouts { current, next }| {
            next.is_some() || current.is_initial() || !current.contains(self.shard_id())
        })
    }

    /// Waits until the route is retired.
    pub async fn retired(&self) {
        let retirement = self.retirement.notified();
        if !self.was_split() {
            retirement.await;
        }
    }

    /// True if the local replica is receiving a backup. False for a follower that merely has not applied
    /// the end of a resharding that this node has observed.
    pub fn is_restoring(&self) -> bool {
        let copy = self.local_replica().and_then(|replica| replica.state().copying());
        let attempt_max = self.copy_attempt_max.load(Ordering::Relaxed);
        copy.is_some_and(|it| it.parts.is_some() && !(1..=attempt_max).contains(&it.attempt))
    }
}

impl Host {
    /// Returns the routes of a layout by position. Empty if no state of this node has named it.
    pub fn routes_of(&self, groups: ShardGroups) -> &[Arc<ShardRoute>] {
        self.routes.layout(groups)
    }

    /// Returns the routes of the current layout by position. Empty until the node has a state.
    pub fn current_routes(&self) -> &[Arc<ShardRoute>] {
        self.routes.history.latest().map_or_default(|it| self.routes.layout(it.current))
    }

    /// Returns the routes of the current and the next layout, and of all other local replicas.
    pub fn shard_routes(&self) -> std::vec::IntoIter<&Arc<ShardRoute>> {
        let mut routes = Vec::new();
        if let Some(layouts) = self.routes.history.latest() {
            routes.extend(self.routes.layout(layouts.current));
            routes.extend(layouts.next.into_iter().flat_map(|next| self.routes.layout(next)));
        }
        routes.extend(self.replicas().iter().filter_map(|replica| self.route(replica.group())));

        routes.sort_by_key(|route| route.id);
        routes.dedup_by_key(|route| route.id);
        routes.into_iter()
    }
}
