//! Touch, Patch, and Put with `keep_ttl`, `lease` or `if_exists`. Each is a transaction with one
//! operation.

use std::future::Future;

use futures::future::BoxFuture;
use kvstore_core::command::{
    Condition, Operation, OperationError, OperationResult, Predicate, Txn, TxnOutcome,
};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_core::types::Version;
use kvstore_net::proto::v1::operation::Kind;
use kvstore_net::proto::v1::{
    PatchOperation, PatchRequest, PatchResponse, PutOperation, PutRequest, TouchOperation,
    TouchRequest, TouchResponse, patch_operation, patch_request, put_operation, put_request,
};

use super::RunningCall;
use super::attribution::AttributionResult;
use super::operation_errors::operation_error;
use super::txn::checked_operation;
use crate::{Api, call::Call};

/// A proposed write, which resolves to the key's version.
type PendingWrite = BoxFuture<'static, Result<Version>>;

/// What a write requires of its key.
#[derive(Clone, Copy)]
enum Precondition {
    /// The key has this version, if there is one.
    Version(Option<u64>),
    Exists,
}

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
        let precondition = Precondition::Version(if_version);
        let proposed =
            self.propose_update(touch, precondition, request_id.as_deref(), attribution, &call);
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
        let precondition = Precondition::Version(if_version);
        self.propose_update(patch, precondition, request_id.as_deref(), attribution, call)
    }

    /// Proposes a Put that has `keep_ttl`, `lease` or `if_exists`.
    pub(super) fn put_as_txn(
        &self,
        request: PutRequest,
        attribution: AttributionResult,
        call: &Call,
    ) -> Result<PendingWrite> {
        let PutRequest {
            key,
            ttl,
            if_version,
            request_id,
            keep_ttl,
            lease,
            if_exists,
            content,
            comment: _,
        } = request;
        let precondition = match (if_exists, if_version) {
            (false, version) => Precondition::Version(version),
            (true, None) => Precondition::Exists,
            (true, Some(_)) => {
                let message = "if_exists cannot be combined with if_version, because a version already implies whether the key exists; set only one";
                return Err(Error::new(Reason::InvalidRequest, message));
            }
        };

        let content = content.map(|content| match content {
            put_request::Content::Value(text) => put_operation::Content::Value(text),
            put_request::Content::Raw(bytes) => put_operation::Content::Raw(bytes),
        });
        let put = Kind::Put(PutOperation { key, ttl, keep_ttl, lease, content });
        self.propose_update(put, precondition, request_id.as_deref(), attribution, call)
    }

    fn propose_update(
        &self,
        kind: Kind,
        precondition: Precondition,
        request_id: Option<&str>,
        attribution: AttributionResult,
        call: &Call,
    ) -> Result<PendingWrite> {
        self.check_serving()?;
        let mut operation = checked_operation(Some(kind), &call.caller, self.limits())?;
        let update = match &operation {
            Operation::Update { update, .. } => Some(update.clone()),
            _ => None,
        };

        let mut txn = Txn::default();
        match (precondition, &mut operation) {
            (Precondition::Version(version), Operation::Update { if_version, .. }) => {
                *if_version = version.map(Version);
            }
            (Precondition::Version(_), _) => {
                return Err(Error::new(Reason::Internal, "the operation is not an update"));
            }
            (Precondition::Exists, operation) => {
                let key = operation.key().clone();
                txn.conditions.push(Condition { key, test: Predicate::Exists(true) });
            }
        }
        txn.operations.push(operation);

        let request_id = call.request_id(request_id)?;
        let router = self.router_for(&mut txn, call)?.attributed(attribution?);
        let outcome = router.transactions().txn(txn, request_id, call.deadline)?;

        let page_bytes = self.limits().page_bytes;
        Ok(Box::pin(async move {
            use OperationResult::{Patch, Put, Touch};
            match outcome.await? {
                TxnOutcome::Done { succeeded: false, .. } => {
                    Err(operation_error(OperationError::KeyNotFound, None, page_bytes))
                }
                TxnOutcome::Done { results, .. } => match results[..] {
                    [Put(version) | Patch(version) | Touch(version)] => Ok(version),
                    _ => Err(Error::new(Reason::Internal, "unexpected result of an update")),
                },
                TxnOutcome::Refused { why, .. } => {
                    Err(operation_error(why, update.as_deref(), page_bytes))
                }
            }
        }))
    }
}
