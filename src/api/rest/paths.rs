//! Parses REST paths. All REST path parsing belongs in this module.
//!
//! The key follows the path prefix, either verbatim or percent-encoded, and may contain slashes:
//! `a/b` and `a%2Fb` are the same key. It is decoded exactly once.

use std::borrow::Cow;

use http::{HeaderValue, Method};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_net::proto::routes::{ROUTES, Route};
use percent_encoding::percent_decode_str;

/// The URL prefix for reading and writing plain JSON documents, without gRPC transcoding. The rest
/// of the path is a key.
const DOCUMENTS: &str = "/api/v1/json";

/// Like [`DOCUMENTS`], for values that are any text, such as YAML.
const TEXTS: &str = "/api/v1/text";

/// The URL prefix that keys share with endpoints such as `/api/v1/kv/scan`.
const KV: &str = "/api/v1/kv";

/// The endpoint that grants and lists leases. A further segment is a lease id.
const LEASES: &str = "/api/v1/leases";

/// The endpoint that creates and lists indexes. A further segment is the name of an index.
const INDEXES: &str = "/api/v1/indexes";

/// The root of the paths for users, roles and tokens.
const ACCESS: &str = "/api/v1/access";

/// The path that streams changes.
pub(crate) const WATCH: &str = "/api/v1/watch";

/// The endpoint that long-polls for key changes.
pub const POLL: &str = "/api/v1/poll";

/// The long polls of queues and feeds.
pub(crate) const CLAIM_JOBS: &str = "/api/v1/queues/claim";
pub(crate) const READ_FEED: &str = "/api/v1/feeds/read";

/// What a request's method and path refer to.
#[derive(Debug)]
pub(super) enum Target<'a> {
    /// An RPC, with the decoded value of the path's variable.
    Rpc(&'static Route, Cow<'a, str>),
    /// The value of this key, which is the body of the request or the response.
    Document(Cow<'a, str>, BodyFormat),
    /// A path that supports only other methods.
    WrongMethod,
}

/// The format of a body that is a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyFormat {
    Json,
    Text,
}

impl<'a> Target<'a> {
    /// Parses the raw `path`.
    ///
    /// # Errors
    ///
    /// UNKNOWN_PATH. INVALID_KEY if the key is empty, has malformed percent-encoding, or is not
    /// UTF-8, and for a write of a key that is named like an endpoint. INVALID_REQUEST for another invalid variable.
    pub(super) fn parse(method: &Method, path: &'a str) -> Result<Self> {
        for (prefix, format) in [(DOCUMENTS, BodyFormat::Json), (TEXTS, BodyFormat::Text)] {
            if let Some(encoded) = below(path, prefix) {
                return Ok(Self::Document(decode_key(encoded)?, format));
            }
        }

        // A literal route, such as `/api/v1/kv/range`, takes precedence over `/api/v1/kv/{key}`.
        let best =
            routes(path).min_by_key(|(it, _)| (method != it.method, !it.variable.is_empty()));
        let Some((route, encoded)) = best else {
            let message = format!("there is no path {path:?}; /openapi.json lists all paths");
            return Err(Error::new(Reason::UnknownPath, message));
        };

        let invalid =
            |message| Error::new(Reason::InvalidRequest, message).with("field", route.variable);
        let variable = match route.variable {
            "key" => decode_key(encoded)?,
            "id" if route.prefix == LEASES && encoded.parse::<u64>().is_err() => {
                return Err(invalid(
                    "the lease id in the path is invalid; it must be the decimal number that the grant returned",
                ));
            }
            _ => decode(encoded).ok_or_else(|| invalid("the path is not percent-encoded UTF-8"))?,
        };
        if method != route.method {
            return Ok(Self::WrongMethod);
        }

        if writes_reserved_key(route, &variable) {
            let message = format!(
                "{KV}/{variable} is an endpoint, so the key {variable:?} cannot be written at this path; use /api/v1/keys/{variable}"
            );
            return Err(Error::new(Reason::InvalidKey, message));
        }
        Ok(Self::Rpc(route, variable))
    }

    /// Returns the key at the end of the path.
    pub(super) fn key(&self) -> Option<&str> {
        match self {
            Self::Rpc(Route { variable: "key", .. }, key) | Self::Document(key, _) => Some(key),
            _ => None,
        }
    }

