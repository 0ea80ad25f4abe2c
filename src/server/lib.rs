//! The server: builds a node's components, spawns its long-lived tasks, and shuts them down in
//! order.
//!
//! Startup opens the storage, then the ports, and then reports readiness. A failure at any step
//! aborts startup with a single error and leaves nothing running.
//!
//! `shutdown` describes the steps of a shutdown and their deadlines.

pub mod admin;
#[cfg(test)]
mod alarm_tests;
mod bootstrap;
mod checks;
mod cluster;
mod encryption;
mod etcd;
mod full_disk;
mod identity;
mod kubernetes;
mod log;
mod membership;
mod migration;
pub mod monitoring;
mod populate;
mod ports;
mod process;
mod recover;
mod recovered_settings;
mod restore;
mod secret_file;
mod sharding;
mod shutdown;
mod staging;
mod storage;
#[cfg(test)]
#[path = "../../tests/harness/ports.rs"]
mod test_ports;
mod unused;
mod weak_secrets;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use kvstore_api::connections::connection::Protocol;
use kvstore_api::connections::listen::{self, Listener, Shared};
use kvstore_api::connections::peer_streams::PeerStreamAcceptor;
use kvstore_api::connections::tls::Tls;
use kvstore_api::connections::traces::{self, Exporter};
use kvstore_api::connections::workers::{Threads, Workers};
use kvstore_api::{self as api, Api, InFlight, NodeContext, TraceLayer, Web};
use kvstore_config::{Config, NodeSettings};
use kvstore_core::telemetry::{Health, Metrics};
use kvstore_core::types::RequestLimits;
use kvstore_db::tasks::{spawn, spawn_blocking};
use kvstore_net::proto::admin::ConfigValue;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use self::encryption::{encrypted_paths, open_offline, read_keyring};
pub use self::etcd::resolve_etcd_mode;
use self::etcd::{EtcdHandle, EtcdServer};
pub use self::identity::FILE as IDENTITY;
pub use self::kubernetes::run_controller;
pub use self::process::{
    FILES_BESIDE_TABLES, NO_RESTART_HELPS, ProcessOptions, StartupEvent, raise_open_files,
    run_node, run_node_with,
};
pub use self::recover::{RecoveryReport, SurvivingCluster, recover_cluster};
pub use self::restore::restore_node;
use self::storage::Storage;
use crate::admin::{AdminApi, Operations};
use crate::monitoring::monitor::Monitor;
use crate::monitoring::{actuator, metrics, resource_metrics};

/// An error that prevents a node from starting, running or stopping cleanly.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A port cannot be opened.
    #[error("cannot listen for {name} on {address}: {source}")]
    Listen {
        /// The port's name.
        name: &'static str,
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// A file cannot be read or written.
    #[error("cannot {operation} {}: {source}", path.display())]
    File {
        /// The failed operation.
        operation: &'static str,
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The data directory or backup belongs to another configuration, or is corrupt.
    #[error("{0}")]
    Foreign(String),
    /// Another process has locked the data directory.
    #[error("{0}")]
    InUse(String),
    /// The disk or a component failed while the node was running.
    #[error(
        "{0}; this node transfers leadership and exits; restart it to recover from the data on disk"
    )]
    Broken(String),
    /// The storage engine cannot be opened, flushed or closed.
    #[error("storage: {0}")]
    Storage(String),
    /// The configuration asks for something that this build does not support.
    #[error("{0}")]
    Unsupported(String),
    /// The log cannot be written.
    #[error("cannot open the log file: {0}")]
    Log(io::Error),
    /// A thread or signal handler cannot be created.
    #[error("cannot create a thread or signal handler: {0}")]
    Thread(io::Error),
}

impl Error {
    fn file(operation: &'static str, path: &Path, source: io::Error) -> Self {
        Self::File { operation, path: path.to_owned(), source }
    }
}

