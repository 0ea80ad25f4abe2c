//! Serves the etcd port of a node in etcd mode, and publishes the port's URL.
//!
//! A node that knows its mode at startup opens the port together with its other ports. A joining
//! node without any etcd setting learns the mode from the cluster state, and opens the port then.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kvstore_api::connections::connection::Protocol;
use kvstore_api::connections::listen::{Listener, Shared};
use kvstore_api::{Api, EtcdPort, TraceLayer};
use kvstore_config::{Engine, NodeSettings};
use kvstore_core::telemetry::Health;
use kvstore_db::node::Node;
use kvstore_db::tasks::spawn;
use kvstore_storage::util::fs::RealFileSystem;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::cluster::Cluster;
use super::identity::records_etcd_mode;
use super::storage::Storage;
use super::{Error, limits, ports};

/// The delay between attempts to publish the port's URL.
const PUBLISH_RETRY: Duration = Duration::from_millis(200);

/// Returns the settings with which the node starts, because a node that restarts inherits etcd mode
/// from its data directory. Writes nothing.
///
/// # Errors
///
/// When the settings contradict etcd mode, or configure the etcd port without that mode.
pub fn resolve_etcd_mode(settings: &NodeSettings) -> Result<NodeSettings, Error> {
    let config = &settings.config;
    let is_recorded = config.storage.engine != Engine::Memory
        && records_etcd_mode(&RealFileSystem, &config.storage.data_dir);
    if is_recorded || config.etcd.enabled {
        return in_etcd_mode(settings);
    }

    match settings.explicit_etcd_setting() {
        None => Ok(settings.clone()),
        // The cluster rejects this node unless it is in etcd mode.
        Some(_) if !config.cluster.join.is_empty() => in_etcd_mode(settings),
        Some(setting) => Err(Error::Unsupported(format!(
            "{}: {} has no effect without etcd mode; remove it, or create the cluster with --etcd (kvstore.etcd.enabled)",
            setting.origin, setting.key
        ))),
    }
}

fn in_etcd_mode(settings: &NodeSettings) -> Result<NodeSettings, Error> {
    settings.in_etcd_mode().map_err(|problems| {
        Error::Unsupported(format!(
            "this node's cluster is in etcd mode, which these settings contradict:\n{problems}"
        ))
    })
}

/// The open ports of etcd mode.
pub(super) struct EtcdListeners {
    clients: Listener,
    metrics: Option<Listener>,
}

/// Opens the etcd ports, if the node is in etcd mode.
pub(super) async fn bind(settings: &NodeSettings) -> Result<Option<EtcdListeners>, Error> {
    if settings.config.etcd.enabled { open(settings).await.map(Some) } else { Ok(None) }
}

async fn open(settings: &NodeSettings) -> Result<EtcdListeners, Error> {
    let address = SocketAddr::new(settings.config.server.address, settings.config.etcd.port);
    let clients = listen(ports::ETCD_NAME, address, ports::ETCD_KEY).await?;
    let metrics = match settings.config.etcd.metrics_address {
        Some(address) => Some(listen(ports::METRICS_NAME, address, ports::METRICS_KEY).await?),
        None => None,
    };
    Ok(EtcdListeners { clients, metrics })
}

async fn listen(
    name: &'static str,
    address: SocketAddr,
    key: &'static str,
) -> Result<Listener, Error> {
    let failed = |source| Error::Listen { name, address, source: ports::explained(source, key) };
    Listener::bind(address).await.map_err(failed)
}

/// Everything that is needed to serve the etcd port.
pub(super) struct EtcdServer {
    settings: NodeSettings,
    api: Api,
    health: Arc<Health>,
    cluster: Arc<Cluster>,
    traced: TraceLayer,
    shared: Shared,
}

impl EtcdServer {
    pub(super) fn new(
        settings: &NodeSettings,
        api: &Api,
        health: &Arc<Health>,
        storage: &Storage,
        traced: &TraceLayer,
        shared: &Shared,
    ) -> Self {
        Self {
            settings: settings.clone(),
            api: api.clone(),
            health: Arc::clone(health),
            cluster: Arc::clone(&storage.cluster),
            traced: traced.clone(),
            shared: shared.clone(),
        }
    }

