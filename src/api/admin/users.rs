//! RPCs for users, roles and tokens, shared by gRPC and REST. Converts requests into mutations of
//! the access document, and the document into responses. Responses never contain secrets.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::HeaderMap;
use kvstore_core::access::{
    Caller, ChangeRecord, Document, Keys, Permission, Rights, Role, TOKEN, Token, TokenHash,
    UserChange,
};
use kvstore_core::cluster::TransitionError;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_net::proto::admin::{
    self, AddTokenRequest, AddTokenResponse, DeleteRoleRequest, DeleteRoleResponse,
    DeleteTokenRequest, DeleteTokenResponse, DeleteUserRequest, DeleteUserResponse,
    GetAccessResponse, Names, SetRoleRequest, SetRoleResponse, SetUserRequest, SetUserResponse,
    WhoAmIResponse,
};
use kvstore_storage::util::time::{Clock as _, SystemClock, Timestamp};

use crate::Api;
use crate::admin::changes;
use crate::admin::cluster::{UserChangeResult, UserMutation};
use crate::admin::preconditions::EntryName;
use crate::middleware::admin_call::{begin_change, describe_change};

impl Api {
    /// Commits a change of `target` to the access document, recording the caller as its author.
    ///
    /// The caller is authorized again for each version of the document that the change is applied
    /// to. The commit is a compare-and-set on that version, so a change cannot commit after the
    /// caller's permission has been revoked.
    pub async fn change_users(
        &self,
        caller: &Caller,
        target: &str,
        change: impl FnOnce(ChangeRecord) -> Result<UserMutation>,
    ) -> Result<UserChangeResult> {
        begin_change(target, "");
        self.authorize(caller, Permission::Admin).map(drop)?;

        let by = caller.name().unwrap_or_default().to_owned();
        let changed = ChangeRecord { by, at: SystemClock.now().as_millis() };
        let mut change = change(changed)?;

        // Store an authorization error here to preserve its reason, because every error that the
        // mutation returns is reported as FAILED_PRECONDITION.
        let denial = Arc::new(OnceLock::<Error>::new());
        let (api, caller, denied) = (self.clone(), caller.clone(), Arc::clone(&denial));
        let authorized: UserMutation = Box::new(move |document| {
            if let Err(error) = api.authorize(&caller, Permission::Admin) {
                return Err(TransitionError(denied.get_or_init(|| error).message().to_owned()));
            }
            let before = document.clone();
            let done = change(document);
            describe_change(changes::of_users(&before, document));
            done
        });

        let result = self.0.cluster.change_users(authorized).await;
        result.map_err(|error| denial.get().cloned().unwrap_or(error))
    }

    /// Lists roles, users and tokens.
    pub fn users(&self, caller: &Caller) -> Result<GetAccessResponse> {
        self.authorize(caller, Permission::Admin).map(drop)?;
        self.0.cluster.users().map(|document| list(&document))
    }

    /// Creates a role, or replaces its permissions.
    pub async fn set_role(
        &self,
        request: SetRoleRequest,
        headers: &HeaderMap,
        caller: &Caller,
    ) -> Result<SetRoleResponse> {
        let entry = EntryName::Role(request.name.clone());
        let changed = self.change_entry(caller, entry, headers, |by| set_role(request, by)).await?;
        Ok(SetRoleResponse { pending: changed.pending })
    }

    /// Removes a role.
    pub async fn delete_role(
        &self,
        request: DeleteRoleRequest,
        headers: &HeaderMap,
        caller: &Caller,
    ) -> Result<DeleteRoleResponse> {
        let entry = EntryName::Role(request.name.clone());
        let delete: UserMutation = Box::new(move |document| document.delete_role(&request.name));
        let UserChangeResult { done, pending } =
            self.change_entry(caller, entry, headers, |_| delete).await?;
        Ok(DeleteRoleResponse { deleted: done, pending })
    }

    /// Creates or updates a user.
    pub async fn set_user(
        &self,
        request: SetUserRequest,
        headers: &HeaderMap,
        caller: &Caller,
    ) -> Result<SetUserResponse> {
        let entry = EntryName::User(request.name.clone());
        let change =
            |by| super::reused_names::with_incarnation(request.name.clone(), set_user(request, by));
        let changed = self.change_entry(caller, entry, headers, change).await?;
        Ok(SetUserResponse { pending: changed.pending })
    }

    /// Removes a user with its tokens.
    pub async fn delete_user(
        &self,
        request: DeleteUserRequest,
        headers: &HeaderMap,
        caller: &Caller,
    ) -> Result<DeleteUserResponse> {
        let entry = EntryName::User(request.name.clone());
        let delete: UserMutation = Box::new(move |document| {
            document.delete_user_at(&request.name, SystemClock.now(), request.force)
        });
        let UserChangeResult { done, pending } =
            self.change_entry(caller, entry, headers, |_| delete).await?;
        Ok(DeleteUserResponse { deleted: done, pending })
    }