    /// If `path` names a key with this method but an endpoint with another, returns a `Link` header
    /// with the key's unambiguous URL. For example, GET `/api/v1/kv/batch` reads the key `batch`.
    pub(super) fn canonical_link(&self, path: &str) -> Option<HeaderValue> {
        let key = self.key().filter(|_| ROUTES.iter().any(|route| route.prefix == path))?;
        HeaderValue::try_from(format!("</api/v1/keys/{key}>; rel=\"canonical\"")).ok()
    }
}

/// True if `route` writes `key` at the URL of an endpoint. A client that then reads the same URL could
/// receive the entire store. `key` is decoded, because a proxy may decode the URL of that read.
fn writes_reserved_key(route: &Route, key: &str) -> bool {
    let is_endpoint = |it: &Route| it.variable.is_empty() && below(it.prefix, KV) == Some(key);
    route.prefix == KV && route.method != "GET" && ROUTES.iter().any(is_endpoint)
}

/// Returns the routes that match `path`, each with the encoded value of its variable.
fn routes(path: &str) -> impl Iterator<Item = (&'static Route, &str)> {
    ROUTES.iter().filter_map(move |route| {
        if route.variable.is_empty() {
            return (path == route.prefix).then_some((route, ""));
        }

        let value = below(path, route.prefix)?.strip_suffix(route.suffix)?;
        let is_match = route.variable == "key" || !(value.is_empty() || value.contains('/'));
        is_match.then_some((route, value))
    })
}

/// True if the path addresses one or more leases.
pub(super) fn is_of_leases(path: &str) -> bool {
    path == "/api/v1/renew-leases" || below(path, LEASES).is_some()
}

/// True if the path addresses one or more indexes.
pub(crate) fn is_of_indexes(path: &str) -> bool {
    below(path, INDEXES).is_some()
}

/// True if the path changes a quota or a history policy.
pub(super) fn changes_policy(path: &str) -> bool {
    let action = |root| below(path, root).unwrap_or_default();
    matches!(action("/api/v1/history"), "enable" | "disable")
        || matches!(action("/api/v1/quotas"), "set" | "delete")
}

/// True if a path is admin-only regardless of method. This covers all access control paths except
/// `whoami`.
pub(crate) fn is_for_admins(path: &str) -> bool {
    below(path, ACCESS).is_some()
}

/// True if the path addresses one or more keys.
pub(super) fn is_of_keys(path: &str) -> bool {
    let others = ["/api/v1/ring", "/api/v1/whoami", WATCH, POLL];
    let is_of = |root| below(path, root).is_some();
    !others.contains(&path)
        && !is_of("/api/v1/queues")
        && !is_of("/api/v1/feeds")
        && !is_of_leases(path)
        && !is_of_indexes(path)
        && !is_for_admins(path)
}

/// Returns the HTTP methods that `path` supports, as the value of an `Allow` header.
pub(super) fn allowed_methods(path: &str) -> String {
    if below(path, DOCUMENTS).is_some() {
        return "GET, HEAD, PUT, DELETE, PATCH".to_owned();
    }
    if below(path, TEXTS).is_some() {
        return "GET, HEAD, PUT, DELETE".to_owned();
    }

    let mut methods = vec!["GET", "PUT", "PATCH", "DELETE", "POST"];
    let is_allowed =
        |route, encoded| !decode(encoded).is_some_and(|key| writes_reserved_key(route, &key));
    methods.retain(|method| {
        routes(path).any(|(route, encoded)| route.method == *method && is_allowed(route, encoded))
    });
    methods.join(", ").replace("GET", "GET, HEAD")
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
pub(crate) fn decode(text: &str) -> Option<Cow<'_, str>> {
    let malformed = text.split('%').skip(1).any(|escape| {
        let digits = escape.as_bytes().get(..2);
        !digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    });
    if malformed {
        return None;
    }
    percent_decode_str(text).decode_utf8().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_may_have_slashes_and_are_decoded_once() {
        for (path, key) in [
            ("/api/v1/ring", None),
            ("/api/v1/kv/range", None),
            ("/api/v1/kv/a", Some("a")),
            ("/api/v1/kv/a/b%2Fc", Some("a/b/c")),
            ("/api/v1/keys//a/", Some("/a/")),
            ("/api/v1/json/a%252Fb/c+d", Some("a%2Fb/c+d")),
        ] {
            assert_eq!(Target::parse(&Method::GET, path).expect(path).key(), key);
        }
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
            let error = Target::parse(&Method::GET, path).expect_err(path);
            assert_eq!(error.reason(), Reason::InvalidKey, "{path}");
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
            let error = Target::parse(&Method::GET, path).expect_err(path);
            assert_eq!(error.reason(), Reason::UnknownPath, "{path}");
        }
    }
}
