//! A stream's plain puts and deletes. They behave like the unary calls, but need no future, because
//! the executor waits for all their tickets together.

use kvstore_core::access::{Permission, allow};
use kvstore_core::command::Outcome;
use kvstore_core::error::Result;
use kvstore_core::operations::Rpc;
use kvstore_core::ticket::{Answer, Ticket};
use kvstore_core::types::{RequestId, Version};
use kvstore_db::raft::write_order::Turn;
use kvstore_db::router::rejection_error;
use kvstore_net::proto::v1::{
    DeleteRequest, DeleteResponse, PutRequest, PutResponse, session_response,
};

use super::{RunningCall, put_subject};
use crate::Api;
use crate::call::Call;

/// A put or delete in its shard's queue.
pub(crate) struct QueuedWrite {
    started: RunningCall,
    request_id: Option<RequestId>,
}

/// True if the put enters its shard's queue at once. A leased put first verifies its lease, and
/// `keep_ttl` and `if_exists` run as transactions.
pub(crate) const fn is_plain(put: &PutRequest) -> bool {
    !put.keep_ttl && !put.if_exists && put.lease.is_none()
}

impl Api {
    /// Queues a plain put.
    pub(crate) fn queue_put(
        &self,
        request: PutRequest,
        call: &Call,
        turn: Option<Turn>,
    ) -> Result<(Ticket, QueuedWrite)> {
        debug_assert!(is_plain(&request), "other puts need their own future");
        debug_assert!(request.comment.is_none(), "a comment may have to wait for the policies");
        let started = RunningCall::now(Rpc::Put, put_subject(&request, call));

        let queued = self.checked_put(request, call).and_then(|put| {
            let router = self.router(allow(&call.caller, Permission::Write(&put.key))?);
            let request_id = put.request_id.clone();
            let attribution = self.attribution(&call.caller)?;
            let ticket = router.propose_put(put, attribution, call.deadline, turn)?;
            Ok((ticket, request_id))
        });
        let (ticket, request_id) =
            queued.inspect_err(|error| self.record(&started, None, Some(error)))?;
        Ok((ticket, QueuedWrite { started, request_id }))
    }

    /// Queues a delete.
    pub(crate) fn queue_delete(
        &self,
        request: DeleteRequest,
        call: &Call,
        turn: Option<Turn>,
    ) -> Result<(Ticket, QueuedWrite)> {
        debug_assert!(request.comment.is_none(), "a comment may have to wait for the policies");
        let started = RunningCall::now(Rpc::Delete, call.subject(&request.key));

        let queued =
            self.checked_delete(request, call).and_then(|(key, if_version, request_id)| {
                let router = self.router(allow(&call.caller, Permission::Write(&key))?);
                let attribution = self.attribution(&call.caller)?;
                let id = request_id.clone();
                let ticket = router.propose_delete(key, if_version, id, attribution, turn)?;
                Ok((ticket, request_id))
            });
        let (ticket, request_id) =
            queued.inspect_err(|error| self.record(&started, None, Some(error)))?;
        Ok((ticket, QueuedWrite { started, request_id }))
    }

    /// Records a write whose ticket has completed, and builds its response.
    pub(crate) fn finish_write(
        &self,
        write: &QueuedWrite,
        (outcome, stages): Answer,
    ) -> Result<session_response::Result> {
        let response = outcome.and_then(|outcome| match (write.started.op, outcome) {
            (Rpc::Put, Outcome::Put { version: Version(version) }) => {
                Ok(session_response::Result::Put(PutResponse { version }))
            }
            (Rpc::Delete, Outcome::Delete { deleted }) => {
                Ok(session_response::Result::Delete(DeleteResponse { deleted }))
            }
            (_, other) => Err(rejection_error(other, write.request_id.as_ref())),
        });

        self.record(&write.started, stages, response.as_ref().err());
        response.map_err(|error| write.started.disclose_usage(error))
    }
}
