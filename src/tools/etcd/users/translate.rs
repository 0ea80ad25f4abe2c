//! Translates etcd's users and roles without widening a permission. No I/O.
//!
//! Each entry is tried on a copy of the cluster's access document, so that a dry run applies the
//! cluster's own rules.

use std::collections::{BTreeMap, BTreeSet};

use kvstore_api::etcd_snapshot::{Permission, ROOT};
use kvstore_core::access::{
    ADMIN, ANONYMOUS, COMMON_NAME_PREFIX, ChangeRecord, Document, Role, User, UserChange,
    check_password_hash,
};
use kvstore_core::types::KEY_BYTES_MAX;
use kvstore_net::proto::admin::GetAccessResponse;
use xxhash_rust::xxh3::xxh3_64;

use super::super::loader::native_key;
use super::super::summary::Omission;
use super::prefixes::{PREFIXES_MAX, exact_prefixes};
use super::{AccessPlan, MARKER_ROLE, PlannedUser, SourceAccess};

struct Translation<'a> {
    source: &'a SourceAccess,
    binds_common_names: bool,
    document: Document,
    /// The cluster's name for each role of etcd.
    role_names: BTreeMap<&'a [u8], String>,
    plan: AccessPlan,
}

/// Plans the changes for a cluster that has the users and roles `existing`.
pub(super) fn translate(
    source: &SourceAccess,
    existing: GetAccessResponse,
    binds_common_names: bool,
) -> AccessPlan {
    let mut translation = Translation {
        source,
        binds_common_names,
        document: document_of(existing),
        role_names: BTreeMap::from([(ROOT.as_bytes(), ADMIN.to_owned())]),
        plan: AccessPlan::default(),
    };
    for role in source.roles.iter().filter(|role| role.name != ROOT) {
        translation.add_role(role);
    }
    for user in
        source.users.iter().filter(|it| it.name != ROOT || !source.report.has_placeholder_root)
    {
        if let Err(reason) = translation.add_user(user) {
            translation.omit(format!("user {}", quoted(&user.name)), reason);
        }
    }

    if source.is_truncated || translation.document.check_size().is_err() {
        return AccessPlan::omitting("they exceed the cluster's limit of 1 MiB");
    }
    if !source.is_enabled && !translation.plan.users.is_empty() {
        translation.omit(
            "the logins of all users".to_owned(),
            "authentication is disabled in etcd, so the users are disabled; review them, and run `kvstore user set NAME --enable`",
        );
    }
    if !source.report.warnings.is_empty() {
        translation.omit(
            "the access rules of the kvstore cluster that etcd's format cannot hold".to_owned(),
            "`kvstore etcd inspect` lists them for a snapshot file, and `kvstore backup` keeps all users",
        );
    }
    translation.plan
}

impl<'a> Translation<'a> {
    /// Adds a role, under another name if its own is invalid or has another meaning in the cluster.
    fn add_role(&mut self, source: &'a kvstore_api::etcd_snapshot::Role) {
        let read = self.prefixes(source, Permission::READ, "read");
        let write = self.prefixes(source, Permission::WRITE, "write");
        let original = native_key(&source.name);
        let hash = xxh3_64(format!("{original:?}{read:?}{write:?}").as_bytes());
        let role = Role { read, write, ..Role::default() };

        let names = [original.clone(), format!("etcd-{original}"), format!("etcd-{hash:016x}")];
        let name = names.into_iter().filter(|name| name != MARKER_ROLE).find(|name| {
            self.document.roles.get(name).is_none_or(|existing| *existing == role)
                && self.document.set_role(name, role.clone()).is_ok()
        });

        let subject = format!("role {}", quoted(&source.name));
        let Some(name) = name else { return self.omit(subject, "its name is taken") };
        if name != original {
            let reason = format!("it is invalid or taken, so the role is named {name}");
            self.omit(format!("the name of {subject}"), reason);
        }
        self.role_names.insert(&source.name, name.clone());
        self.plan.roles.insert(name, role);
    }

