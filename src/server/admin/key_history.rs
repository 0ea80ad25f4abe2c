//! The RPCs that return the revisions of a cluster in etcd mode, and the history of a key.

use kvstore_api::Member;
use kvstore_api::call::Call;
use kvstore_api::kv::validate;
use kvstore_core::access::Permission;
use kvstore_core::command::etcd::{Record, Revision};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::LeaseId;
use kvstore_db::router::{EtcdFailure, Freshness};
use kvstore_db::state_machine::etcd::{KeyHistoryQuery, PAGE_BYTES};
use kvstore_net::proto::admin::{
    GetKeyHistoryRequest, GetKeyHistoryResponse, GetKeyspaceRequest, GetKeyspaceResponse, KeyChange,
};

use super::handlers::Handler;

/// The default number of changes in a page.
const LIMIT_DEFAULT: u32 = 20;

/// The maximum number of changes in a page.
const LIMIT_MAX: u32 = 100;

impl Handler<'_> {
    pub(super) async fn get_keyspace(
        &self,
        request: GetKeyspaceRequest,
    ) -> Result<GetKeyspaceResponse> {
        let api = &self.admin.api;
        let granted = api.authorize(&self.caller, Permission::Known)?;

        // Clients cache the mode, but a joining node learns it only from its cluster.
        let state = api.cluster().as_member().map(Member::state).transpose()?;
        let mut response = GetKeyspaceResponse {
            etcd_mode: state.is_some_and(|state| state.is_etcd_mode()),
            ..Default::default()
        };

        if response.etcd_mode && request.revisions {
            let deadline = Call::new(self.caller.clone(), &self.headers, api.limits()).deadline;
            let read = api.router(granted).etcd().etcd_revisions(Freshness::Linearizable, deadline);
            let bounds = Box::pin(read).await.map_err(native_error)?;
            response.revision = bounds.current;
            response.compacted_revision = bounds.compacted.unwrap_or(0);
        }
        Ok(response)
    }

    pub(super) async fn get_key_history(
        &self,
        request: GetKeyHistoryRequest,
    ) -> Result<GetKeyHistoryResponse> {
        let GetKeyHistoryRequest { key, max_revision, limit, omit_values, .. } = request;
        let api = &self.admin.api;
        api.authorize(&self.caller, Permission::Known).map(drop)?;
        let key = validate::key(key, api.limits())?;
        let router = api.router(api.authorize(&self.caller, Permission::Read(&key))?);

        let max_revision = if max_revision == 0 { Revision::MAX } else { max_revision };
        let limit = page_limit(limit)?;
        let query = KeyHistoryQuery { key, max_revision, limit, omits_values: omit_values };
        if !api.is_etcd_mode() {
            let message = "only a cluster in etcd mode keeps the history of a key";
            return Err(Error::new(Reason::InvalidRequest, message));
        }

        let deadline = Call::new(self.caller.clone(), &self.headers, api.limits()).deadline;
        self.memory.reserve_response(PAGE_BYTES, deadline).await?;
        let bounds = Box::pin(router.etcd().etcd_revisions(Freshness::Linearizable, deadline));
        let bounds = bounds.await.map_err(native_error)?;
        let (revision, page) =
            Box::pin(query.send(router, deadline)).await.map_err(native_error)?;

        let last = page.records.last().filter(|_| page.more);
        let response = GetKeyHistoryResponse {
            next_revision: last.map_or(0, |it| it.meta.mod_revision.saturating_sub(1)),
            changes: page.records.iter().map(encode).collect(),
            revision,
            compacted_revision: bounds.compacted.unwrap_or(0),
        };
        Ok(self.memory.settle(response))
    }
}

fn page_limit(limit: u32) -> Result<usize> {
    match limit {
        0 => Ok(LIMIT_DEFAULT as usize),
        1..=LIMIT_MAX => Ok(limit as usize),
        _ => {
            let message = format!("limit is {limit}; it must be at most {LIMIT_MAX}");
            Err(Error::new(Reason::InvalidRequest, message).with("field", "limit"))
        }
    }
}

fn encode(Record { value, meta, .. }: &Record) -> KeyChange {
    let mut change = KeyChange {
        revision: meta.mod_revision,
        writes: meta.writes,
        lease: meta.lease.map_or(0, LeaseId::get),
        ..Default::default()
    };
    change.value.clone_from(value.bytes());
    change
}

/// These reads name no revision that could be compacted, so a shard rejects them only while it is
/// not ready.
fn native_error(failure: EtcdFailure) -> Error {
    match failure {
        EtcdFailure::Store(error) => error,
        EtcdFailure::Rejected(error) => Error::new(Reason::NotServing, error.to_string()),
    }
}
