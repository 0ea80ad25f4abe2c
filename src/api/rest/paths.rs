//! Parses REST paths. All REST path parsing belongs in this module.
//!
//! The key follows the path prefix, either verbatim or percent-encoded, and may contain slashes:
//! `a/b` and `a%2Fb` are the same key. It is decoded exactly once. Slashes are encoded before a
//! path reaches the generated router, so that the key is a single segment.

use std::borrow::Cow;

use http::Method;
use percent_encoding::percent_decode_str;

use crate::error::{Error, Reason, Result};
use crate::proto::v1::Consistency;

/// Prefixes of paths that the generated router serves. The rest of the path is a key.
const TRANSCODED: [&str; 2] = ["/api/v1/kv", "/api/v1/keys"];

/// The URL prefix for reading and writing plain JSON documents, without gRPC transcoding. The rest
/// of the path is a key.
const DOCUMENTS: &str = "/api/v1/json";

/// Paths that accept POST and also name a key (such as `batch`), so that they accept GET, HEAD, PUT
/// and DELETE too.
const POSTED_KEYS: [&str; 2] = ["/api/v1/kv/batch", BATCH_GET];

/// The endpoint that reads several keys.
pub(super) const BATCH_GET: &str = "/api/v1/kv/batch-get";

/// The endpoint that grants and lists leases. A further segment is a lease id.
const LEASES: &str = "/api/v1/leases";

/// The endpoint that renews leases.
const RENEW_LEASES: &str = "/api/v1/renew-leases";

/// The endpoints that take a range query in the request body.
const RANGE: &str = "/api/v1/range";
const SCAN: &str = "/api/v1/scan";
const COUNT: &str = "/api/v1/count";

/// The endpoint that returns each shard's leader. Its path cannot be mistaken for a key.
const RING: &str = "/api/v1/ring";

/// The path that returns the caller's identity.
const WHO_AM_I: &str = "/api/v1/whoami";

/// The root of the paths for users, roles and tokens.
const ACCESS: &str = "/api/v1/access";

/// The endpoint that runs transactions. Its path cannot be mistaken for a key.
pub(super) const TXN: &str = "/api/v1/txn";

/// The path that removes the keys of a range.
const DELETE_RANGE: &str = "/api/v1/delete-range";

/// The path that streams changes.
pub(in crate::api) const WATCH: &str = "/api/v1/watch";

/// The endpoint that long-polls for key changes.
pub(in crate::api) const POLL: &str = "/api/v1/poll";

/// The path of the node's statistics.
pub(in crate::api) const STATS: &str = "/api/v1/kv/stats";

/// Paths that name either an endpoint or a key, depending on the method. For example, GET
/// `/api/v1/kv/range` reads a range, but PUT writes the key `range`. Each path is paired with a
/// `Link` header that points to the key's unambiguous URL under `/api/v1/keys/`.
const RESERVED_PATHS: [(&str, &str); 5] = [
    ("/api/v1/kv/range", "</api/v1/keys/range>; rel=\"canonical\""),
    ("/api/v1/kv/scan", "</api/v1/keys/scan>; rel=\"canonical\""),
    (STATS, "</api/v1/keys/stats>; rel=\"canonical\""),
    ("/api/v1/kv/batch", "</api/v1/keys/batch>; rel=\"canonical\""),
    ("/api/v1/kv/batch-get", "</api/v1/keys/batch-get>; rel=\"canonical\""),
];

/// Prefix of the names of [`Consistency`] in proto3 JSON.
const CONSISTENCY_PREFIX: &str = "CONSISTENCY_";

/// Methods of a read-only path.
const READ_METHODS: &str = "GET, HEAD";

/// Methods of a path that names a key.
const KEY_METHODS: &str = "GET, HEAD, PUT, DELETE";

/// What a path refers to.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::api) enum Target<'a> {
    /// A path for the generated router, with the slashes of its key encoded.
    Transcoded(Cow<'a, str>),
    /// The document under this key.
    Document(String),
    /// An unknown path.
    Unknown,
}

impl<'a> Target<'a> {
    /// Parses the raw `path`.
    ///
    /// # Errors
    ///
    /// INVALID_KEY if the key is empty, has malformed percent-encoding, or is not UTF-8.
    pub(in crate::api) fn parse(path: &'a str) -> Result<Self> {
        if methods_of_endpoint(path).is_some() || methods_of_users(path).is_some() {
            return Ok(Self::Transcoded(path.into()));
        }
        for prefix in TRANSCODED {
            if let Some(encoded) = below(path, prefix) {
                decode_key(encoded)?;
                if !encoded.contains('/') {
                    return Ok(Self::Transcoded(path.into()));
                }
                return Ok(Self::Transcoded(
                    format!("{prefix}/{}", encoded.replace('/', "%2F")).into(),
                ));
            }
        }
        match below(path, DOCUMENTS) {
            Some(encoded) => decode_key(encoded).map(|key| Self::Document(key.into_owned())),
            None => Ok(Self::Unknown),
        }
    }

