//! Runs a node as a process: sets up logging, the runtime and signal handling.

mod signals;
mod startup;
mod watchdog;

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::try_join;
use kvstore_api::connections::workers::Threads;
use kvstore_config::{LogFormat, LogLevel, Logging, NodeSettings, SyncMode};
use kvstore_core::telemetry::{LogOptions, Metrics, logs};
use kvstore_core::types::ShardId;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use sd_notify::NotifyState;
use tokio::runtime;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::level_filters::LevelFilter;

use self::watchdog::Watchdog;
use super::shutdown::{drain_timeout, time_limit};
use super::{Error, Server};

/// How long an idle thread of the blocking pool lives.
///
/// A thread that has been a worker during a burst of writes owns about 10 MiB of mimalloc's pages,
/// and releases them only when it becomes busy again or exits. With tokio's default of 10 s, several
/// such threads never exit, because they take turns at the node's periodic jobs.
const SPARE_THREAD_KEEP_ALIVE: Duration = Duration::from_secs(1);

/// File descriptors needed in addition to those for SSTables: connections, logs, and files being
/// written.
pub const FILES_BESIDE_TABLES: u64 = 500;

/// Exit code for failures that need operator action before a restart: the directory was wiped, the
/// node was removed from its cluster, or its configuration is invalid.
pub const NO_RESTART_HELPS: u8 = 4;

/// Exit code of a node that stopped because the state on its disk or in its memory may be wrong.
/// Restarting the node recovers from the data on disk.
const RESTART_HELPS: u8 = 5;

/// Time allowed for a failed node to transfer leadership and stop.
const GIVE_UP_WITHIN: Duration = Duration::from_secs(3);

/// The options of [`run_node_with`].
#[derive(Clone, Copy)]
pub struct ProcessOptions<'a> {
    /// Receives the steps of the startup.
    pub observe: &'a dyn Fn(StartupEvent),
    /// The time that running requests have to finish during a shutdown.
    pub drain_timeout: Duration,
}

/// A step of a node's startup.
#[derive(Debug, Clone, Copy)]
pub enum StartupEvent {
    /// From this point, a signal shuts the node down gracefully.
    HandlesSignals,
    /// The node serves requests.
    Ready {
        /// The address of the HTTP port.
        http: SocketAddr,
        /// The address of the gRPC port, if it is enabled.
        grpc: Option<SocketAddr>,
        /// The address of the etcd port, in etcd mode.
        etcd: Option<SocketAddr>,
    },
}

/// Runs a node in this process until SIGTERM, SIGINT or SIGQUIT, then shuts it down gracefully; see
/// `signals`.
///
/// # Errors
///
/// See [`enum@Error`].
pub fn run_node(settings: &NodeSettings) -> Result<(), Error> {
    run_node_with(
        settings,
        ProcessOptions { observe: &drop, drain_timeout: drain_timeout(&settings.config) },
    )
}

/// Like [`run_node`], for a command that supervises the node.
pub fn run_node_with(settings: &NodeSettings, options: ProcessOptions<'_>) -> Result<(), Error> {
    // Declared first, so that it stays armed while the runtime and the logger are dropped.
    let watchdog = Watchdog::start().map_err(Error::Thread)?;
    let log = logs::init(&log_options(&settings.config.logging)).map_err(Error::Log)?;
    // With N configured shards, the initial unsplit shard has id N, because its future child shards
    // use the ids 0 to N - 1.
    ShardId(settings.config.hash_ring.shards).declare_unsplit();
    let metrics = Arc::new(Metrics::new());
    log.watch(&metrics);

    let runtime = runtime::Builder::new_multi_thread()
        .worker_threads(Threads::new().main)
        .enable_all()
        .thread_name("serve")
        .thread_keep_alive(SPARE_THREAD_KEEP_ALIVE)
        .build()
        .map_err(Error::Thread)?;
    let stop = {
        let _context = runtime.enter();
        signals::handle(log.file().cloned(), watchdog.clone(), time_limit(&settings.config))
            .map_err(Error::Thread)?
    };
    (options.observe)(StartupEvent::HandlesSignals);

    for note in &settings.notes {
        tracing::info!("{note}");
    }
    for warning in &settings.warnings {
        tracing::warn!("{warning}");
    }
    allow_open_files(settings.config.storage.open_files_max as u64);

    let sync = settings.config.storage.sync;
    if sync != SyncMode::Always {
        tracing::warn!(
            "kvstore.storage.sync is {sync}: a power failure may lose acknowledged writes"
        );
    }

    let address = settings.config.server.address;
    if !address.is_loopback() && !settings.config.security.keeps_out() {
        tracing::warn!(
            "kvstore.cluster.insecure is true: anyone who can reach {address} can read and change everything on this node; set kvstore.security.dir to require authentication"
        );
    }

    runtime.block_on(serve(settings, metrics, stop, &watchdog, options))
}

/// Raises the limit of open files to the system's maximum, and returns the limit.
pub fn raise_open_files() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, ..limit };
    let allowed = if setrlimit(Resource::Nofile, raised).is_ok() { raised } else { limit };
    allowed.current.unwrap_or(u64::MAX)
}