    /// Adds a token to a user.
    pub async fn add_token(
        &self,
        request: AddTokenRequest,
        caller: &Caller,
    ) -> Result<AddTokenResponse> {
        let (user, hash) = (request.user.clone(), token_hash(&request));
        let add = |by| Ok(add_token(hash.clone()?, request, by));
        let changed = self.change_users(caller, &user, add).await?;
        Ok(AddTokenResponse { id: hash?.id(), pending: changed.pending })
    }

    /// Revokes a token, given its id or the token itself. An unknown token is not an error, so that
    /// the call can be retried.
    pub async fn delete_token(
        &self,
        request: DeleteTokenRequest,
        caller: &Caller,
    ) -> Result<DeleteTokenResponse> {
        let DeleteTokenRequest { mut id } = request;
        let target = if id.starts_with(TOKEN) {
            let hash = TokenHash::of(&id);
            id = hash.to_string();
            hash.id()
        } else if id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            id.clone()
        } else {
            // Keep unrecognized text out of the audit log, because it may be a secret such as a
            // JWT.
            "(not a token id)".to_owned()
        };
        let delete: UserMutation = Box::new(move |document| document.delete_token(&id));
        let UserChangeResult { done, pending } =
            self.change_users(caller, &target, |_| Ok(delete)).await?;
        Ok(DeleteTokenResponse { deleted: done, pending })
    }
}

/// Returns the caller's identity and permissions.
pub fn describe(caller: &Caller) -> WhoAmIResponse {
    let all = Rights::all();
    let Rights { read, write, observe, admin } = caller.rights().unwrap_or(&all);
    let prefixes = |keys: &Keys| keys.prefixes().to_vec();
    WhoAmIResponse {
        user: caller.name().unwrap_or_default().to_owned(),
        credential: caller.credential(),
        read: prefixes(read),
        write: prefixes(write),
        observe: *observe,
        admin: *admin,
        ends_ms: caller.ends().map_or(0, Timestamp::as_millis),
    }
}

/// Lists all roles, users and tokens in the document.
fn list(document: &Document) -> GetAccessResponse {
    let encode_change =
        |changed: &ChangeRecord| Some(admin::Change { by: changed.by.clone(), at_ms: changed.at });
    let roles = document.roles.iter().map(|(name, role)| admin::Role {
        name: name.clone(),
        read: role.read.clone(),
        write: role.write.clone(),
        observe: role.observe,
        changed: encode_change(&role.changed),
    });
    let users = document.users.iter().map(|(name, user)| admin::User {
        name: name.clone(),
        roles: user.roles.iter().cloned().collect(),
        disabled: user.disabled,
        certificates: user.certificates.iter().cloned().collect(),
        rate: user.rate,
        in_flight: user.in_flight,
        changed: encode_change(&user.changed),
    });

    let tokens = document.tokens.iter().map(|(hash, token)| admin::Token {
        id: TokenHash::parse(hash).map_or_default(|hash| hash.id()),
        user: token.user.clone(),
        ends_ms: token.ends,
        changed: encode_change(&token.changed),
    });
    let mut tokens: Vec<_> = tokens.collect();
    tokens.sort_by(|a, b| a.user.cmp(&b.user));

    GetAccessResponse { roles: roles.collect(), users: users.collect(), tokens }
}

fn set_role(request: SetRoleRequest, changed: ChangeRecord) -> UserMutation {
    let SetRoleRequest { name, read, write, observe } = request;
    let role = Role { read, write, observe, changed };
    Box::new(move |document| document.set_role(&name, role.clone()).map(|()| true))
}

fn set_user(request: SetUserRequest, changed: ChangeRecord) -> UserMutation {
    let SetUserRequest {
        name,
        roles,
        disabled,
        certificates,
        new_certificates,
        rate,
        in_flight,
        force,
    } = request;

    let names = |names: Names| names.names.into_iter().collect();
    let now = Timestamp::from_millis(changed.at);
    let change = UserChange {
        roles: roles.map(names),
        disabled,
        certificates: certificates.map(names),
        certificates_made_after: new_certificates.then_some(now),
        rate,
        in_flight,
    };

    Box::new(move |document| {
        document.set_user(&name, change.clone(), changed.clone(), force).map(|()| true)
    })
}

/// Returns the token hash in a request.
///
/// # Errors
///
/// INVALID_REQUEST if the hash has the wrong length.
fn token_hash(request: &AddTokenRequest) -> Result<TokenHash> {
    TokenHash::from_bytes(&request.hash).ok_or_else(|| {
        let bytes = request.hash.len();
        let message =
            format!("the token hash has {bytes} bytes; it must be a SHA-256 hash of 32 bytes");
        Error::new(Reason::InvalidRequest, message).with("field", "hash")
    })
}

fn add_token(hash: TokenHash, request: AddTokenRequest, changed: ChangeRecord) -> UserMutation {
    let AddTokenRequest { user, ttl_seconds, .. } = request;
    let now = Timestamp::from_millis(changed.at);
    let ends = match ttl_seconds {
        0 => 0,
        seconds => now.saturating_add(Duration::from_secs(seconds)).as_millis(),
    };
    let token = Token { user, ends, changed };
    Box::new(move |document| document.add_token(hash, token.clone()).map(|()| true))
}
