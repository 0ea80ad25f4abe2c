//! The causes for which a credential is rejected, each with its remedy. They are logged, but not
//! sent to the client, because they reveal which users and tokens exist. JWTs have their own causes.

/// The request has neither a token nor a certificate.
pub const NO_CREDENTIAL: &str = "the request has no credential; send a token from `kvstore token create`, a password or a client certificate";

pub(super) const MALFORMED_HEADER: &str = "the credential is empty, or its header is malformed or repeated; send one `authorization: Bearer TOKEN`";

pub(super) const NOT_A_TOKEN: &str = "the credential is not a cluster token, and JWTs are disabled; use a token from `kvstore token create`, log in again, or set kvstore.security.jwt.issuer";

pub(super) const WRONG_SECRET: &str = "the proof of the cluster secret is invalid; use this node's secret, and connect over TLS without a proxy that terminates it";

pub(super) const USER_UNKNOWN: &str =
    "the user does not exist; check the name, or create the user with `kvstore user set`";

pub(super) const USER_DISABLED: &str =
    "the user is disabled; enable it with `kvstore user set USER --enable`";

pub(super) const TOKEN_UNKNOWN: &str = "the token was revoked, its user was deleted, or it is not from this cluster; run `kvstore token create`";

pub(super) const TOKEN_EXPIRED: &str = "the token has expired; run `kvstore token create`";

/// A login has another user's token as its password.
pub const TOKEN_OF_OTHER_USER: &str =
    "the token belongs to another user; log in with the name that `kvstore token list` shows";

pub(super) const NO_PASSWORD: &str =
    "the user has no password; set one with `kvstore user password`";

/// A login has the wrong password.
pub const WRONG_PASSWORD: &str =
    "the password is wrong; correct it, or set a new one with `kvstore user password`";

pub(super) const LOGIN_MALFORMED: &str = "the token from Authenticate is malformed; log in again";

pub(super) const LOGIN_EXPIRED: &str = "the token from Authenticate has expired; log in again";

pub(super) const LOGIN_OUTDATED: &str =
    "the token from Authenticate is not for the current password and cluster secret; log in again";

pub(super) const LOGIN_WITHOUT_SECRET: &str =
    "this node has no cluster secret with which to sign a token; set kvstore.security.dir";

/// No name of the client certificate identifies a user.
pub const CERTIFICATE_UNBOUND: &str = "the client certificate belongs to no enabled user; bind its name with `kvstore user set USER --certificate NAME`";

pub(super) const CERTIFICATE_EXPIRED: &str = "the client certificate has expired; the request was not applied; reconnect with a renewed certificate";

pub(super) const CERTIFICATE_REVOKED: &str = "the client certificate is revoked; issue a new one, or undo the revocation with `kvstore cert reinstate ID`";

pub(super) const CERTIFICATE_BEFORE_CUTOFF: &str = "the client certificate starts before its user's cutoff from --new-certificates or a deletion; issue a new one, or, if it is new and its CA backdates it, run `kvstore cert allow ID --user USER`";
