//! Key name matching: Spring's relaxed binding for files and environment variables, and "did you
//! mean" suggestions for unknown names.

use std::borrow::Cow;

/// Returns the canonical form used to compare names from files and `--set`. For example, `dataDir`,
/// `data_dir` and `data-dir` are equivalent.
pub(super) fn canonical(path: &str) -> String {
    path.chars().filter(|c| !matches!(c, '-' | '_')).flat_map(char::to_lowercase).collect()
}

/// Returns a key's environment variable name: upper case, with dots replaced by `_` and dashes
/// removed.
pub fn environment_name(path: &str) -> String {
    path.chars()
        .filter(|c| *c != '-')
        .map(|c| if c == '.' { '_' } else { c.to_ascii_uppercase() })
        .collect()
}

/// If the environment variable `name` starts with the variable name of the setting `path`, returns
/// the rest of `name`. A dash in `path` may be omitted or written as `_`. Ignores case, as Spring
/// does.
pub(super) fn strip_environment<'a>(name: &'a str, path: &str) -> Option<&'a str> {
    let mut rest = name;
    for wanted in path.bytes() {
        match wanted {
            b'-' => rest = rest.strip_prefix('_').unwrap_or(rest),
            b'.' => rest = rest.strip_prefix('_')?,
            _ => {
                let first = *rest.as_bytes().first()?;
                if !first.eq_ignore_ascii_case(&wanted) {
                    return None;
                }
                rest = &rest[1..];
            }
        }
    }
    Some(rest)
}

/// True for variables that Kubernetes and Docker links set for a service called `kvstore...` or
/// `node`. They are not meant as configuration: `KVSTORE_SERVICE_HOST`,
/// `KVSTORE_PORT_9090_TCP_ADDR`, `KVSTORE_GRPC_PORT=tcp://10.0.0.7:9090`.
pub(super) fn is_service_link(name: &str, value: &str) -> bool {
    let names_protocol = |tail: &str| {
        let (port, protocol) = tail.split_once('_').unwrap_or((tail, ""));
        !port.is_empty()
            && port.bytes().all(|byte| byte.is_ascii_digit())
            && ["TCP", "UDP", "SCTP"].iter().any(|known| protocol.starts_with(known))
    };
    let is_url = ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme));
    name.ends_with("_SERVICE_HOST")
        || name.ends_with("_SERVICE_PORT")
        || name.contains("_SERVICE_PORT_")
        || (name.ends_with("_PORT") && is_url)
        || name.split("_PORT_").skip(1).any(names_protocol)
}

/// Suggests a correction for the misspelled name `wrong`. Returns the name with the smallest edit
/// distance, allowing one edit per four characters (at least 1 edit, at most 4). If no name is that
/// close but exactly one ends with `wrong`, returns that name (`kvstore.grpc.port` for
/// `grpc.port`).
pub(super) fn nearest<'a>(
    wrong: &str,
    names: impl Iterator<Item = &'a str> + Clone,
) -> Option<&'a str> {
    // Longer input cannot be a misspelled name, and computing the edit distance is quadratic.
    if wrong.is_empty() || wrong.len() > 128 {
        return None;
    }
    let most = (wrong.chars().count() / 4).clamp(1, 4);
    names
        .clone()
        .map(|name| (strsim::osa_distance(wrong, name), name))
        .filter(|(edits, _)| *edits <= most)
        .min_by_key(|(edits, _)| *edits)
        .map(|(_, name)| name)
        .or_else(|| {
            let mut tails = names.filter(|name| {
                name.strip_suffix(wrong).is_some_and(|head| head.ends_with(['.', '_']))
            });
            tails.next().filter(|_| tails.next().is_none())
        })
}

/// True if the name of an unknown key suggests a secret.
pub(super) fn sounds_secret(path: &str) -> bool {
    let path = canonical(path);
    ["password", "secret", "token", "credential", "apikey", "privatekey"]
        .iter()
        .any(|word| path.contains(word))
}

/// Makes `text` fit for a message by replacing control characters and truncating it.
pub(super) fn shown(text: &str) -> Cow<'_, str> {
    const CHARS_MAX: usize = 80;
    if text.chars().count() <= CHARS_MAX && !text.chars().any(char::is_control) {
        return Cow::Borrowed(text);
    }
    let line: String =
        text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(CHARS_MAX).collect();
    Cow::Owned(format!("{line}..."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_names_omit_dashes_or_use_underscores() {
        let path = "kvstore.hash-ring.virtual-nodes-per-node";
        assert_eq!(environment_name(path), "KVSTORE_HASHRING_VIRTUALNODESPERNODE");
        for name in [
            "KVSTORE_HASHRING_VIRTUALNODESPERNODE",
            "KVSTORE_HASH_RING_VIRTUAL_NODES_PER_NODE",
            "KVSTORE_HASH_RING_VIRTUALNODESPERNODE",
            "kvstore_hashring_virtualnodespernode",
        ] {
            assert_eq!(strip_environment(name, path), Some(""), "{name}");
        }
        assert_eq!(strip_environment("KVSTOREHASHRING", "kvstore.hash-ring"), None);
        assert_eq!(strip_environment("KVSTORE_CLUSTER_JOIN_0", "kvstore.cluster.join"), Some("_0"));
        assert_eq!(strip_environment("KVSTÖRE", "kvstore.cluster.join"), None);
    }

    #[test]
    fn service_link_variables_are_ignored() {
        for (name, value) in [
            ("KVSTORE_SERVICE_HOST", "10.0.0.7"),
            ("KVSTORE_SERVICE_PORT", "9090"),
            ("KVSTORE_SERVICE_PORT_GRPC", "9090"),
            ("KVSTORE_PORT", "tcp://10.0.0.7:9090"),
            ("KVSTORE_GRPC_PORT", "tcp://10.0.0.7:9090"),
            ("KVSTORE_NODE1_PORT_9090_TCP_ADDR", "10.0.0.7"),
            ("KVSTORE_PORT_9090_TCP", "tcp://10.0.0.7:9090"),
        ] {
            assert!(is_service_link(name, value), "{name}");
        }
        for (name, value) in [
            ("KVSTORE_GRPC_PORT", "9090"),
            ("NODE_PORT", "8080"),
            ("KVSTORE_STORAGE_ENGINE", "lsm"),
        ] {
            assert!(!is_service_link(name, value), "{name}");
        }
    }

    #[test]
    fn nearest_suggests_plausible_typos_only() {
        let names = ["kvstore.grpc.port", "server.port", "kvstore.storage.engine"];
        let near = |wrong| nearest(wrong, names.iter().copied());
        assert_eq!(near("kvstore.storage.engnie"), Some("kvstore.storage.engine"));
        assert_eq!(near("server.prot"), Some("server.port"));
        assert_eq!(near("grpc.port"), Some("kvstore.grpc.port"));
        assert_eq!(near("port"), None, "two keys have this suffix");
        assert_eq!(near("something.else"), None);
        assert_eq!(near(""), None);
    }
}
