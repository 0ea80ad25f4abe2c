//! Creates etcd's users, roles and password hashes in the cluster.
//!
//! A migration never changes the cluster's own users and roles. Until it ends, the users that it has
//! created have an empty marker role, so that a later attempt can recognize and update them.

mod prefixes;
mod translate;

use std::collections::{BTreeMap, BTreeSet};

use kvstore_core::access::Role;
use kvstore_net::Client;
use kvstore_net::proto::admin::{
    DeletePasswordRequest, DeleteRoleRequest, GetAccessRequest, GetAccessResponse, Names,
    SetPasswordRequest, SetRoleRequest, SetUserRequest, User, WhoAmIRequest,
};

use super::summary::{AccessCounts, Omission, Summary};
use super::target::{Target, precondition};
use crate::error::Result;

const MARKER_ROLE: &str = "migrating-from-etcd";

const UNPROTECTED: &str = "etcd requires authentication, but the cluster does not, so every client could read and write all keys; set kvstore.security.dir and leave kvstore.security.required on, or accept that with --skip-users";

/// Options for etcd's users.
#[derive(Clone, Copy, clap::Args)]
pub(super) struct UserArgs {
    /// Do not migrate users and roles, and accept a cluster without authentication
    #[arg(long)]
    pub(super) skip_users: bool,
    /// Let a client certificate authenticate the migrated user whose name is its common name, as
    /// etcd's --client-cert-auth does
    #[arg(long, conflicts_with = "skip_users")]
    bind_common_names: bool,
}

impl UserArgs {
    /// Fails if `target` would expose the keys of an etcd with authentication to all clients, unless
    /// the operator has accepted that.
    pub(super) fn require_secured(self, target: &Target) -> Result<()> {
        if target.is_secured() || self.skip_users {
            return Ok(());
        }
        Err(precondition(UNPROTECTED))
    }
}

/// The users and roles of etcd.
#[derive(Default, PartialEq)]
pub(super) struct SourceAccess {
    pub(super) is_enabled: bool,
    /// True if there are too many to read.
    pub(super) is_truncated: bool,
    pub(super) users: Vec<kvstore_api::etcd_snapshot::User>,
    pub(super) roles: Vec<kvstore_api::etcd_snapshot::Role>,
    pub(super) report: kvstore_api::etcd_snapshot::ExportReport,
}

/// The users and roles to create.
#[derive(Default)]
pub(super) struct AccessPlan {
    roles: BTreeMap<String, Role>,
    users: BTreeMap<String, PlannedUser>,
    omitted: Vec<Omission>,
}

struct PlannedUser {
    roles: BTreeSet<String>,
    is_disabled: bool,
    password_hash: Option<String>,
    certificate: Option<String>,
}

impl AccessPlan {
    pub(super) async fn new(
        source: &SourceAccess,
        target: &Target,
        args: UserArgs,
    ) -> Result<Self> {
        if source.is_enabled {
            args.require_secured(target)?;
        }
        if source.users.is_empty() && source.roles.is_empty() {
            return Ok(Self::default());
        }
        if args.skip_users {
            return Ok(Self::omitting("--skip-users is set"));
        }

        Ok(match existing_access(target.client()).await? {
            Some(existing) => translate::translate(source, existing, args.bind_common_names),
            None => Self::omitting("neither etcd nor the cluster requires authentication"),
        })
    }

    /// Returns a plan that creates nothing.
    pub(super) fn omitting(reason: &str) -> Self {
        Self { omitted: vec![Omission::new("users and roles", reason)], ..Self::default() }
    }

    pub(super) fn has_users(&self) -> bool {
        !self.users.is_empty()
    }

    pub(super) fn describe(&self, summary: &mut Summary) {
        let users = self.users.len() as u64;
        let roles = self.roles.len() as u64;
        summary.access = (users + roles > 0).then_some(AccessCounts { users, roles });
        summary.omitted.extend_from_slice(&self.omitted);
    }

    /// Creates the roles and users, and disables the other users of earlier attempts. Deleting
    /// those would revoke their certificates for good. Idempotent.
    pub(super) async fn apply(&self, client: &Client) -> Result<()> {
        let existing = client.get_access(GetAccessRequest {}).await?;
        for User { name, .. } in existing.users.into_iter().filter(is_marked) {
            if !self.users.contains_key(&name) {
                let request = with_roles(name, vec![MARKER_ROLE.to_owned()]);
                client.set_user(SetUserRequest { disabled: Some(true), ..request }).await?;
            }
        }

        let marker = self.has_users().then(|| (MARKER_ROLE.to_owned(), Role::default()));
        for (name, Role { read, write, .. }) in self.roles.clone().into_iter().chain(marker) {
            if name == MARKER_ROLE || existing.roles.iter().all(|role| role.name != name) {
                client.set_role(SetRoleRequest { name, read, write, observe: false }).await?;
            }
        }

        for (name, user) in &self.users {
            user.store(name, client).await?;
        }
        Ok(())
    }
}

impl PlannedUser {
    async fn store(&self, name: &str, client: &Client) -> Result<()> {
        let request = SetUserRequest {
            disabled: Some(self.is_disabled),
            certificates: Some(Names { names: self.certificate.iter().cloned().collect() }),
            ..with_roles(name.to_owned(), self.roles.iter().cloned().collect())
        };
        client.set_user(request).await?;

        if let Some(hash) = &self.password_hash {
            let request = SetPasswordRequest { user: name.into(), bcrypt_hash: hash.into() };
            client.set_password(request).await?;
        } else {
            let request = DeletePasswordRequest { user: name.into() };
            client.delete_password(request).await?;
        }
        Ok(())
    }
}

/// Removes the marker role after a migration.
pub(super) async fn remove_marker(client: &Client) -> Result<()> {
    let existing = client.get_access(GetAccessRequest {}).await?;
    for mut user in existing.users.into_iter().filter(is_marked) {
        user.roles.retain(|role| role != MARKER_ROLE);
        client.set_user(with_roles(user.name, user.roles)).await?;
    }

    if existing.roles.iter().any(|role| role.name == MARKER_ROLE) {
        client.delete_role(DeleteRoleRequest { name: MARKER_ROLE.to_owned() }).await?;
    }
    Ok(())
}

/// Returns the cluster's users and roles, or `None` if the cluster has no authentication.
async fn existing_access(client: &Client) -> Result<Option<GetAccessResponse>> {
    // GetAccess comes first and finds a reachable node, because WhoAmI is not retried.
    let existing = client.get_access(GetAccessRequest {}).await?;
    let is_secured = !client.who_am_i(WhoAmIRequest {}).await?.user.is_empty();
    Ok(is_secured.then_some(existing))
}

fn is_marked(user: &User) -> bool {
    user.roles.iter().any(|role| role == MARKER_ROLE)
}

fn with_roles(name: String, names: Vec<String>) -> SetUserRequest {
    SetUserRequest { name, roles: Some(Names { names }), ..SetUserRequest::default() }
}
