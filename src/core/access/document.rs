//! The access document: the cluster's replicated users, roles and tokens.
//!
//! The document is stored as JSON under one key of the meta group (the Raft group for cluster
//! metadata). This module parses, validates and modifies it, without using the clock or the
//! network.
//!
//! ```json
//! { "format": 1,
//!   "roles": { "orders": { "read": ["orders/"], "write": [], "observe": false, "changed": .. } },
//!   "users": { "ada": { "roles": ["orders"], "disabled": false, "changed": {..} } },
//!   "tokens": { "<SHA-256 of the token>": { "user": "ada", "ends": 0, "changed": {..} } } }
//! ```
//!
//! # Rules
//!
//! * Roles [`ADMIN`], [`OBSERVER`] and [`READER`] are built in. They are not in the document.
//! * A document with an unknown field or another format is rejected entirely, because rewriting
//!   it would drop permissions that this binary does not understand.
//! * A change must not remove the last admin, unless it is forced.
//! * Deleting a user revokes its certificates; see `deleted` and `certificates`.
//! * A user inherits nothing from a deleted user of the same name; see `incarnations`.

mod certificates;
mod deleted;
mod incarnations;
mod passwords;
mod restore;

use std::collections::{BTreeMap, BTreeSet};

use kvstore_storage::util::time::Timestamp;
use serde::{Deserialize, Serialize};

pub use self::certificates::{COMMENT_BYTES_MAX, CertificateRules, Exemption, Revocation};
use self::deleted::{EncodedDocument, Tombstones};
use self::incarnations::Incarnations;
pub use self::incarnations::principal_name;
pub use self::passwords::{Password, check_password_hash};
use super::credential::TokenHash;
use super::lookup::OTHERS;
use super::rights::{Keys, Rights};
use crate::cluster::TransitionError;
use crate::types::KEY_BYTES_MAX;

/// The built-in role with all permissions, and the name of the user that has it in a new cluster.
pub const ADMIN: &str = "admin";

/// The built-in role that may view node status and metrics.
pub const OBSERVER: &str = "observer";

/// The built-in role that reads all keys.
pub const READER: &str = "reader";

/// The user that unauthenticated clients act as.
pub const ANONYMOUS: &str = "anonymous";

/// The name under which the operator (a client that proves knowledge of the cluster secret) appears
/// in logs. It is reserved, so no user can have it.
pub const OPERATOR: &str = "operator";

/// Maximum size of the JSON document that stores all users, roles and tokens. It is enough for
/// about 4,000 tokens.
pub const DOCUMENT_BYTES_MAX: usize = 1 << 20;

/// Maximum number of roles or certificate names per user, and of prefixes per role.
const LIST_MAX: usize = 256;

/// Maximum length of a role name.
const ROLE_NAME_MAX: usize = 64;

/// Maximum length of a user name. OpenID Connect has the same limit for subjects.
const USER_NAME_MAX: usize = 255;

/// Maximum length of a certificate name.
const CERTIFICATE_NAME_MAX: usize = 512;

const FORMAT: u32 = 1;

type Result<T, E = TransitionError> = std::result::Result<T, E>;

/// Records who last changed an entry, and when.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeRecord {
    /// The user who made the change.
    pub by: String,
    /// The time of the change, in milliseconds since the Unix epoch.
    pub at: u64,
}

/// A named set of permissions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Role {
    /// The key prefixes that may be read.
    pub read: Vec<String>,
    /// The key prefixes that may be written.
    pub write: Vec<String>,
    /// True if the role may view node status and metrics.
    pub observe: bool,
    /// See [`ChangeRecord`].
    pub changed: ChangeRecord,
}

/// A user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct User {
    /// Names of its roles.
    pub roles: BTreeSet<String>,
    /// True if the user's credentials are rejected.
    pub disabled: bool,
    /// The certificate names that map to this user, prefixed with their type, such as
    /// `URI:spiffe://a/b`. Names must match exactly.
    pub certificates: BTreeSet<String>,
    /// Certificates issued at or before this time, in milliseconds, are rejected. 0 rejects none.
    pub certificates_made_after: u64,
    /// Maximum calls per second on each node, or 0 for no limit.
    pub rate: u32,
    /// Maximum concurrent calls on each node, or 0 for no limit.
    pub in_flight: u32,
    /// See [`ChangeRecord`].
    pub changed: ChangeRecord,
}