/// Raises the open file limit. Warns if too few file descriptors would remain with the given number
/// of SSTables open.
fn allow_open_files(tables: u64) {
    let allowed = raise_open_files();
    if allowed < tables.saturating_add(FILES_BESIDE_TABLES) {
        tracing::warn!(
            "this process may open {allowed} files (ulimit -n), of which SSTables may use {tables} (kvstore.storage.open-files-max): connections may be refused"
        );
    }
}

async fn serve(
    settings: &NodeSettings,
    metrics: Arc<Metrics>,
    mut stop: watch::Receiver<bool>,
    watchdog: &Watchdog,
    options: ProcessOptions<'_>,
) -> Result<(), Error> {
    let mut server = Server::start(settings, metrics).await?;
    let startup = startup::complete(&server);

    let announce = |server: &Server, message: &str, shards: Option<u32>| {
        let config = &settings.config;
        tracing::info!(
            node = config.node.id,
            version = env!("CARGO_PKG_VERSION"),
            engine = config.storage.engine.as_str(),
            data_dir = %config.storage.data_dir.display(),
            shards,
            http = %server.http_address,
            grpc = server.grpc_address.map(tracing::field::display),
            etcd = server.etcd.address().map(tracing::field::display),
            "{message}"
        );
    };

    let mut broken = pin!(server.broken());
    let cluster = &settings.config.cluster;
    if !(cluster.members.is_empty() && cluster.join.is_empty()) {
        announce(&server, "waiting for the cluster", None);
    }
    tokio::select! {
        biased;
        () = wait_for_shutdown(&mut stop) => {}
        error = &mut broken => return give_up(server, error, watchdog).await,
        joined = try_join(server.joined(), startup.map(Ok)) => {
            if let Err(error) = joined {
                watchdog.arm(time_limit(&settings.config), error.exit_code());
                // Ignore a shutdown error, because nothing has been stored yet.
                let _ = server.stop().await;
                return Err(error);
            }

            // Only the log line waits for readiness without a time limit.
            let announce_readiness = async {
                startup::until_ready(&server).await;
                warn_of_single_copy(&server, settings);
                announce(&server, "ready", Some(server.storage.router.shard_count()));
                (options.observe)(StartupEvent::Ready { http: server.http_address, grpc: server.grpc_address, etcd: server.etcd.address() });
                std::future::pending().await
            };
            let failure = tokio::select! {
                biased;
                failure = announce_readiness => failure,
                () = wait_for_shutdown(&mut stop) => None,
                error = &mut broken => Some(error),
            };
            if let Some(error) = failure {
                return give_up(server, error, watchdog).await;
            }
        }
    }

    server.stop_with_drain_timeout(options.drain_timeout).await?;
    tracing::info!("stopped");
    Ok(())
}

/// Warns if a standalone node's settings ask for replicas, as the Spring Boot store's file does.
fn warn_of_single_copy(server: &Server, settings: &NodeSettings) {
    let factor = settings.config.hash_ring.replication_factor;
    let wants_replicas = factor > 1 && !settings.is_default("kvstore.hash-ring.replication-factor");
    if wants_replicas && server.storage.cluster.is_standalone() {
        tracing::warn!(
            "this node keeps one copy of the data, although kvstore.hash-ring.replication-factor is {factor}, because it is the only node; for more copies, start other nodes with kvstore.cluster.join"
        );
    }
}

/// Waits for a shutdown signal.
async fn wait_for_shutdown(stop: &mut watch::Receiver<bool>) {
    // This cannot fail, because the signal task never exits.
    let _ = stop.wait_for(|stop| *stop).await;
    notify_systemd(&[NotifyState::Stopping]);
}

/// Reports the node's state to systemd, if the unit has `Type=notify`.
fn notify_systemd(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}

/// Stops a node after a fatal error. Other nodes take over its shards. Writes that this node cannot
/// flush are safe on the other replicas.
async fn give_up(server: Server, error: Error, watchdog: &Watchdog) -> Result<(), Error> {
    if matches!(error, Error::Broken(_)) {
        tracing::error!("{error}");
    }
    watchdog.arm(time_limit(&server.config).min(2 * GIVE_UP_WITHIN), error.exit_code());
    let _ = timeout(GIVE_UP_WITHIN, server.stop()).await;
    Err(error)
}

impl Error {
    /// Returns the exit code for this error: [`NO_RESTART_HELPS`], [`RESTART_HELPS`], or 1.
    pub const fn exit_code(&self) -> u8 {
        match self {
            Self::Foreign(_) | Self::Unsupported(_) => NO_RESTART_HELPS,
            Self::Broken(_) => RESTART_HELPS,
            _ => 1,
        }
    }
}

fn log_options(logging: &Logging) -> LogOptions {
    LogOptions {
        level: filter(logging.level),
        levels: logging
            .levels
            .iter()
            .map(|(logger, level)| (logger.clone(), filter(*level)))
            .collect(),
        json: logging.format == LogFormat::Json,
        file: logging.file.clone(),
        is_default_file: logging.is_default_file,
        rotation: (logging.max_size > 0)
            .then_some(logs::Rotation { bytes: logging.max_size, files: logging.max_history }),
        audit: logging.audit.clone(),
    }
}

const fn filter(level: LogLevel) -> LevelFilter {
    match level {
        LogLevel::Off => LevelFilter::OFF,
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    }
}
