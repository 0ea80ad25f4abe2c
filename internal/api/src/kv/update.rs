//! Touch, Patch, and Put with `keep_ttl` or `lease`. Each is a transaction with one operation.

use std::future::Future;

use futures::future::BoxFuture;
use kvstore_internal_core::operations::Rpc;

use super::RunningCall;
use super::attribution::AttributionResult;
use super::operation_errors::operation_error;
use super::txn::checked_operation;
use crate::command::{Operation, OperationResult, Txn, TxnOutcome};
use crate::error::{Error, Reason, Result};
use crate::prelude::*;
use crate::proto::v1::operation::Kind;
use crate::proto::v1::{
    PatchOperation, PatchRequest, PatchResponse, PutOperation, PutRequest, TouchOperation,
    TouchRequest, TouchResponse, patch_operation, patch_request, put_operation, put_request,
};
use crate::types::Version;
use crate::{Api, call::Call};

/// A proposed write, which resolves to the key's version.
type PendingWrite = BoxFuture<'static, Result<Version>>;

impl Api {
    /// Sets or removes a key's TTL.
    pub fn touch(
        &self,
        request: TouchRequest,
        call: Call,
    ) -> impl Future<Output = Result<TouchResponse>> + use<> {
        let started = RunningCall::now(Rpc::Touch, call.subject(&request.key));
        let TouchRequest { key, ttl, if_version, request_id } = request;
        let touch = Kind::Touch(TouchOperation { key, ttl });
        // A touch creates no version, so the history needs only its time.
        let attribution = self.attribution(&call.caller).or(Ok(None));
        let proposed =
            self.propose_update(touch, if_version, request_id.as_deref(), attribution, &call);
        let api = self.clone();
        async move {
            let touched = async { Ok(TouchResponse { version: proposed?.await?.0 }) };
            api.observed_since(started, touched).await
        }
    }

    /// Changes part of a document.
    pub fn patch(
        &self,
        request: PatchRequest,
        call: Call,
    ) -> impl Future<Output = Result<PatchResponse>> + use<> {
        let subject = call.subject(&request.key).writing(prost::Message::encoded_len(&request));
        let started = RunningCall::now(Rpc::Patch, subject);
        let proposed = self.propose_attributed(request, &call, Self::propose_patch);
        let api = self.clone();
        async move {
            let patched = async { Ok(PatchResponse { version: proposed?.await?.0 }) };
            api.observed_since(started, patched).await
        }
    }

    fn propose_patch(
        &self,
        request: PatchRequest,
        attribution: AttributionResult,
        call: &Call,
    ) -> Result<PendingWrite> {
        let PatchRequest { key, if_version, request_id, create, patch, comment: _ } = request;
        let patch = patch.map(|patch| match patch {
            patch_request::Patch::Merge(text) => patch_operation::Patch::Merge(text),
            patch_request::Patch::JsonPatch(text) => patch_operation::Patch::JsonPatch(text),
        });
        let patch = Kind::Patch(PatchOperation { key, create, patch });
        self.propose_update(patch, if_version, request_id.as_deref(), attribution, call)
    }

    /// Proposes a Put that has `keep_ttl` or `lease`.
    pub(super) fn put_with_lifetime(
        &self,
        request: PutRequest,
        attribution: AttributionResult,
        call: &Call,
    ) -> Result<PendingWrite> {
        let PutRequest { key, ttl, if_version, request_id, keep_ttl, lease, content, comment: _ } =
            request;
        let content = content.map(|content| match content {
            put_request::Content::Value(text) => put_operation::Content::Value(text),
            put_request::Content::Raw(bytes) => put_operation::Content::Raw(bytes),
        });
        let put = Kind::Put(PutOperation { key, ttl, keep_ttl, lease, content });
        self.propose_update(put, if_version, request_id.as_deref(), attribution, call)
    }

    fn propose_update(
        &self,
        kind: Kind,
        if_version: Option<u64>,
        request_id: Option<&str>,
        attribution: AttributionResult,
        call: &Call,
    ) -> Result<PendingWrite> {
        self.check_serving()?;
        let operation = checked_operation(Some(kind), &call.caller, self.limits())?;
        let Operation::Update { key, update, .. } = operation else {
            return Err(Error::new(Reason::Internal, "the operation is not an update"));
        };

        let if_version = if_version.map(Version);
        let operations = vec![Operation::Update { key, if_version, update: update.clone() }];
        let mut txn = Txn { operations, ..Txn::default() };
        let request_id = call.request_id(request_id)?;
        let router = self.router_for(&mut txn, call)?.attributed(attribution?);
        let outcome = router.txn(txn, request_id, call.deadline)?;

        let page_bytes = self.limits().page_bytes;
        Ok(Box::pin(async move {
            use OperationResult::{Patch, Put, Touch};
            match outcome.await? {
                TxnOutcome::Done { results, .. } => match results[..] {
                    [Put(version) | Patch(version) | Touch(version)] => Ok(version),
                    _ => Err(Error::new(Reason::Internal, "unexpected result of an update")),
                },
                TxnOutcome::Refused { why, .. } => {
                    Err(operation_error(why, Some(&update), page_bytes))
                }
            }
        }))
    }
}