/// A token of a user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Token {
    /// The name of the user that the token authenticates.
    pub user: String,
    /// The expiry time in milliseconds, or 0 if the token never expires.
    pub ends: u64,
    /// See [`ChangeRecord`].
    pub changed: ChangeRecord,
}

/// A partial update of a user. Fields that are `None` stay unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserChange {
    /// See [`User::roles`].
    pub roles: Option<BTreeSet<String>>,
    /// See [`User::disabled`].
    pub disabled: Option<bool>,
    /// See [`User::certificates`].
    pub certificates: Option<BTreeSet<String>>,
    /// See [`User::certificates_made_after`].
    pub certificates_made_after: Option<Timestamp>,
    /// See [`User::rate`].
    pub rate: Option<u32>,
    /// See [`User::in_flight`].
    pub in_flight: Option<u32>,
}

/// The cluster's roles, users and tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedDocument", into = "EncodedDocument")]
pub struct Document {
    format: u32,
    /// The roles, by name.
    pub roles: BTreeMap<String, Role>,
    /// The users, by name.
    pub users: BTreeMap<String, User>,
    /// The tokens, keyed by their SHA-256 in hexadecimal.
    pub tokens: BTreeMap<String, Token>,
    deleted: Tombstones,
    incarnations: Incarnations,
    /// The passwords, by user name.
    passwords: BTreeMap<String, Password>,
    certificate_rules: Box<CertificateRules>,
}

impl Default for Document {
    /// Returns the document of a new cluster, in which the user [`ADMIN`] has all permissions.
    fn default() -> Self {
        let admin = User { roles: [ADMIN.to_owned()].into(), ..User::default() };
        let users = BTreeMap::from([(ADMIN.to_owned(), admin)]);
        let (roles, tokens, deleted) = Default::default();
        Self {
            format: FORMAT,
            roles,
            users,
            tokens,
            deleted,
            incarnations: Incarnations::default(),
            passwords: BTreeMap::new(),
            certificate_rules: Box::default(),
        }
    }
}

impl Document {
    /// Parses a document from JSON.
    ///
    /// # Errors
    ///
    /// Returns a message if the JSON is invalid or was written by a newer release.
    pub fn from_json(text: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Format {
            format: u32,
        }
        let unreadable =
            |error: serde_json::Error| format!("cannot parse the stored users and roles: {error}");
        let Format { format } = serde_json::from_slice(text).map_err(unreadable)?;
        if format != FORMAT {
            return Err(format!(
                "users and roles have format {format}, but this binary supports format {FORMAT}; upgrade this node"
            ));
        }
        serde_json::from_slice(text).map_err(unreadable)
    }