/// A running node. Dropping it without [`Server::stop`] leaves tasks running until the runtime
/// ends.
pub struct Server {
    /// The address that serves HTTP.
    pub http_address: SocketAddr,
    /// The address that serves gRPC, or `None` if gRPC is disabled.
    pub grpc_address: Option<SocketAddr>,
    etcd: EtcdHandle,
    config: Config,
    health: Arc<Health>,
    api: Api,
    storage: Storage,
    ports: Vec<JoinHandle<()>>,
    workers: Arc<Workers>,
    tasks: Vec<JoinHandle<()>>,
    /// Exports traces, if a collector is configured.
    exporter: Option<Exporter>,
    /// The task that joins the cluster. Set until it has completed.
    joining: Option<JoinHandle<Result<(), Error>>>,
    stopping: CancellationToken,
}

impl Server {
    /// Starts a node. A standalone node is ready when this returns. Other nodes must first join
    /// their cluster: see [`Self::joined`].
    ///
    /// # Errors
    ///
    /// See [`enum@Error`]. Nothing is left running.
    pub fn start(
        settings: &NodeSettings,
        metrics: Arc<Metrics>,
    ) -> BoxFuture<'_, Result<Self, Error>> {
        // Boxed, because a program that awaited an `async fn` would compile the whole server again.
        Box::pin(Self::open_and_listen(settings, metrics))
    }

    async fn open_and_listen(
        settings: &NodeSettings,
        metrics: Arc<Metrics>,
    ) -> Result<Self, Error> {
        // Check before writing anything, so that a failed start leaves no directory behind.
        let settings = &Arc::new(resolve_etcd_mode(settings)?);
        ports::check(settings)?;
        let config = settings.config.clone();
        let tls = Tls::open(settings, &metrics).map_err(Error::Unsupported)?;
        migration::check_full_stop(settings, tls.as_deref()).await?;
        let (tracer, exporter) = traces::start(&config, &metrics).map_err(Error::Unsupported)?;

        let stopping = CancellationToken::new();
        let mut storage = open_storage(Arc::clone(settings), stopping.clone()).await?;
        if let Some(tls) = &tls {
            secure(&storage, tls, &metrics);
        }
        let secret_file = storage.cluster.open_secret_file();
        storage.cluster.service().trace_with(tracer.clone());
        let traced = TraceLayer(tracer);

        let (http, grpc) = bind(&config).await?;
        let etcd = etcd::bind(settings).await?;

        let health = Arc::new(Health::new());
        checks::register(&health, &storage, &config, &stopping);
        let most = &config.limits;
        let in_flight =
            InFlight::new(most.in_flight_requests, most.in_flight_size, stopping.clone());
        let components = storage.cluster.components(storage.data.clone());
        resource_metrics::watch(&metrics, &health, &components, &in_flight, &config);
        let secrets = weak_secrets::check(settings, secret_file.clone());
        let monitor = Monitor::new(&config, &components, tls.as_ref(), secrets, &health, &metrics);
        metrics::watch(&metrics, &health, &components);

        let grpc_port = grpc.as_ref().map_or(http.address.port(), |grpc| grpc.address.port());
        let api = Api::new(
            storage.router.clone(),
            limits(&config),
            Arc::clone(&metrics),
            node(settings, &storage),
            Arc::new(storage.cluster.view()),
            stopping.clone(),
        );
        let operations = Operations {
            health: Arc::clone(&health),
            config: config_values(settings),
            backups: config.backup.dir.clone(),
            agent: storage.cluster.agent(),
            observer: storage.cluster.observer(),
        };

        let routes = admin::grpc_routes(&api, AdminApi::for_api(api.clone(), operations));
        let actuator = actuator_routes(&config, &metrics, &health, &storage);
        let web = api::http_router(&api, routes.clone(), actuator);
        let web = Web::new(web, &api.gate(), &in_flight, &config.cors, &config.node.host);

        let workers = start_workers(&storage)?;
        let shared = Shared {
            connections: listen::connection_budget(config.http2.connections_max),
            in_flight,
            workers: Arc::clone(&workers),
            stopping: stopping.clone(),
            tls: tls.clone(),
            held: metrics.held.clone(),
            lanes: PeerStreamAcceptor {
                service: storage.cluster.service(),
                runtime: Handle::current(),
            },
        };

        // The etcd port starts first, because it puts the API into etcd mode.
        let (etcd, etcd_port) =
            EtcdServer::new(settings, &api, &health, &storage, &traced, &shared).start(etcd);

        let http_address = http.address;
        let grpc_address = grpc.as_ref().map(|grpc| grpc.address);
        let protocol = |http1| Protocol::new(http1, &config, api.traffic_gate());
        let mut ports =
            vec![etcd_port, http.serve_http(web, traced.clone(), protocol(true), &shared)];
        ports.extend(
            grpc.map(|grpc| grpc.serve_grpc(&api, routes, traced, protocol(false), &shared)),
        );

        let mut tasks = storage.start_tasks(settings, metrics, &stopping);
        tasks.push(spawn(monitor.run(stopping.clone())));
        tasks.push(spawn(api.clone().follow_node_health()));
        tasks.extend(tls.map(|tls| spawn(tls.watch(stopping.clone()))));
        tasks.extend(secret_file.map(|file| spawn(file.watch(stopping.clone()))));

        let joining = spawn(Arc::clone(&storage.cluster).join(grpc_port));
        let is_standalone = storage.cluster.is_standalone();
        let mut server = Self {
            http_address,
            grpc_address,
            etcd,
            config,
            health,
            api,
            storage,
            ports,
            workers,
            tasks,
            exporter,
            joining: Some(joining),
            stopping,
        };
        if is_standalone && let Err(error) = server.joined().await {
            // Ignore a shutdown error, because nothing has been stored yet.
            let _ = server.stop().await;
            return Err(error);
        }
        Ok(server)
    }

    /// Waits until the node has joined its cluster. Returns immediately for a standalone node.
    ///
    /// # Errors
    ///
    /// When the configuration prevents the node from being a member. Call [`Self::stop`] then.
    pub async fn joined(&mut self) -> Result<(), Error> {
        let Some(joining) = &mut self.joining else { return Ok(()) };
        let joined = joining.await;
        // Clear the task handle even on failure, because `stop` must not await a finished task
        // again.
        self.joining = None;
        let joined = joined.unwrap_or_else(|error| Err(Error::Storage(error.to_string())));
        joined.map_err(|error| full_disk::explain(error, &self.config))?;
        if let Some(node) = self.storage.cluster.node() {
            if self.storage.cluster.is_standalone() {
                // A standalone node needs no quorum, so its first client can already list it.
                Box::pin(self.etcd.publish(node)).await;
            }

            let publishing = self.etcd.clone().keep_published(Arc::clone(node));
            let stopping = self.stopping.clone();
            self.tasks.push(spawn(async move {
                let _ = stopping.run_until_cancelled(publishing).await;
            }));
        }
        self.health.set_accepting(true);

        let cluster = Arc::clone(&self.storage.cluster);
        let workers = Arc::clone(&self.workers);
        let stopping = self.stopping.clone();
        self.tasks.push(spawn(async move {
            let threads = Threads::new();
            let share = |has_peers: bool| {
                let clustered = threads.serving_in_cluster();
                workers.share(if has_peers { clustered } else { threads.serving });
            };
            let _ = stopping.run_until_cancelled(cluster.watch_has_peers(share)).await;
        }));

        let cluster = Arc::clone(&self.storage.cluster);
        let api = self.api.clone();
        let stopping = self.stopping.clone();
        self.tasks.push(spawn(async move {
            if let Some(why) = stopping.run_until_cancelled(cluster.gone()).await {
                tracing::warn!("{why}");
                api.close();
            }
        }));
        Ok(())
    }
}

