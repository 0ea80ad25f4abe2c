//! RPCs for users, roles and tokens, shared by gRPC and REST. Converts requests into mutations of
//! the access document, and the document into responses. Responses never contain secrets.

use std::time::Duration;

use crate::access::{
    Caller, ChangeRecord, Document, Keys, Permission, Rights, Role, Token, TokenHash, UserChange,
    allow,
};
use crate::api::Api;
use crate::api::admin::cluster::{UserChangeResult, UserMutation};
use crate::error::{Error, Reason, Result};
use crate::proto::admin::{
    self, AddTokenRequest, AddTokenResponse, DeleteRoleRequest, DeleteRoleResponse,
    DeleteTokenRequest, DeleteTokenResponse, DeleteUserRequest, DeleteUserResponse,
    GetAccessResponse, Names, SetRoleRequest, SetRoleResponse, SetUserRequest, SetUserResponse,
    WhoAmIResponse,
};
use crate::util::time::{Clock as _, SystemClock, Timestamp};

impl Api {
    /// Commits a change to the access document, recording the caller as its author.
    async fn change_users(
        &self,
        caller: &Caller,
        change: impl FnOnce(ChangeRecord) -> UserMutation,
    ) -> Result<UserChangeResult> {
        allow(caller, Permission::Admin).map(drop)?;
        let by = caller.name().unwrap_or_default().to_owned();
        let changed = ChangeRecord { by, at: SystemClock.now().as_millis() };
        self.0.cluster.change_users(change(changed)).await
    }

    /// Lists roles, users and tokens.
    pub(in crate::api) fn users(&self, caller: &Caller) -> Result<GetAccessResponse> {
        allow(caller, Permission::Admin).map(drop)?;
        self.0.cluster.users().map(|document| list(&document))
    }

    /// Creates a role, or replaces its permissions.
    pub(in crate::api) async fn set_role(
        &self,
        request: SetRoleRequest,
        caller: &Caller,
    ) -> Result<SetRoleResponse> {
        let changed = self.change_users(caller, |changed| set_role(request, changed)).await?;
        Ok(SetRoleResponse { pending: changed.pending })
    }

    /// Removes a role.
    pub(in crate::api) async fn delete_role(
        &self,
        request: DeleteRoleRequest,
        caller: &Caller,
    ) -> Result<DeleteRoleResponse> {
        let delete: UserMutation = Box::new(move |document| document.delete_role(&request.name));
        let UserChangeResult { done, pending } = self.change_users(caller, |_| delete).await?;
        Ok(DeleteRoleResponse { deleted: done, pending })
    }

    /// Creates or updates a user.
    pub(in crate::api) async fn set_user(
        &self,
        request: SetUserRequest,
        caller: &Caller,
    ) -> Result<SetUserResponse> {
        let changed = self.change_users(caller, |changed| set_user(request, changed)).await?;
        Ok(SetUserResponse { pending: changed.pending })
    }

    /// Removes a user with its tokens.
    pub(in crate::api) async fn delete_user(
        &self,
        request: DeleteUserRequest,
        caller: &Caller,
    ) -> Result<DeleteUserResponse> {
        let delete: UserMutation =
            Box::new(move |document| document.delete_user(&request.name, request.force));
        let UserChangeResult { done, pending } = self.change_users(caller, |_| delete).await?;
        Ok(DeleteUserResponse { deleted: done, pending })
    }

    /// Adds a token to a user.
    pub(in crate::api) async fn add_token(
        &self,
        request: AddTokenRequest,
        caller: &Caller,
    ) -> Result<AddTokenResponse> {
        let hash = token_hash(&request)?;
        let changed =
            self.change_users(caller, |changed| add_token(hash, request, changed)).await?;
        Ok(AddTokenResponse { id: hash.id(), pending: changed.pending })
    }

    /// Revokes a token.
    pub(in crate::api) async fn delete_token(
        &self,
        request: DeleteTokenRequest,
        caller: &Caller,
    ) -> Result<DeleteTokenResponse> {
        let delete: UserMutation = Box::new(move |document| document.delete_token(&request.id));
        let UserChangeResult { done, pending } = self.change_users(caller, |_| delete).await?;
        Ok(DeleteTokenResponse { deleted: done, pending })
    }
}

/// Returns the caller's identity and permissions.
pub(in crate::api) fn describe(caller: &Caller) -> WhoAmIResponse {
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
        id: TokenHash::parse(hash).map(|hash| hash.id()).unwrap_or_default(),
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