    /// Returns the key at the end of the path.
    pub(in crate::api) fn key(&self) -> Option<String> {
        match self {
            Self::Transcoded(path) => path.rsplit('/').next().and_then(decode).map(Cow::into_owned),
            Self::Document(key) => Some(key.clone()),
            Self::Unknown => None,
        }
    }
}

/// Returns the allowed methods of a `KvService` path that names no key, or `None` for any other
/// path.
fn methods_of_endpoint(path: &str) -> Option<&'static str> {
    match path {
        RING => Some(READ_METHODS),
        WATCH | POLL | COUNT | LEASES => Some("GET, HEAD, POST"),
        TXN | DELETE_RANGE | RANGE | SCAN | RENEW_LEASES | "/api/v1/touch" | "/api/v1/patch" => {
            Some("POST")
        }
        _ => lease_id(path).map(|_| "GET, HEAD, DELETE"),
    }
}

/// Returns the last segment of a path that names one lease.
pub(super) fn lease_id(path: &str) -> Option<&str> {
    below(path, LEASES).filter(|id| !id.is_empty() && !id.contains('/'))
}

/// True if the path addresses one or more leases.
pub(super) fn is_of_leases(path: &str) -> bool {
    path == RENEW_LEASES || below(path, LEASES).is_some()
}

/// If the request message of `path` has a `filter`, returns the path that accepts it in a POST.
pub(super) fn for_filter(path: &str) -> Option<&str> {
    match path {
        "/api/v1/kv/range" => Some(RANGE),
        "/api/v1/kv/scan" => Some(SCAN),
        RANGE | SCAN | COUNT | WATCH | POLL => Some(path),
        _ => None,
    }
}

/// Returns the allowed methods of an access control path, or `None` for any other path.
fn methods_of_users(path: &str) -> Option<&'static str> {
    if path == WHO_AM_I {
        return Some(READ_METHODS);
    }
    let parts: Vec<&str> = path.strip_prefix(ACCESS)?.split('/').collect();
    match parts[..] {
        [""] => Some(READ_METHODS),
        ["", "roles", _] => Some("PUT, DELETE"),
        ["", "users", _] => Some("PATCH, DELETE"),
        ["", "users", _, "tokens"] => Some("POST"),
        ["", "tokens", _] => Some("DELETE"),
        _ => None,
    }
}

/// True if a path is admin-only regardless of method. This covers all access control paths except
/// `whoami`.
pub(in crate::api) fn is_for_admins(path: &str) -> bool {
    below(path, ACCESS).is_some()
}

/// True if the path addresses one or more keys.
pub(in crate::api) fn is_of_keys(path: &str) -> bool {
    ![RING, WATCH, POLL].contains(&path) && !is_of_leases(path) && methods_of_users(path).is_none()
}

/// Returns the HTTP methods that `path` supports, as the value of an `Allow` header.
pub(in crate::api) fn allowed_methods(path: &str) -> String {
    if let Some(methods) = methods_of_users(path).or_else(|| methods_of_endpoint(path)) {
        return methods.to_owned();
    }
    match path {
        path if below(path, DOCUMENTS).is_some() => format!("{KEY_METHODS}, PATCH"),
        path if takes_post(path) => format!("{KEY_METHODS}, POST"),
        _ => KEY_METHODS.to_owned(),
    }
}

/// Returns the `Link` header for a request whose `method` treats a reserved path as a key.
pub(in crate::api) fn canonical_key_link(method: &Method, path: &str) -> Option<&'static str> {
    let is_key = match *method {
        Method::PUT | Method::DELETE => true,
        Method::GET => takes_post(path),
        _ => false,
    };
    let (_, link) = RESERVED_PATHS.into_iter().find(|(word, _)| is_key && *word == path)?;
    Some(link)
}

/// True if the path accepts POST. Ordinary key paths do not.
pub(in crate::api) fn takes_post(path: &str) -> bool {
    POSTED_KEYS.contains(&path)
        || methods_of_endpoint(path).is_some_and(|methods| methods.ends_with("POST"))
}