/// Opens the HTTP port, and the gRPC port unless it is disabled.
async fn bind(config: &Config) -> Result<(Listener, Option<Listener>), Error> {
    let open = async |name, port| {
        let address = SocketAddr::new(config.server.address, port);
        Listener::bind(address).await.map_err(|source| Error::Listen { name, address, source })
    };

    let http = open("HTTP", config.server.port).await?;
    if !config.grpc.enabled {
        return Ok((http, None));
    }

    let grpc = open("gRPC", config.grpc.port).await?;
    Ok((http, Some(grpc)))
}

/// Starts the threads that serve connections.
fn start_workers(storage: &Storage) -> Result<Arc<Workers>, Error> {
    let workers = Workers::start(Threads::new().serving).map_err(Error::Thread)?;
    if !storage.cluster.is_standalone() {
        // Limit the number of serving threads now instead of after joining, because clients may
        // open long-lived connections before the node has joined.
        workers.share(Threads::new().serving_in_cluster());
    }
    Ok(Arc::new(workers))
}

/// Opens the data directory on a blocking thread.
async fn open_storage(
    settings: Arc<NodeSettings>,
    stopping: CancellationToken,
) -> Result<Storage, Error> {
    let open = move || {
        Storage::open(&settings, &stopping)
            .map_err(|error| full_disk::explain(error, &settings.config))
    };
    spawn_blocking(open).await.unwrap_or_else(|error| Err(Error::Storage(error.to_string())))
}

