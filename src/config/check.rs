//! Validates constraints that span several keys, and reads the cluster secret from its file.

use kvstore_core::cluster::OLDEST_VERSION;

use std::collections::HashSet;
use std::fs::File;
use std::io::Read as _;
use std::net::IpAddr;
use std::path::Path;

use kvstore_client::tls::secrets::secret_lines;

use super::settings::{Config, Engine};
use super::value;

/// Maximum length of the secret, in bytes.
const SECRET_BYTES_MAX: usize = 1_024;

/// Maximum size of the secret's file, in bytes.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// A violated constraint: the key that the error is reported for, and the message.
pub(super) type Conflict = (&'static str, String);

/// A constraint on the configuration. The tuple holds the keys that the constraint reads, a
/// predicate that is true on violation, and the error message. The error names the first key.
type Rule = (&'static [&'static str], fn(&Config) -> bool, &'static str);

const RULES: &[Rule] = &[
    (
        &["kvstore.raft.election-timeout", "kvstore.raft.heartbeat-interval"],
        |s| s.raft.election_timeout < 3 * s.raft.heartbeat_interval,
        "has to be at least three times kvstore.raft.heartbeat-interval",
    ),
    (
        &["kvstore.grpc.port", "server.port", "kvstore.grpc.enabled"],
        |s| s.grpc.enabled && s.grpc.port != 0 && s.grpc.port == s.server.port,
        "equals server.port; the two ports must differ",
    ),
    (
        &["kvstore.storage.encryption.key-files", "kvstore.storage.engine"],
        |s| !s.storage.encryption_key_files.is_empty() && s.storage.engine != Engine::Lsm,
        "needs kvstore.storage.engine: lsm; the other engines cannot encrypt their files",
    ),
    (
        &["kvstore.limits.page-items-default", "kvstore.limits.page-items"],
        |s| s.limits.page_items_default > s.limits.page_items,
        "is more than kvstore.limits.page-items",
    ),
    (
        &["kvstore.limits.deadline-default", "kvstore.limits.deadline-max"],
        |s| s.limits.deadline_default > s.limits.deadline_max,
        "is longer than kvstore.limits.deadline-max",
    ),
    (
        &["kvstore.limits.value-size", "kvstore.limits.request-size"],
        |s| s.limits.value_size > s.limits.request_size,
        "is more than kvstore.limits.request-size",
    ),
    (
        &["kvstore.limits.batch-size", "kvstore.limits.request-size"],
        |s| s.limits.batch_size > s.limits.request_size,
        "is more than kvstore.limits.request-size",
    ),
    (
        &["kvstore.limits.request-size", "kvstore.limits.in-flight-size"],
        |s| s.limits.request_size > s.limits.in_flight_size,
        "is more than kvstore.limits.in-flight-size",
    ),
    (
        &["kvstore.hash-ring.key-group-delimiter", "kvstore.hash-ring.key-group-segments"],
        |s| s.hash_ring.key_group_delimiter != '/' && s.hash_ring.key_group_segments == 0,
        "has no effect without kvstore.hash-ring.key-group-segments",
    ),
    (
        &["kvstore.cluster.version-max"],
        |s| s.cluster.version_max.is_some_and(|it| it < OLDEST_VERSION),
        "is below 7, the oldest cluster version that this release runs; set 7 or remove the setting",
    ),
    (
        &["kvstore.node.host", "kvstore.cluster.join"],
        |s| is_loopback(&s.node.host) && !s.cluster.join.iter().all(|seed| is_loopback(seed)),
        "is a loopback address, but kvstore.cluster.join lists remote nodes; set it (or NODE_HOST) to a name or address at which they can reach this node",
    ),
    (
        &["kvstore.raft.enabled", "kvstore.cluster.join", "kvstore.cluster.members"],
        |s| !s.raft.enabled && s.cluster.is_set(),
        "is false, but kvstore.cluster.members or kvstore.cluster.join is set",
    ),
    (
        &["kvstore.grpc.enabled", "kvstore.cluster.join", "kvstore.cluster.members"],
        |s| !s.grpc.enabled && s.cluster.is_set(),
        "is false, but cluster nodes communicate over the gRPC port",
    ),
    (
        &["kvstore.cluster.members", "kvstore.node.id"],
        |s| {
            let members = &s.cluster.members;
            !members.is_empty() && members.iter().all(|member| member.node != s.node.id)
        },
        "does not include this node's id (kvstore.node.id)",
    ),
    (
        &["kvstore.cluster.members"],
        |s| !all_differ(s.cluster.members.iter().map(|member| member.node.as_str())),
        "names a node twice",
    ),
    (
        &["kvstore.cluster.members"],
        |s| !all_differ(s.cluster.members.iter().map(|member| member.address.as_str())),
        "gives two nodes the same address",
    ),
    (
        &["kvstore.cluster.secret-file", "kvstore.cluster.secret"],
        |s| s.cluster.secret_file.is_some() && !s.cluster.secret.is_empty(),
        "is set together with kvstore.cluster.secret",
    ),
    (
        &[
            "server.address",
            "kvstore.cluster.insecure",
            "kvstore.security.dir",
            "kvstore.security.required",
        ],
        |s| {
            let is_open = !s.server.address.is_loopback() && !s.security.keeps_out();
            is_open && !s.cluster.insecure
        },
        "is not loopback, and authentication is not required, so anyone who can reach this node could read and change all data; set kvstore.security.dir and leave kvstore.security.required at true, or, on a network that you trust, set kvstore.cluster.insecure: true (KVSTORE_CLUSTER_INSECURE=true)",
    ),
    (
        &["kvstore.etcd.metrics-address", "kvstore.cluster.insecure"],
        |s| {
            let is_open = s.etcd.metrics_address.is_some_and(|address| !address.ip().is_loopback());
            is_open && !s.cluster.insecure
        },
        "is not loopback, and this port has no authentication, so anyone who can reach it could read the metrics; use 127.0.0.1, or, on a network that you trust, set kvstore.cluster.insecure: true (KVSTORE_CLUSTER_INSECURE=true)",
    ),
    (
        &["kvstore.security.peer-certificates", "kvstore.security.dir"],
        |s| s.security.peer_certificates && s.security.dir.is_none(),
        "is true, but kvstore.security.dir, which holds the certificates, is not set",
    ),
    (
        &[
            "kvstore.security.client-certificates",
            "kvstore.security.dir",
            "kvstore.security.required",
        ],
        |s| {
            s.security.client_certificates == crate::ClientCertificates::Required
                && !s.security.keeps_out()
        },
        "is required, which needs kvstore.security.dir and kvstore.security.required: true",
    ),
    (
        &["kvstore.security.jwt.issuer", "kvstore.security.dir"],
        |s| !s.security.jwt.issuer.is_empty() && s.security.dir.is_none(),
        "is set, but kvstore.security.dir, which enables authentication, is not set",
    ),
    (
        &["kvstore.security.jwt.jwks-url", "kvstore.security.jwt.issuer"],
        |s| !s.security.jwks_url.is_empty() && s.security.jwt.issuer.is_empty(),
        "is set, but kvstore.security.jwt.issuer is not set",
    ),
    (
        &["kvstore.security.jwt.audience", "kvstore.security.jwt.issuer"],
        |s| !s.security.jwt.issuer.is_empty() && s.security.jwt.audience.is_empty(),
        "is missing: without it, tokens that were issued for other services would be accepted",
    ),
];

/// True if `host`, which may include a port, is a loopback address or `localhost`.
fn is_loopback(host: &str) -> bool {
    let name = host.rsplit_once(':').filter(|_| host.parse::<IpAddr>().is_err());
    value::address(name.map_or(host, |(name, _)| name)).is_some_and(|it| it.is_loopback())
}

fn all_differ<'a>(mut names: impl Iterator<Item = &'a str>) -> bool {
    let mut seen = HashSet::new();
    names.all(|name| seen.insert(name))
}