    /// Serves `listeners`, or else waits until the node inherits etcd mode and opens the port then.
    /// The returned task ends when the port has drained at shutdown.
    pub(super) fn start(self, listeners: Option<EtcdListeners>) -> (EtcdHandle, JoinHandle<()>) {
        let (opened, address) = watch::channel(listeners.as_ref().map(|it| it.clients.address));
        let (failed, failure) = mpsc::channel(1);
        let handle = EtcdHandle {
            address,
            failure: Arc::new(Mutex::new(failure)),
            advertise_url: self.settings.config.etcd.advertise_url.clone(),
            scheme: if self.shared.tls.is_some() { "https" } else { "http" },
        };

        let task = match listeners {
            Some(listeners) => self.serve(listeners),
            None => spawn(async move {
                if let Err(error) = self.serve_once_inherited(opened).await {
                    // Sending fails only if the server has stopped.
                    let _ = failed.try_send(error);
                }
            }),
        };
        (handle, task)
    }

    async fn serve_once_inherited(
        mut self,
        opened: watch::Sender<Option<SocketAddr>>,
    ) -> Result<(), Error> {
        let entered = self.cluster.entered_etcd_mode();
        if self.shared.stopping.run_until_cancelled(entered).await.is_none() {
            return Ok(());
        }

        self.settings = in_etcd_mode(&self.settings)?;
        let listeners = open(&self.settings).await?;
        let address = listeners.clients.address;
        let serving = self.serve(listeners);
        opened.send_replace(Some(address));
        tracing::info!(etcd = %address, "serving the etcd API");

        // The panic hook has already reported any panic.
        let _ = serving.await;
        Ok(())
    }

    fn serve(self, listeners: EtcdListeners) -> JoinHandle<()> {
        let Self { settings, api, health, traced, shared, .. } = self;
        let config = &settings.config;
        api.enter_etcd_mode(config.etcd.clone(), limits(config));

        let serve = |listener: Listener, port: EtcdPort, shared: &Shared| {
            listener.serve_etcd(
                port,
                traced.clone(),
                Protocol::etcd(config, api.traffic_gate()),
                shared,
            )
        };

        let (client_port, metrics_port) =
            EtcdPort::pair(&api, health, &shared.in_flight, &config.cors, &config.node.host);
        let clients = serve(listeners.clients, client_port, &shared);
        let Some(listener) = listeners.metrics else { return clients };

        let metrics = serve(listener, metrics_port, &Shared { tls: None, ..shared });
        spawn(async move {
            // The panic hook has already reported any panic.
            let _ = tokio::join!(clients, metrics);
        })
    }
}

/// The state of the etcd port, which never opens in an ordinary cluster.
#[derive(Clone)]
pub(super) struct EtcdHandle {
    address: watch::Receiver<Option<SocketAddr>>,
    failure: Arc<Mutex<mpsc::Receiver<Error>>>,
    advertise_url: Option<String>,
    scheme: &'static str,
}

impl EtcdHandle {
    /// Returns the port's address, once the port is open.
    pub(super) fn address(&self) -> Option<SocketAddr> {
        *self.address.borrow()
    }

    /// Waits until the node has inherited etcd mode but cannot serve the port, and returns why.
    pub(super) async fn failed(self) -> Error {
        let failure = self.failure.lock().await.recv().await;
        match failure {
            Some(error) => error,
            None => std::future::pending().await,
        }
    }

    /// Keeps this node's URL in the cluster state current, once the port is open.
    pub(super) async fn keep_published(mut self, node: Arc<Node>) {
        if self.address.wait_for(Option::is_some).await.is_err() {
            return;
        }

        loop {
            let version = node.meta().version();
            if self.publish(&node).await {
                node.meta().changed(version).await;
            } else {
                sleep(PUBLISH_RETRY).await;
            }
        }
    }

    /// Publishes this node's URL if it has changed. Returns false if that must be retried.
    pub(super) async fn publish(&self, node: &Node) -> bool {
        let Some(address) = self.address() else { return true };
        let Some(state) = node.meta().state() else { return true };
        let Some(member) = state.members.get(node.name()) else { return true };

        // Use the host at which the peers reach this node, because the port may listen on 0.0.0.0.
        let host = member.address.rsplit_once(':').map_or(&*member.address, |(host, _)| host);
        let derived = || format!("{}://{host}:{}", self.scheme, address.port());
        let url = self.advertise_url.clone().unwrap_or_else(derived);
        if state.etcd_url(node.name()) == Some(&url) {
            return true;
        }

        let published = node.meta().change(|state| state.publish_etcd_url(node.name(), &url)).await;
        published
            .inspect_err(|error| tracing::debug!(%error, "cannot publish the etcd URL"))
            .is_ok()
    }
}
