//! A secured node in etcd mode, and connections to it that never reconnect.

use std::sync::Arc;

use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::tls::{connect_secured, provider};
use kvstore_net::{Endpoint, KeepAlive, open_over};
use rustix::process::Signal;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use tempfile::TempDir;
use tonic::Request;
use tonic::transport::Channel;

use super::pki::{Holder, authority, node};
use crate::harness::ports::free_port;
use crate::support::cli::{Ended, program, run};
use crate::support::node::{WAIT_TIMEOUT, eventually, put};
use crate::support::process::Program;

pub(super) struct Site {
    pub(super) server: Program,
    pub(super) etcd: String,
    pub(super) ca: Holder,
    /// The node's working directory, which is also its security directory.
    pub(super) directory: TempDir,
}

/// Creates the security directory of the node `name`.
pub(super) fn security_directory(ca: &Holder, name: &str) -> TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    ca.issue(node(name)).save(directory.path());
    for (file, text) in [("ca.crt", &*ca.pem), ("cluster-secret", "a-secret-that-nobody-can-guess")]
    {
        std::fs::write(directory.path().join(file), text).expect("written");
    }
    directory
}

/// Runs `change`, and waits until `server` has loaded the changed files.
pub(super) async fn reload(server: &Program, change: impl FnOnce()) {
    let reloads = || server.log().matches("use the new files").count();
    let before = reloads();
    change();
    server.signal(Signal::HUP);
    eventually("the reload", async || reloads() > before).await;
}

pub(super) async fn await_log(server: &Program, parts: &[&str]) {
    let is_logged = || server.log().lines().any(|line| parts.iter().all(|it| line.contains(it)));
    eventually(&format!("a log line with {parts:?}"), async || is_logged()).await;
}

pub(super) fn endpoint(url: &str) -> Endpoint {
    url.replace("http:", "https:").parse().expect("an address")
}

pub(super) async fn connect(url: &str, config: &Arc<ClientConfig>) -> Option<Channel> {
    let stream = connect_secured(&endpoint(url), config).await.ok()?;
    let keep_alive = KeepAlive { interval: WAIT_TIMEOUT, timeout: WAIT_TIMEOUT, while_idle: false };
    open_over(&endpoint(url), keep_alive, stream).await.ok()
}

pub(super) async fn can_write(channel: &Channel) -> bool {
    KvServiceClient::new(channel.clone()).put(put("k", "1")).await.is_ok()
}

pub(super) fn with_token<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request
        .metadata_mut()
        .insert("authorization", format!("Bearer {token}").parse().expect("ASCII"));
    request
}

impl Site {
    pub(super) fn start(settings: &[&str]) -> Self {
        let ca = Holder::self_signed(authority("root"));
        let directory = security_directory(&ca, "node1");
        Self::try_start(ca, directory, settings).expect("the node starts")
    }

    /// Starts a node in `directory`. If it exits instead, returns its log.
    pub(super) fn try_start(
        ca: Holder,
        directory: TempDir,
        settings: &[&str],
    ) -> Result<Self, String> {
        let port = free_port();
        let port_setting = format!("kvstore.etcd.port={port}");
        let own = ["kvstore.security.dir=.", "kvstore.etcd.enabled=true", &port_setting];
        let server = Program::try_start(directory.path(), &[&own, settings].concat())?;
        Ok(Self { server, etcd: format!("http://127.0.0.1:{port}"), ca, directory })
    }

    /// Restarts a node that has the default settings.
    pub(super) fn restart(self) -> Self {
        self.server.stop();
        Self::try_start(self.ca, self.directory, &[]).expect("the node starts again")
    }

    /// Replaces a file atomically.
    pub(super) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let staged = self.directory.path().join("staged");
        std::fs::write(&staged, content).expect("written");
        std::fs::rename(staged, self.directory.path().join(name)).expect("renamed");
    }

    pub(super) async fn install(&self, name: &str, content: impl AsRef<[u8]>) {
        reload(&self.server, || self.write(name, content)).await;
    }

    /// Makes the node trust the certificates in `others` besides its own CA.
    pub(super) async fn trust(&self, others: &[&str]) {
        self.install("ca.crt", others.concat() + &self.ca.pem).await;
    }

    /// Runs a command as the operator.
    pub(super) fn cli(&self, arguments: &[&str]) -> Ended {
        let mut command = program();
        command.env("KVSTORE_SECURITY_DIR", self.directory.path());
        command.env("KVSTORE_ENDPOINTS", self.server.grpc.replace("http:", "https:"));
        run(command.args(arguments), b"")
    }

    pub(super) fn token(&self) -> String {
        let created = self.cli(&["token", "create", "admin"]);
        assert_eq!(created.code, 0, "{}", created.err);
        String::from_utf8_lossy(&created.out).trim().to_owned()
    }

    pub(super) async fn await_alarm(&self, name: &str, is_raised: bool) {
        let url = format!("{}/actuator/health", self.server.http);
        let token = self.token();
        let client = reqwest::Client::new();
        let health = async || {
            client.get(&url).bearer_auth(&token).send().await.expect("a response").text().await
        };
        eventually(name, async || health().await.expect("text").contains(name) == is_raised).await;
    }

    pub(super) fn config(&self, holder: Option<&Holder>) -> Arc<ClientConfig> {
        self.config_for(&rustls::version::TLS13, holder)
    }

    /// Returns a configuration whose connections try to resume each other's sessions.
    pub(super) fn config_for(
        &self,
        version: &'static SupportedProtocolVersion,
        holder: Option<&Holder>,
    ) -> Arc<ClientConfig> {
        let parse = |pem: &str| {
            CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect::<Vec<_>>()
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(parse(&self.ca.pem));
        let builder = ClientConfig::builder_with_provider(Arc::clone(provider()))
            .with_protocol_versions(&[version])
            .expect("a known version")
            .with_root_certificates(roots);
        let Some(holder) = holder else { return Arc::new(builder.with_no_client_auth()) };

        // Unlike `with_client_auth_cert`, this accepts X.509 version 1.
        let key = PrivateKeyDer::Pkcs8(holder.key.serialize_der().into());
        let key = provider().key_provider.load_private_key(key).expect("a key");
        let resolver = SingleCertAndKey::from(CertifiedKey::new(parse(&holder.pem), key));
        Arc::new(builder.with_client_cert_resolver(Arc::new(resolver)))
    }

    pub(super) async fn open(&self, url: &str, holder: &Holder) -> Channel {
        connect(url, &self.config(Some(holder))).await.expect("a connection")
    }

    pub(super) async fn accepts(&self, holder: &Holder) -> bool {
        self.accepts_config(&self.config(Some(holder))).await
    }

    pub(super) async fn accepts_config(&self, config: &Arc<ClientConfig>) -> bool {
        let Some(channel) = connect(&self.server.grpc, config).await else { return false };
        can_write(&channel).await
    }
}
