//! Writes the users and roles of a snapshot, in the form that etcd relies on.

use std::collections::BTreeMap;
use std::io;

use prost::Message as _;

use crate::etcd_snapshot::bolt::Loader;
use crate::etcd_snapshot::schema::{self, ExportReport, ROOT, Role, User};

/// etcd treats a request at authentication revision 0 as anonymous.
const AUTH_REVISION: u64 = 1;

/// The users and roles of a new snapshot, in any order.
#[derive(Default)]
pub struct AuthState {
    /// True if etcd enforces the roles. The user [`ROOT`] must then have the role [`ROOT`].
    pub is_enabled: bool,
    /// The users, whose names must be distinct.
    pub users: Vec<User>,
    /// The roles, whose names must be distinct.
    pub roles: Vec<Role>,
    /// What the users and roles cannot express.
    pub report: ExportReport,
}

impl AuthState {
    pub(crate) fn load(mut self, loader: &mut Loader) -> io::Result<()> {
        let is_root = |user: &User| user.name == ROOT && user.roles.iter().any(|role| role == ROOT);
        assert!(!self.is_enabled || self.users.iter().any(is_root), "etcd expires leases as root");

        loader.add(schema::AUTH_ENABLED.into(), vec![self.is_enabled.into()])?;
        loader.add(schema::AUTH_REVISION.into(), AUTH_REVISION.to_be_bytes().into())?;
        loader.finish_bucket(schema::AUTH)?;

        // etcd uses binary search on both lists.
        for user in &mut self.users {
            user.roles.sort_unstable();
        }
        for role in &mut self.roles {
            role.permissions.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        }

        let users = self.users.iter().map(|user| (user.name.to_vec(), user.encode_to_vec()));
        load_bucket(loader, schema::USERS, users.collect())?;
        let roles = self.roles.iter().map(|role| (role.name.to_vec(), role.encode_to_vec()));
        load_bucket(loader, schema::ROLES, roles.collect())?;

        loader.add(schema::REPORT.into(), self.report.encode_to_vec())?;
        loader.finish_bucket(schema::KVSTORE)
    }
}

fn load_bucket(
    loader: &mut Loader,
    name: &'static str,
    entries: BTreeMap<Vec<u8>, Vec<u8>>,
) -> io::Result<()> {
    entries.into_iter().try_for_each(|(key, value)| loader.add(key, value))?;
    loader.finish_bucket(name)
}