    /// Returns the prefixes on which `role` has the permission `kind`.
    fn prefixes(
        &mut self,
        role: &kvstore_api::etcd_snapshot::Role,
        kind: i32,
        verb: &str,
    ) -> Vec<String> {
        let mut prefixes = Vec::new();
        let kinds = [kind, Permission::READ_WRITE];
        for permission in role.permissions.iter().filter(|it| kinds.contains(&it.kind)) {
            let Permission { key, range_end, .. } = permission;
            let exact = exact_prefixes(key, range_end);
            let exact: Option<Vec<_>> =
                exact.map(|it| it.iter().map(|it| native_key(it)).collect());

            let reason = match exact {
                None => "roles grant prefixes, and a prefix would cover more keys",
                Some(exact) if prefixes.len() + exact.len() > PREFIXES_MAX => {
                    "the role would have too many prefixes"
                }
                Some(exact) if exact.iter().any(|prefix| prefix.len() > KEY_BYTES_MAX) => {
                    "the prefix is longer than any key"
                }
                Some(exact) => {
                    prefixes.extend(exact);
                    continue;
                }
            };

            let keys = match &range_end[..] {
                [] => format!("the key {}", quoted(key)),
                [0] => format!("the keys from {}", quoted(key)),
                end => format!("the keys from {} to {}", quoted(key), quoted(end)),
            };
            let subject = format!("the permission of role {} to {verb} {keys}", quoted(&role.name));
            self.omit(subject, reason);
        }
        prefixes
    }

    /// Adds a user, or returns the reason against it.
    fn add_user(&mut self, source: &kvstore_api::etcd_snapshot::User) -> Result<(), String> {
        let name = native_key(&source.name);
        if name == ANONYMOUS {
            return Err("clients without credentials would get its permissions".to_owned());
        }
        if name == ADMIN || self.document.users.contains_key(&name) {
            return Err("the cluster has a user with this name, which stays unchanged".to_owned());
        }

        // A role that etcd lacks grants nothing there, even if the cluster has such a role.
        let roles = source.roles.iter().filter_map(|role| self.role_names.get(role.as_bytes()));
        let roles: BTreeSet<_> = roles.cloned().chain([MARKER_ROLE.to_owned()]).collect();
        self.set_user(&name, UserChange { roles: Some(roles.clone()), ..UserChange::default() })?;

        let has_password = source.has_password();
        let password_hash =
            if has_password { self.password(&name, &source.password) } else { None };
        let certificate = self.certificate(&name, has_password);

        let is_disabled = !self.source.is_enabled;
        self.plan
            .users
            .insert(name, PlannedUser { roles, is_disabled, password_hash, certificate });
        Ok(())
    }

    fn password(&mut self, user: &str, hash: &[u8]) -> Option<String> {
        let hash = String::from_utf8_lossy(hash).into_owned();
        let stored = check_password_hash(&hash).and_then(|()| {
            let stored = self.document.set_password(user, &hash, ChangeRecord::default());
            stored.map_err(|error| error.to_string())
        });

        let Err(reason) = stored else { return Some(hash) };
        self.omit(format!("the password of user {user:?}"), reason);
        None
    }

    /// Binds a common name only on request, because a snapshot shows neither whether etcd accepts
    /// certificates, nor from which CA.
    fn certificate(&mut self, user: &str, has_password: bool) -> Option<String> {
        let name = format!("{COMMON_NAME_PREFIX}{user}");
        let reason = if self.binds_common_names {
            let certificates = Some([name.clone()].into());
            match self.set_user(user, UserChange { certificates, ..UserChange::default() }) {
                Ok(()) => return Some(name),
                Err(reason) => reason,
            }
        } else if has_password {
            return None;
        } else {
            "the user has no password; if the cluster trusts only etcd's CA, use --bind-common-names"
                .to_owned()
        };

        self.omit(format!("the certificate login of user {user:?}"), reason);
        None
    }

    fn set_user(&mut self, name: &str, change: UserChange) -> Result<(), String> {
        let result = self.document.set_user(name, change, ChangeRecord::default(), true);
        result.map_err(|error| error.to_string())
    }

    fn omit(&mut self, subject: String, reason: impl Into<String>) {
        self.plan.omitted.push(Omission::new(subject, reason));
    }
}

/// Returns the cluster's roles, and the users that no unfinished migration has created.
fn document_of(existing: GetAccessResponse) -> Document {
    let mut document = Document::default();
    for role in existing.roles {
        let rights =
            Role { read: role.read, write: role.write, observe: role.observe, ..Role::default() };
        document.roles.insert(role.name, rights);
    }
    document.roles.insert(MARKER_ROLE.to_owned(), Role::default());

    for user in existing.users.into_iter().filter(|user| !super::is_marked(user)) {
        let certificates = user.certificates.into_iter().collect();
        document.users.insert(user.name, User { certificates, ..User::default() });
    }
    document
}

fn quoted(name: &[u8]) -> String {
    std::str::from_utf8(name)
        .map_or_else(|_| format!("\"{}\"", name.escape_ascii()), |name| format!("{name:?}"))
}
