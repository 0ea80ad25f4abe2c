//! Translates the cluster's roles into etcd's, which cover exactly the same keys.

use std::collections::{BTreeMap, BTreeSet};

use kvstore_core::access::{ADMIN, Document, READER, User};

use crate::etcd_snapshot::{Permission, ROOT, Role};

/// Replaces the name of an ordinary role `root`, which would grant everything in etcd. No role of
/// the cluster has a colon in its name.
pub(super) const RENAMED_ROOT: &str = "kvstore:root";

/// Returns the stored roles, `root`, and `reader` if a user has that role.
pub(super) fn translate(document: &Document) -> Vec<Role> {
    let mut roles = vec![role(ROOT, &[], &[])];
    if document.users.values().any(|user| user.roles.contains(READER)) {
        roles.push(role(READER, &[String::new()], &[]));
    }

    let stored = document.roles.iter();
    roles.extend(stored.map(|(name, rights)| role(etcd_name(name), &rights.read, &rights.write)));
    roles
}

/// Returns etcd's names for the roles of `user`.
pub(super) fn of_user<'a>(document: &Document, user: &'a User) -> BTreeSet<&'a str> {
    let exists = |name: &&str| [ADMIN, READER].contains(name) || document.roles.contains_key(*name);
    user.roles.iter().map(String::as_str).filter(exists).map(etcd_name).collect()
}

fn etcd_name(role: &str) -> &str {
    match role {
        ADMIN => ROOT,
        ROOT => RENAMED_ROOT,
        other => other,
    }
}

/// Each prefix gets one permission, because `etcdctl role grant-permission` replaces only one.
fn role(name: &str, read: &[String], write: &[String]) -> Role {
    let mut kinds: BTreeMap<_, _> = read.iter().map(|prefix| (prefix, Permission::READ)).collect();
    for prefix in write {
        let kind = if read.contains(prefix) { Permission::READ_WRITE } else { Permission::WRITE };
        kinds.insert(prefix, kind);
    }

    let permissions = kinds.into_iter().filter_map(|(prefix, kind)| permission(prefix, kind));
    Role { name: name.to_owned().into(), permissions: permissions.collect() }
}

/// Returns `None` for a prefix with a character above U+00FF, which matches no key in etcd mode.
fn permission(prefix: &str, kind: i32) -> Option<Permission> {
    let bytes: Vec<u8> = prefix.chars().map(|it| u8::try_from(it).ok()).collect::<Option<_>>()?;

    // A zero byte stands for no upper bound, and for the lowest key.
    let range_end = match bytes.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&bytes[..last], &[bytes[last] + 1]].concat(),
        None => vec![0],
    };
    let key = if bytes.is_empty() { vec![0] } else { bytes };
    Some(Permission { kind, key: key.into(), range_end: range_end.into() })
}
