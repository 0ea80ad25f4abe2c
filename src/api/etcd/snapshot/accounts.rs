//! Translates the cluster's users into etcd's, which are called accounts here. No I/O.
//!
//! etcd admits to an account both its password and, with `--client-cert-auth`, every certificate
//! whose common name is the account's name. An account therefore stands for up to two users: the
//! user of that name, and the user to whom that common name is bound. It gets only the roles that
//! both users have, and none if etcd could admit a certificate that the cluster has revoked.

use std::collections::{BTreeMap, BTreeSet};

use kvstore_core::access::{
    ADMIN, ANONYMOUS, COMMON_NAME_PREFIX, Document, OBSERVER, Password, User,
};
use kvstore_storage::util::time::Timestamp;
use prost::Message as _;

use super::revocations::Revocations;
use super::roles::{self, RENAMED_ROOT};
use crate::etcd_snapshot::{AuthState, ROOT, UserOptions};

/// Bounds the accounts and their warnings, because each common name repeats its user's roles.
const BYTES_MAX: usize = 3 << 20;

/// The protections that depend on etcd's flags, or that etcd lacks.
const GENERAL_WARNINGS: [&str; 3] = [
    "with --client-cert-auth, etcd logs in every trusted certificate whose common name is a user's name, including root, without a password or a binding; check which names your CAs have issued, or set only --trusted-ca-file",
    "a snapshot has no TLS settings; give etcd ca.crl as --client-crl-file (one list, in DER), and ca.crt as --trusted-ca-file, which makes client certificates mandatory",
    "etcd has no lease owners, audit log, operator access or external JWT issuer, and its own rules decide who may compact and read the status",
];

struct Translation<'a> {
    document: &'a Document,
    includes_passwords: bool,
    /// The user to whom each common name is bound.
    bindings: BTreeMap<&'a str, &'a str>,
    revocations: Revocations<'a>,
    state: AuthState,
    bytes: usize,
}

/// Returns the users and roles for etcd, or the reason why etcd would widen a user's rights.
pub(super) fn translate(
    document: &Document,
    is_guarded: bool,
    includes_passwords: bool,
    now: Timestamp,
) -> Result<AuthState, String> {
    // Even a node that requires no credentials enforces the roles of `anonymous`.
    let is_restricted = |user: &User| user.disabled || !user.roles.contains(ADMIN);
    let is_enabled = is_guarded || document.users.get(ANONYMOUS).is_some_and(is_restricted);
    if !is_enabled && *document == Document::default() {
        return Ok(AuthState::default());
    }

    let mut bindings = BTreeMap::new();
    for (name, user) in &document.users {
        bindings.extend(common_names(user).map(|common_name| (common_name, name.as_str())));
    }
    let revocations = Revocations::new(document, now);
    let state = AuthState { is_enabled, roles: roles::translate(document), ..AuthState::default() };
    let mut translation =
        Translation { document, includes_passwords, bindings, revocations, state, bytes: 0 };

    translation.describe_revocations();
    translation.add_root()?;
    translation.add_accounts();
    translation.describe_cluster();
    Ok(translation.state)
}

impl<'a> Translation<'a> {
    /// Adds `root` with all permissions, without which etcd cannot expire a lease that has keys.
    fn add_root(&mut self) -> Result<(), String> {
        let users = self.users_of(ROOT);
        let is_admin = |name: &str| self.document.users[name].roles.contains(ADMIN);
        let promoted = users.iter().find(|name| self.is_active(name) && !is_admin(name));
        if let Some(name) = promoted.filter(|_| self.state.is_enabled) {
            return Err(format!(
                "user {name:?} lacks the role admin, but has the name or the common name root, to which etcd gives all permissions; give that user another name and certificate, or the role admin"
            ));
        }

        let has_rejected_certificates =
            self.has_revoked_certificates(ROOT) || !users.iter().all(|user| self.is_active(user));
        let password = self.password(ROOT).filter(|_| is_admin(ROOT));
        let is_bound = self.bound_user(ROOT).is_some_and(is_admin) && !has_rejected_certificates;

        self.state.report.has_placeholder_root = password.is_none() && !is_bound;
        self.push(ROOT, password, &[ROOT].into());
        if has_rejected_certificates {
            self.warn("certificates with the common name root may be revoked or disabled, but etcd cannot restrict that user; list them in --client-crl-file before you set --client-cert-auth");
        }
        Ok(())
    }

    fn add_accounts(&mut self) {
        let users = self.document.users.keys().map(String::as_str);
        let names: BTreeSet<_> = users.chain(self.bindings.keys().copied()).collect();

        for name in names {
            if self.bytes > BYTES_MAX {
                return self.warn(format!(
                    "the users from {name:?} onwards are omitted, because the users exceed {BYTES_MAX} bytes"
                ));
            }

            self.describe_user(name);
            if name != ROOT {
                self.add_account(name);
            }
        }
    }

    fn add_account(&mut self, name: &'a str) {
        let users = self.users_of(name);
        let Some(user) = users.iter().find(|user| self.is_active(user)) else { return };
        let password = self.password(name);

        let restriction = if password.is_none() && self.bound_user(name).is_none() {
            if common_names(&self.document.users[name]).next().is_some() {
                return;
            }
            Some("it has neither a password nor a bound common name, and etcd has no other logins")
        } else if !users.iter().all(|user| self.is_active(user)) {
            Some("a user who cannot log in has the same name or common name")
        } else if self.has_revoked_certificates(name) {
            Some(
                "etcd could accept revoked certificates under that name, unless --client-crl-file lists them",
            )
        } else {
            None
        };

        let mut roles = self.roles_of(user);
        if let Some(reason) = restriction {
            self.warn(format!(
                "user {name:?} has no roles, because {reason}; resolve that, and grant {roles:?} with `etcdctl user grant-role`"
            ));
            roles.clear();
        } else if let [_, other] = users[..] {
            roles = shared_roles(roles, self.roles_of(other));
            self.warn(format!(
                "user {name:?} has only the roles {roles:?}, because its name is also a common name of user {other:?}"
            ));
        }
        self.push(name, password, &roles);
    }