    /// Serializes the document as JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("all map keys are strings")
    }

    /// Creates or replaces a role.
    ///
    /// # Errors
    ///
    /// Fails if the name is invalid or built in, or if the prefixes exceed a limit.
    pub fn set_role(&mut self, name: &str, role: Role) -> Result<()> {
        check_role_name(name)?;
        if is_built_in(name) {
            return refuse(format!(
                "role {name} is built in and cannot be changed; choose another name"
            ));
        }
        for prefixes in [&role.read, &role.write] {
            check_count("prefixes", prefixes.len())?;
            if let Some(long) = prefixes.iter().find(|prefix| prefix.len() > KEY_BYTES_MAX) {
                let bytes = long.len();
                return refuse(format!("a prefix has {bytes} bytes; the limit is {KEY_BYTES_MAX}"));
            }
        }
        self.roles.insert(name.to_owned(), role);
        Ok(())
    }

    /// Removes a role, which must not be assigned to any user. Returns false if it does not exist.
    pub fn delete_role(&mut self, name: &str) -> Result<bool> {
        if is_built_in(name) {
            return refuse(format!("role {name} is built in and cannot be deleted"));
        }
        let has_it = |(_, user): &(&String, &User)| user.roles.contains(name);
        if let Some((user, _)) = self.users.iter().find(has_it) {
            return refuse(format!("user {user} has role {name}; give the user other roles first"));
        }
        Ok(self.roles.remove(name).is_some())
    }

    /// Creates or updates a user. With `force`, the last admin may lose its permissions.
    pub fn set_user(
        &mut self,
        name: &str,
        change: UserChange,
        changed: ChangeRecord,
        force: bool,
    ) -> Result<()> {
        if !is_user_name(name) {
            return refuse(format!(
                "{name:?} is not a valid user name; use 1 to {USER_NAME_MAX} printable ASCII characters, other than {OTHERS:?} or a name that begins with {:?}",
                deleted::PREFIX
            ));
        }
        if name == OPERATOR {
            return refuse(format!("{OPERATOR} is reserved for holders of the cluster secret"));
        }
        if let Some(unknown) = change.roles.iter().flatten().find(|role| !self.has_role(role)) {
            let names = self.role_names().collect::<Vec<_>>().join(", ");
            return refuse(format!("there is no role {unknown}; the roles are {names}"));
        }
        self.check_certificates(name, change.certificates.iter().flatten())?;

        let had_admin = self.has_admin();
        let mut user = self.users.get(name).cloned().unwrap_or_default();
        let UserChange { roles, disabled, certificates, certificates_made_after, rate, in_flight } =
            change;
        user.roles = roles.unwrap_or(user.roles);
        user.disabled = disabled.unwrap_or(user.disabled);
        user.certificates = certificates.unwrap_or(user.certificates);
        user.certificates_made_after =
            certificates_made_after.map_or(user.certificates_made_after, Timestamp::as_millis);
        user.rate = rate.unwrap_or(user.rate);
        user.in_flight = in_flight.unwrap_or(user.in_flight);
        user.changed = changed;
        check_count("roles", user.roles.len())?;

        if !self.users.contains_key(name) {
            user.certificates_made_after =
                user.certificates_made_after.max(self.deleted.take(name));
        }

        let before = self.users.insert(name.to_owned(), user);
        if had_admin && !force && !self.has_admin() {
            if let Some(before) = before {
                self.users.insert(name.to_owned(), before);
            }
            return refuse_last_admin(name);
        }

        if certificates_made_after.is_some() {
            self.certificate_rules.end_exemptions(name);
        }
        Ok(())
    }

    /// Removes a user and its tokens. Returns false if the user does not exist. Certificates that
    /// were revoked stay revoked if the user is created again.
    pub fn delete_user(&mut self, name: &str, force: bool) -> Result<bool> {
        self.delete_user_at(name, Timestamp::BEGINNING, force)
    }

    /// Like [`Self::delete_user`], but also revokes the user's certificates that were issued at or
    /// before `now`.
    pub fn delete_user_at(&mut self, name: &str, now: Timestamp, force: bool) -> Result<bool> {
        let had_admin = self.has_admin();
        let Some(user) = self.users.remove(name) else { return Ok(false) };
        if had_admin && !force && !self.has_admin() {
            self.users.insert(name.to_owned(), user);
            return refuse_last_admin(name);
        }
        self.tokens.retain(|_, token| token.user != name);
        self.incarnations.remove(name);
        self.passwords.remove(name);
        self.certificate_rules.end_exemptions(name);
        self.deleted.add(name, user.certificates_made_after.max(now.as_millis()));
        Ok(true)
    }

    /// Adds the token with this hash to a user. Idempotent.
    pub fn add_token(&mut self, hash: TokenHash, token: Token) -> Result<()> {
        if !self.users.contains_key(&token.user) || token.user == ANONYMOUS {
            let user = &token.user;
            return refuse(format!(
                "there is no user {user}; create it first: kvstore user set {user}"
            ));
        }
        match self.tokens.get(&hash.to_string()) {
            Some(known) if known.user != token.user => {
                refuse("the token belongs to another user; create a new token".to_owned())
            }
            Some(_) => Ok(()),
            None => {
                self.tokens.insert(hash.to_string(), token);
                Ok(())
            }
        }
    }

    /// Revokes the token whose hash starts with `id`. Returns false if no token matches.
    pub fn delete_token(&mut self, id: &str) -> Result<bool> {
        let mut named = self.tokens.keys().filter(|hash| hash.starts_with(id));
        let (first, second) = (named.next().cloned(), named.next());
        match (id.is_empty(), first, second) {
            (true, ..) => refuse("the token's id is missing".to_owned()),
            (_, Some(_), Some(_)) => {
                refuse(format!("more than one token id begins with {id}; give a longer prefix"))
            }
            (_, Some(hash), None) => Ok(self.tokens.remove(&hash).is_some()),
            (_, None, _) => Ok(false),
        }
    }

    /// Checks that the document does not exceed its size limit.
    pub fn check_size(&self) -> Result<()> {
        let bytes = self.to_json().len();
        if bytes <= DOCUMENT_BYTES_MAX {
            return Ok(());
        }
        refuse(format!(
            "users, roles and tokens take {bytes} bytes; at most {DOCUMENT_BYTES_MAX} are allowed; revoke old tokens"
        ))
    }

    /// Returns the roles and users without the tokens.
    pub(super) fn without_tokens(&self) -> Self {
        let (roles, users) = (self.roles.clone(), self.users.clone());
        Self { roles, users, ..Self::default() }
    }

    /// Returns the union of the permissions of `user`'s roles. Unknown roles are ignored.
    pub(super) fn rights(&self, user: &User) -> Rights {
        if user.roles.contains(ADMIN) {
            return Rights::all();
        }
        let reader = Role { read: vec![String::new()], ..Role::default() };
        let roles: Vec<&Role> = user
            .roles
            .iter()
            .filter_map(|name| if name == READER { Some(&reader) } else { self.roles.get(name) })
            .collect();
        Rights {
            read: Keys::below(roles.iter().flat_map(|role| &role.read).map(String::as_str)),
            write: Keys::below(roles.iter().flat_map(|role| &role.write).map(String::as_str)),
            observe: user.roles.contains(OBSERVER) || roles.iter().any(|role| role.observe),
            admin: false,
        }
    }

    fn has_role(&self, name: &str) -> bool {
        is_built_in(name) || self.roles.contains_key(name)
    }

    /// The names of all roles.
    fn role_names(&self) -> impl Iterator<Item = &str> {
        [ADMIN, OBSERVER, READER].into_iter().chain(self.roles.keys().map(String::as_str))
    }

    fn has_admin(&self) -> bool {
        self.users
            .iter()
            .any(|(name, user)| name != ANONYMOUS && !user.disabled && user.roles.contains(ADMIN))
    }

    /// Checks that the certificate names are valid and do not already map to another user.
    fn check_certificates<'a>(
        &self,
        user: &str,
        names: impl Iterator<Item = &'a String>,
    ) -> Result<()> {
        for (count, name) in (1..).zip(names) {
            check_count("certificate names", count)?;
            let has_kind = name.split_once(':').is_some_and(|(kind, name)| {
                matches!(kind, "URI" | "DNS" | "IP" | "email" | "CN") && !name.is_empty()
            });
            if !has_kind || name.len() > CERTIFICATE_NAME_MAX {
                return refuse(format!(
                    "{name:?} is not a valid certificate name; it must start with URI:, DNS:, IP:, email: or CN:"
                ));
            }
            if name.starts_with(super::USER_URI_PREFIX) {
                return refuse(format!(
                    "certificate name {name} is reserved for the user named in that URI and cannot be mapped explicitly"
                ));
            }

            let others = self.users.iter().filter(|(other, _)| *other != user);
            if let Some((other, _)) = others.into_iter().find(|it| it.1.certificates.contains(name))
            {
                return refuse(format!(
                    "certificate name {name} is already mapped to user {other}"
                ));
            }
        }
        Ok(())
    }
}

