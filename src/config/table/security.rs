//! Keys for TLS and authentication.

use super::{key, word};
use crate::ClientCertificates;
use crate::keys::{Key, Kind};

/// The allowed format of the JWT settings.
const CLAIM: &str = "at most 512 characters without spaces";

pub(super) const KEYS: &[Key] = &[
    key(
        "kvstore.security.dir",
        "",
        "directory with certificates and secrets; enables TLS and authentication on both ports; empty disables them",
        Kind::Path(false, |s, v| s.security.dir = v),
    ),
    key(
        "kvstore.security.required",
        "true",
        "reject clients and nodes without TLS or credentials if kvstore.security.dir is set; use false while enabling security on a running cluster",
        Kind::Switch(|s, v| s.security.required = v),
    ),
    key(
        "kvstore.security.peer-certificates",
        "false",
        "require mutual TLS between nodes, with certificates issued by a CA in kvstore.security.dir",
        Kind::Switch(|s, v| s.security.peer_certificates = v),
    ),
    key(
        "kvstore.security.client-certificates",
        "optional",
        "whether a token or password is enough (optional), or clients must also present a certificate of a CA in ca.crt (required); health probes, peers and the operator are exempt",
        Kind::Word(ClientCertificates::WORDS, |s, v| {
            s.security.client_certificates = word(ClientCertificates::from_word(v));
        }),
    ),
    key(
        "kvstore.security.unfit-issuers",
        "reject",
        "certificates are always rejected if their issuer has expired, is not valid yet or may not issue certificates; both values mean that",
        Kind::Word(&["reject", "auto"], |_, _| {}),
    ),
    key(
        "kvstore.security.jwt.issuer",
        "",
        "issuer (iss) whose JWTs are accepted, verified with the keys from kvstore.security.jwt.jwks-url or from jwks.json in kvstore.security.dir; empty disables JWT authentication",
        Kind::Text(CLAIM, is_claim, |s, v| s.security.jwt.issuer = v.into()),
    ),
    key(
        "kvstore.security.jwt.audience",
        "",
        "audience (aud) that JWTs must contain; required if kvstore.security.jwt.issuer is set",
        Kind::Text(CLAIM, is_claim, |s, v| s.security.jwt.audience = v.into()),
    ),
    key(
        "kvstore.security.jwt.jwks-url",
        "",
        "URL from which the issuer's public keys are fetched every 5 minutes; must be https://, or http:// on loopback; empty reads them from jwks.json",
        Kind::Text(CLAIM, is_claim, |s, v| s.security.jwks_url = v.into()),
    ),
    key(
        "kvstore.security.jwt.roles-claim",
        "roles",
        "JWT claim that lists the client's roles; use dots for nested claims, for example realm_access.roles",
        Kind::Text(CLAIM, is_claim, |s, v| s.security.jwt.roles_claim = v.into()),
    ),
];

fn is_claim(text: &str) -> bool {
    text.len() <= 512 && text.bytes().all(|byte| byte.is_ascii_graphic())
}