/// Returns the constraints that `config` violates. Skips a constraint if it depends on an invalid
/// setting (a key for which `is_bad` returns true), because that setting's error is already
/// reported.
pub(super) fn conflicts(config: &Config, is_bad: &dyn Fn(&str) -> bool) -> Vec<Conflict> {
    RULES
        .iter()
        .filter(|(keys, broken, _)| !keys.iter().any(|key| is_bad(key)) && broken(config))
        .map(|(keys, _, why)| (keys[0], (*why).to_owned()))
        .collect()
}

/// Reads the secret from its file, relative to `working_dir`. Error messages never include the
/// file's contents.
pub(super) fn read_secret(config: &mut Config, working_dir: &Path) -> Result<(), Conflict> {
    let Some(file) = &config.cluster.secret_file else { return Ok(()) };
    let secret = first_secret(&working_dir.join(file));
    config.cluster.secret = secret
        .map_err(|why| ("kvstore.cluster.secret-file", format!("{} {why}", file.display())))?;
    Ok(())
}

fn first_secret(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|error| format!("cannot be read: {error}"))? as u64 > FILE_BYTES_MAX {
        return Err(format!("has more than {FILE_BYTES_MAX} bytes"));
    }

    let (_, secret) = secret_lines(&bytes)?.into_iter().next().ok_or("is empty")?;
    if secret.len() > SECRET_BYTES_MAX {
        return Err(format!("has a secret of more than {SECRET_BYTES_MAX} bytes"));
    }
    Ok(secret)
}