/// Configures peer TLS and client authentication from the security directory, including reloads.
fn secure(storage: &Storage, tls: &Tls, metrics: &Metrics) {
    tls.start_saving();
    storage.cluster.secure_with(Arc::clone(tls.security()));
    let access = storage.cluster.access();
    resource_metrics::watch_users(metrics, Arc::clone(&access));
    tls.authenticate(access);
}

/// Returns the node information that the API needs.
fn node(settings: &NodeSettings, storage: &Storage) -> NodeContext {
    let config = &settings.config;
    NodeContext {
        id: config.node.id.clone(),
        started: Instant::now(),
        environment: Arc::clone(&storage.environment),
        data: storage.data.clone(),
        access: storage.cluster.access(),
        slow: config.slow,
        forbids_plaintext_backups: encryption::forbids_plaintext_backups(settings),
    }
}

fn limits(config: &Config) -> RequestLimits {
    let limits = &config.limits;
    RequestLimits {
        key_bytes: limits.key_size,
        value_bytes: limits.value_size,
        batch_entries: limits.batch_entries,
        batch_bytes: limits.batch_size,
        page_items_default: limits.page_items_default,
        page_items: limits.page_items,
        page_bytes: limits.page_size,
        request_bytes: limits.request_size,
        session_operations: limits.session_operations,
        session_bytes: limits.session_size,
        watchers: limits.watchers,
        deadline_default: limits.deadline_default,
        deadline_max: limits.deadline_max,
        leases: config.raft.leases,
    }
}

fn config_values(settings: &NodeSettings) -> Vec<ConfigValue> {
    let value = |setting: &kvstore_config::Setting| ConfigValue {
        key: setting.key.clone(),
        value: setting.value.clone(),
        origin: setting.origin.to_string(),
    };
    settings.listing.iter().map(value).collect()
}

fn actuator_routes(
    config: &Config,
    metrics: &Arc<Metrics>,
    health: &Arc<Health>,
    storage: &Storage,
) -> axum::Router {
    let info = actuator::Info {
        node: config.node.id.clone(),
        host: config.node.host.clone(),
        engine: config.storage.engine.as_str().to_owned(),
        shards: config.hash_ring.shards,
        limits: limits(config),
    };

    let store = storage.router.clone();
    actuator::router_for_store(Arc::clone(metrics), Arc::clone(health), info, store)
}
