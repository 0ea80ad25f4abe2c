//! The public methods of the calls whose released message types lack newer fields.

use futures::future::BoxFuture;
use prost::Message;
use tonic::Code;

use super::{CallPolicy, Client, Failure, admin};
use crate::proto::admin::{ListSlowRequest, ListSlowResponse};
use crate::proto::admin::{RestoreMetadataRequest, RestoreMetadataResponse};
use crate::proto::{v1, working};

/// Defines a method for the released request type, and one for any message with the same encoding.
macro_rules! writes {
    ($($(#[$doc:meta])* $released:ident, $any:ident: $send:ident($request:ident) -> $response:ty;)+) => {
        $(
            $(#[$doc])*
            pub async fn $released(&self, request: v1::$request) -> Result<$response, Failure> {
                self.$send(request.into()).await
            }

            #[doc = concat!("Like [`Self::", stringify!($released), "`], but takes a `", stringify!($request), "`")]
            /// that was generated from the current `kv.proto`, and so can have a comment.
            pub async fn $any(&self, request: &impl Message) -> Result<$response, Failure> {
                self.$send(transcode(request)?).await
            }
        )+
    };
}

impl Client {
    writes! {
        /// Stores one value. Adds a `request_id` if there is none.
        put, put_message: send_put(PutRequest) -> v1::PutResponse;
        /// Removes one key. Adds a `request_id` if there is none.
        delete, delete_message: send_delete(DeleteRequest) -> v1::DeleteResponse;
        /// Changes part of a document. Adds a `request_id` if there is none.
        patch, patch_message: send_patch(PatchRequest) -> v1::PatchResponse;
        /// Stores many values. Adds a `request_id` if there is none.
        batch_put, batch_put_message: send_batch_put(BatchPutRequest) -> v1::BatchPutResponse;
        /// Executes a transaction. Adds a `request_id` if there is none.
        txn, txn_message: send_txn(TxnRequest) -> v1::TxnResponse;
        /// Deletes the keys in a range. Returns the total count that the nodes reported.
        delete_range, delete_range_message: send_delete_range(DeleteRangeRequest) -> u64;
    }

    /// Restores the users and the backup schedule. Idempotent.
    pub fn restore_metadata(
        &self,
        request: RestoreMetadataRequest,
    ) -> BoxFuture<'_, Result<RestoreMetadataResponse, Failure>> {
        Box::pin(async move { self.restore_metadata_message(&request).await })
    }

    /// Like [`Self::restore_metadata`], with messages that were generated from the current
    /// `admin.proto`, and so have the revocations.
    pub async fn restore_metadata_message<Response: Message + Default>(
        &self,
        request: &impl Message,
    ) -> Result<Response, Failure> {
        transcode(&self.send_restore_metadata(transcode(request)?).await?)
    }

    fn send_restore_metadata(
        &self,
        request: working::admin::RestoreMetadataRequest,
    ) -> BoxFuture<'_, Result<working::admin::RestoreMetadataResponse, Failure>> {
        Box::pin(async move {
            let policy = CallPolicy::slow_write(self.timeout);
            self.call(policy, &request, |channel, request| async move {
                admin(channel).restore_metadata(request).await
            })
            .await
        })
    }

    /// Returns the slowest calls of the responding node. Not retried.
    pub fn list_slow(
        &self,
        request: ListSlowRequest,
    ) -> BoxFuture<'_, Result<ListSlowResponse, Failure>> {
        Box::pin(async move { Ok(self.send_list_slow(request).await?.into_released()) })
    }

    /// Like [`Self::list_slow`], but returns a `ListSlowResponse` that was generated from the
    /// current `admin.proto`, and so has the user of each call.
    pub async fn list_slow_message<Response: Message + Default>(
        &self,
        request: ListSlowRequest,
    ) -> Result<Response, Failure> {
        transcode(&self.send_list_slow(request).await?)
    }

    fn send_list_slow(
        &self,
        request: ListSlowRequest,
    ) -> BoxFuture<'_, Result<working::admin::ListSlowResponse, Failure>> {
        Box::pin(async move {
            self.call(CallPolicy::once(self.timeout), &request, |channel, request| async move {
                admin(channel).list_slow(request).await
            })
            .await
        })
    }
}

pub(super) fn transcode<Target: Message + Default>(
    source: &impl Message,
) -> Result<Target, Failure> {
    Target::decode(&source.encode_to_vec()[..]).map_err(|cause| {
        let message = format!("the message type does not belong to this call: {cause}");
        Failure::new(Code::InvalidArgument, "INVALID_REQUEST", message, false)
    })
}
