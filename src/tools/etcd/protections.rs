//! Reports the protections of etcd that a migration cannot copy, because they are in etcd's flags.
//!
//! A protection is listed unless etcd is known to lack it, or the cluster is known to have it.

use futures::future::join_all;
use serde::Serialize;
use tonic::Response;

use super::dial::Session;
use super::handshakes::{CIPHERS, rejects_cipher, requires_certificate, requires_tls13};
use super::source::Source;
use super::target::Target;
use crate::output::print_message;

/// The protections that a client cannot observe, with their equivalents.
const UNOBSERVABLE: [(&str, &str); 7] = [
    (
        "--client-crl-file, --peer-crl-file",
        "revoked certificates work again unless the lists are in ca.crl in each node's security directory",
    ),
    (
        "--client-cert-allowed-hostname",
        "bind only those names, with `kvstore user set USER --certificate DNS:NAME`; a password works with any certificate of a CA in ca.crt",
    ),
    ("--peer-client-cert-auth, --peer-trusted-ca-file", "set kvstore.security.peer-certificates"),
    (
        "--peer-cert-allowed-cn, --peer-cert-allowed-hostname",
        "nodes must prove the cluster secret instead, so give the secret only to them",
    ),
    (
        "--auth-token-ttl, --bcrypt-cost",
        "a login lasts one hour, and new passwords have cost 10; for a shorter lifetime, use `kvstore token create --ttl`",
    ),
    ("--cors, --host-whitelist", "see kvstore.cors.origins and kvstore.cors.hosts"),
    (
        "--quota-backend-bytes, --max-request-bytes, --max-txn-ops, --max-concurrent-streams",
        "see kvstore.storage.disk-free-min, kvstore.limits and kvstore.http2.max-concurrent-streams",
    ),
];

/// A protection that the cluster may lack.
#[derive(Debug, Serialize)]
pub(super) struct Protection {
    /// The flags or the command that enable it in etcd.
    etcd: &'static str,
    /// True if etcd is known to use it.
    detected: bool,
    /// The equivalent.
    kvstore: &'static str,
}

/// Whether etcd uses each protection that a client can observe. `None` means unknown.
#[derive(Default)]
pub(super) struct Observations {
    authentication: Option<bool>,
    tls: Option<bool>,
    client_certificates: Option<bool>,
    only_tls13: Option<bool>,
    restricted_ciphers: Option<bool>,
    signed_tokens: Option<bool>,
}

impl Observations {
    pub(super) fn of_file(has_authentication: bool) -> Self {
        Self { authentication: Some(has_authentication), ..Self::default() }
    }

    /// A plaintext address proves nothing about TLS, because etcd may have further listeners.
    pub(super) async fn of_source(source: &Source) -> Self {
        let read_token = async |session: Session| Ok(Response::new(session.has_signed_token()));
        let signed_tokens = source.call(read_token).await.ok().flatten();
        let authentication = match signed_tokens {
            Some(_) => Some(true),
            None => source.auth_status().await.map(|(is_enabled, _)| is_enabled),
        };

        let dialer = source.dialer();
        let Some(config) = dialer.tls_config() else {
            return Self { authentication, signed_tokens, ..Self::default() };
        };
        let members = || dialer.endpoints.iter().filter(|member| member.is_secure());
        let (client_certificates, only_tls13, restricted_ciphers) = tokio::join!(
            any(members().map(|member| requires_certificate(member, &config))),
            any(members().map(requires_tls13)),
            any(members().flat_map(|member| CIPHERS.map(|cipher| rejects_cipher(member, cipher)))),
        );

        Self {
            authentication,
            tls: Some(true),
            client_certificates,
            only_tls13,
            restricted_ciphers,
            signed_tokens,
        }
    }

    /// True if etcd rejects clients without a login or a certificate, or hides whether it does.
    pub(super) fn requires_credentials(&self) -> bool {
        // Without TLS and without a login, the command's own reads prove that etcd is open.
        let is_unknown = self.tls.is_some()
            && self.authentication.is_none()
            && self.client_certificates.is_none();
        self.authentication == Some(true) || self.client_certificates == Some(true) || is_unknown
    }

    /// Compares etcd with the settings of one node. The detected protections come first.
    pub(super) fn compare(&self, target: &Target) -> Vec<Protection> {
        let is_secured = target.is_secured();
        let needs_certificates =
            target.setting("kvstore.security.client-certificates") == "required";

        let mut protections = Vec::new();
        let mut list = |is_used: Option<bool>, etcd, kvstore| {
            if is_used != Some(false) {
                protections.push(Protection { etcd, detected: is_used.is_some(), kvstore });
            }
        };

        if !is_secured {
            let remedy = "set kvstore.security.dir, and leave kvstore.security.required on";
            list(self.authentication, "etcdctl auth enable", remedy);
            list(self.tls, "--cert-file, --auto-tls", remedy);
        }
        if !(is_secured && needs_certificates) {
            list(
                self.client_certificates,
                "--client-cert-auth, --trusted-ca-file",
                "clients need no certificate unless every node has kvstore.security.client-certificates: required",
            );
        }
        list(
            self.only_tls13,
            "--tls-min-version",
            "there is no such setting; nodes accept TLS 1.2 and 1.3",
        );
        list(
            self.restricted_ciphers,
            "--cipher-suites, --tls-max-version",
            "there is no such setting; nodes accept AES-GCM and ChaCha20-Poly1305 with forward secrecy",
        );
        list(
            self.signed_tokens,
            "--auth-token=jwt",
            "logins are signed with the cluster secret instead; for an external issuer, set kvstore.security.jwt.issuer",
        );
        for (etcd, kvstore) in UNOBSERVABLE {
            list(None, etcd, kvstore);
        }

        protections.sort_by_key(|protection| !protection.detected);
        protections
    }
}

/// Runs the checks concurrently, and combines their results with a three-valued OR.
async fn any(checks: impl Iterator<Item = impl Future<Output = Option<bool>>>) -> Option<bool> {
    let results = join_all(checks).await;
    if results.contains(&Some(true)) {
        return Some(true);
    }
    results.iter().all(Option::is_some).then_some(false)
}

pub(super) fn print_protections(protections: &[Protection]) {
    for Protection { etcd, detected, kvstore } in protections {
        let label = if *detected { "warning: protection lost" } else { "check whether etcd uses" };
        print_message(&format!("{label}: {etcd}: {kvstore}"));
    }
}