/// True for the names of roles that every cluster has.
pub fn is_built_in(role: &str) -> bool {
    [ADMIN, OBSERVER, READER].contains(&role)
}

fn refuse<T>(why: String) -> Result<T> {
    Err(TransitionError(why))
}

fn refuse_last_admin<T>(name: &str) -> Result<T> {
    refuse(format!(
        "{name} is the last user with role {ADMIN}; without that user, only holders of the cluster secret can change permissions; use --force to proceed"
    ))
}

fn check_count(what: &str, count: usize) -> Result<()> {
    if count <= LIST_MAX {
        return Ok(());
    }
    refuse(format!("{count} {what} were given; at most {LIST_MAX} are allowed"))
}

/// True if `name` is a valid user name. JWT subjects follow the same rule, so that an admin can
/// block any subject by creating a disabled user with that name.
pub(super) fn is_user_name(name: &str) -> bool {
    (1..=USER_NAME_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ')
        && name != OTHERS
        && !name.starts_with(deleted::PREFIX)
}

fn check_role_name(name: &str) -> Result<()> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._@-".contains(&byte);
    if (1..=ROLE_NAME_MAX).contains(&name.len()) && name.bytes().all(is_legal) {
        return Ok(());
    }
    refuse(format!(
        "{name:?} is not a valid role name; use 1 to {ROLE_NAME_MAX} characters of A-Z a-z 0-9 . _ @ -"
    ))
}