/// Returns the rest of `path` after `prefix` and a slash. Returns an empty string if `path` equals
/// `prefix`, and `None` if `path` is not under `prefix`.
fn below<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    let rest = path.strip_prefix(prefix)?;
    if rest.is_empty() { Some(rest) } else { rest.strip_prefix('/') }
}

fn decode_key(encoded: &str) -> Result<Cow<'_, str>> {
    if encoded.is_empty() {
        return Err(Error::new(
            Reason::InvalidKey,
            "the path has no key; a key must have at least 1 byte",
        ));
    }
    decode(encoded).ok_or_else(|| {
        let message = "the key in the path is not percent-encoded UTF-8; each % must be followed by two hexadecimal digits";
        Error::new(Reason::InvalidKey, message)
    })
}

/// Percent-decodes `text`; `None` when that is malformed or not UTF-8.
pub(in crate::api) fn decode(text: &str) -> Option<Cow<'_, str>> {
    let malformed = text.split('%').skip(1).any(|escape| {
        let digits = escape.as_bytes().get(..2);
        !digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    });
    if malformed {
        return None;
    }
    percent_decode_str(text).decode_utf8().ok()
}

/// Expands short enum values in the query, such as `consistency=STALE`, to their proto3 JSON names,
/// such as `CONSISTENCY_STALE`.
pub(in crate::api) fn full_consistency(query: &str) -> Cow<'_, str> {
    const NAME: &str = "consistency=";
    let is_short = |pair: &str| {
        pair.strip_prefix(NAME).is_some_and(|word| {
            Consistency::from_str_name(&format!("{CONSISTENCY_PREFIX}{word}")).is_some()
        })
    };
    if !query.split('&').any(is_short) {
        return query.into();
    }
    let pairs = query.split('&').map(|pair| match pair.strip_prefix(NAME) {
        Some(word) if is_short(pair) => format!("{NAME}{CONSISTENCY_PREFIX}{word}"),
        _ => pair.to_owned(),
    });
    pairs.collect::<Vec<_>>().join("&").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transcoded(path: &str) -> Option<String> {
        match Target::parse(path) {
            Ok(Target::Transcoded(path)) => Some(path.into_owned()),
            _ => None,
        }
    }

    #[test]
    fn slashes_of_a_key_become_one_segment() {
        assert_eq!(transcoded("/api/v1/ring").as_deref(), Some("/api/v1/ring"));
        assert_eq!(transcoded("/api/v1/kv/a").as_deref(), Some("/api/v1/kv/a"));
        assert_eq!(transcoded("/api/v1/kv/a/b%2Fc").as_deref(), Some("/api/v1/kv/a%2Fb%2Fc"));
        assert_eq!(transcoded("/api/v1/keys//a/").as_deref(), Some("/api/v1/keys/%2Fa%2F"));
    }

    #[test]
    fn documents_are_decoded_once() {
        let target = Target::parse("/api/v1/json/a%252Fb/c+d").expect("legal");
        assert_eq!(target, Target::Document("a%2Fb/c+d".to_owned()));
    }

    #[test]
    fn a_key_that_is_empty_or_malformed_is_refused() {
        for path in [
            "/api/v1/kv",
            "/api/v1/kv/",
            "/api/v1/keys/",
            "/api/v1/json",
            "/api/v1/json/",
            "/api/v1/kv/%",
            "/api/v1/kv/%z0",
            "/api/v1/kv/a%f",
            "/api/v1/kv/%ff",
            "/api/v1/json/%c3",
        ] {
            let error = Target::parse(path).expect_err(path);
            assert_eq!(error.reason(), Reason::InvalidKey, "{path}");
        }
    }

    #[test]
    fn a_consistency_may_be_written_short() {
        assert_eq!(
            full_consistency("limit=1&consistency=STALE"),
            "limit=1&consistency=CONSISTENCY_STALE"
        );
        for as_it_is in ["", "consistency=CONSISTENCY_STALE", "consistency=stale", "a=STALE"] {
            assert_eq!(full_consistency(as_it_is), as_it_is);
        }
    }

    #[test]
    fn other_paths_are_unknown() {
        for path in [
            "/",
            "/api/v1/ring/",
            "/api/v1/kvs",
            "/api/v1/leases/",
            "/api/v1/leases/1/keys",
            "/api/v1/keysx/a",
            "/api/v2/kv/a",
            "/api/v1/access/",
            "/api/v1/accessories",
            "/api/v1/access/users/a/b",
        ] {
            assert_eq!(Target::parse(path).expect("legal"), Target::Unknown, "{path}");
        }
    }
}