    /// Warns of what the user `name` loses in all of its accounts.
    fn describe_user(&mut self, name: &str) {
        let document = self.document;
        let Some(user) = document.users.get(name) else { return };
        if user.disabled {
            return self.warn(format!("user {name:?} is omitted, because it is disabled"));
        }
        if name == ANONYMOUS {
            return self.warn(format!("user {name:?} is omitted, because etcd has no such user"));
        }

        let aliases: Vec<_> = common_names(user).filter(|alias| *alias != name).collect();
        if !aliases.is_empty() {
            self.warn(format!("the certificates of user {name:?} log in as the users {aliases:?}"));
        }

        let observes = |role: &String| {
            role == OBSERVER || document.roles.get(role).is_some_and(|role| role.observe)
        };
        let features = [
            ("tokens", document.tokens.values().any(|token| token.user == name)),
            ("bound alternative names", common_names(user).count() < user.certificates.len()),
            ("request limits", user.rate > 0 || user.in_flight > 0),
            ("observe permission", user.roles.iter().any(observes)),
        ];
        for (feature, _) in features.into_iter().filter(|(_, is_used)| *is_used) {
            self.warn(format!("user {name:?} loses its {feature}, which etcd does not support"));
        }

        if !self.includes_passwords && document.password(name).is_some() {
            self.warn(format!(
                "user {name:?} loses its password, because the snapshot was saved without a credential"
            ));
        }
    }

    fn describe_revocations(&mut self) {
        for id in self.revocations.unnamed.clone() {
            self.warn(format!(
                "all users but root lose their roles, because a revoked certificate has an unknown common name; run `kvstore cert revoke {id} --comment CN:NAME`, and save another snapshot"
            ));
        }
    }

    fn describe_cluster(&mut self) {
        if self.document.roles.contains_key(ROOT) {
            self.warn(format!(
                "role \"{ROOT}\" is named \"{RENAMED_ROOT}\", because its name grants everything in etcd"
            ));
        }
        if !self.state.is_enabled {
            return self.warn("etcd will not enforce the roles, because the node that saved the snapshot did not require authentication");
        }

        let admins = self.state.users.iter().filter(|user| user.roles.iter().any(|it| it == ROOT));
        if admins.count() == 1 && self.state.report.has_placeholder_root {
            self.warn("no administrator can log in; give one a password and save another snapshot, or use --client-cert-auth and a certificate with the common name root");
        }
        for warning in GENERAL_WARNINGS {
            self.warn(warning);
        }
    }

    /// Returns the users whose credentials etcd would admit to the account `name`.
    fn users_of(&self, name: &'a str) -> Vec<&'a str> {
        let namesake = self.document.users.contains_key(name).then_some(name);
        let bound = self.bindings.get(name).copied().filter(|user| *user != name);
        namesake.into_iter().chain(bound).collect()
    }

    /// True if `user` exists and can log in.
    fn is_active(&self, user: &str) -> bool {
        user != ANONYMOUS && self.document.users.get(user).is_some_and(|user| !user.disabled)
    }

    fn bound_user(&self, common_name: &str) -> Option<&'a str> {
        self.bindings.get(common_name).copied().filter(|user| self.is_active(user))
    }

    fn password(&self, user: &str) -> Option<&'a Password> {
        self.document.password(user).filter(|_| self.includes_passwords && self.is_active(user))
    }

    fn has_revoked_certificates(&self, account: &'a str) -> bool {
        let has_cutoff = |user: &str| self.document.users[user].certificates_made_after > 0;
        self.revocations.may_include(account) || self.users_of(account).into_iter().any(has_cutoff)
    }

    fn roles_of(&self, user: &str) -> BTreeSet<&'a str> {
        roles::of_user(self.document, &self.document.users[user])
    }

    /// An empty hash matches no password. etcd's option `no_password` is not used, because
    /// `etcdctl user passwd` has no effect on such an account.
    fn push(&mut self, name: &str, password: Option<&Password>, roles: &BTreeSet<&str>) {
        let account = crate::etcd_snapshot::User {
            name: name.to_owned().into(),
            password: password.map_or("", Password::hash).to_owned().into(),
            roles: roles.iter().copied().map(str::to_owned).collect(),
            options: Some(UserOptions::default()),
        };

        self.bytes += account.encoded_len() + roles.len() * size_of::<String>();
        self.state.users.push(account);
    }

    fn warn(&mut self, warning: impl Into<String>) {
        let warning = warning.into();
        self.bytes += warning.len();
        self.state.report.warnings.push(warning);
    }
}

fn common_names(user: &User) -> impl Iterator<Item = &str> {
    user.certificates.iter().filter_map(|name| name.strip_prefix(COMMON_NAME_PREFIX))
}

/// Returns the intersection, in which `root` counts as every role.
fn shared_roles<'a>(left: BTreeSet<&'a str>, right: BTreeSet<&'a str>) -> BTreeSet<&'a str> {
    match (left.contains(ROOT), right.contains(ROOT)) {
        (true, _) => right,
        (_, true) => left,
        _ => &left & &right,
    }
}
