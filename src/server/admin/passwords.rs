//! The RPCs for the passwords of etcd mode. No response, error or audit entry contains a hash.

use kvstore_api::admin::cluster::UserMutation;
use kvstore_core::access::{ChangeRecord, check_password_hash};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_net::proto::admin::{
    DeletePasswordRequest, DeletePasswordResponse, ListPasswordsResponse, SetPasswordRequest,
    SetPasswordResponse,
};

use super::AdminApi;
use super::handlers::Handler;

impl Handler<'_> {
    pub(super) async fn set_password(
        &self,
        request: SetPasswordRequest,
    ) -> Result<SetPasswordResponse> {
        let api = &self.admin.api;
        let user = request.user.clone();
        let set = |changed: ChangeRecord| -> Result<UserMutation> {
            if !api.is_etcd_mode() {
                let message = "passwords work only in etcd mode; use `kvstore token create`";
                return Err(Error::new(Reason::FailedPrecondition, message));
            }
            check_password_hash(&request.bcrypt_hash).map_err(|why| {
                Error::new(Reason::InvalidRequest, why).with("field", "bcrypt_hash")
            })?;

            Ok(Box::new(move |document| {
                document.set_password(&request.user, &request.bcrypt_hash, changed.clone())?;
                Ok(true)
            }))
        };

        let response = SetPasswordResponse {
            pending: api.change_users(&self.caller, &user, set).await?.pending,
        };
        Ok(response)
    }

    pub(super) async fn delete_password(
        &self,
        request: DeletePasswordRequest,
    ) -> Result<DeletePasswordResponse> {
        let user = request.user.clone();
        let delete: UserMutation = Box::new(move |document| Ok(document.delete_password(&user)));
        let result =
            self.admin.api.change_users(&self.caller, &request.user, |_| Ok(delete)).await?;

        let response = DeletePasswordResponse { deleted: result.done, pending: result.pending };
        Ok(response)
    }
}

impl AdminApi {
    /// Lists the users who have a password.
    pub(super) fn password_users(&self) -> Result<ListPasswordsResponse> {
        let document = self.cluster().users()?;
        let users = document.users.keys().filter(|name| document.password(name).is_some());

        let response = ListPasswordsResponse { users: users.cloned().collect() };
        Ok(response)
    }
}
