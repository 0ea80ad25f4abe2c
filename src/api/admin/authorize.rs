//! Authorizes admin calls when they are about to run.
//!
//! The authentication layer sees only the head of a request, and the client decides when the body
//! follows. Every handler therefore authenticates its caller again. A change that then waits for
//! the meta group is authorized once more after that wait.

use futures::{Stream, StreamExt as _};
use kvstore_core::access::{Caller, Grant, Permission, allow};
use kvstore_core::error::Result;
use kvstore_storage::util::time::{Clock as _, SystemClock};
use tonic::{Request, Status};

use crate::middleware::admin_call::begin_change;
use crate::{Api, call, status};

/// Returns the permission that an RPC of the admin services requires. The default is `admin`.
pub(crate) fn permission_of(rpc: &str) -> Permission<'static> {
    match rpc {
        "Echo" | "EchoStream" | "GetKeyHistory" | "GetKeyspace" | "WhoAmI" => Permission::Known,
        "GetCheck" | "GetClusterHealth" | "GetClusterSettings" | "GetEncryption"
        | "GetEtcdMode" | "GetMetricsHistory" | "InspectNode" | "ListEvents" | "ListNodes"
        | "ListShards" | "Observe" | "Status" => Permission::Observe,
        _ => Permission::Admin,
    }
}

impl Api {
    /// Checks that the credential of `caller` is still valid and still has the permission `need`.
    pub fn authorize(&self, caller: &Caller, need: Permission<'_>) -> Result<Grant> {
        let mut caller = caller.clone();
        match need {
            // Accept a possibly stale copy of the users here, because monitoring must work without
            // a quorum.
            Permission::Observe => {
                let renewed = self.0.node.access.renew(&mut caller, || SystemClock.now());
                renewed.inspect_err(|error| self.0.audit.interrupted(&caller, error))?;
            }
            _ => self.renew(&mut caller)?,
        }
        allow(&caller, need)
    }

    /// Authorizes a change of `target` that the meta group commits, and registers it for the audit
    /// log. Waits for the meta group before authorizing, because a node that cannot reach the meta
    /// group may have missed a revocation of the caller's permissions.
    pub async fn begin_cluster_change(
        &self,
        caller: &Caller,
        target: &str,
        changes: &str,
    ) -> Result<Grant> {
        begin_change(target, changes);
        self.authorize(caller, Permission::Admin).map(drop)?;

        if caller.name().is_some() {
            self.0.cluster.confirm_users().await?;
        }
        self.authorize(caller, Permission::Admin)
    }

    /// Authorizes a request for `rpc` whose body has arrived, and returns the grant needed to use the router.
    pub fn authorize_rpc<T>(&self, rpc: &str, request: &Request<T>) -> Result<Grant> {
        self.authorize(&call::caller(request.extensions()), permission_of(rpc))
    }

    /// Authorizes each item of a response stream. tonic ends the stream at the first error.
    pub fn while_authorized<T, S: Stream<Item = Result<T, Status>>>(
        &self,
        caller: Caller,
        need: Permission<'static>,
        items: S,
    ) -> impl Stream<Item = Result<T, Status>> + use<T, S> {
        let api = self.clone();
        items.map(move |item| {
            api.authorize(&caller, need).map_err(|error| status::to_tonic(&error)).and(item)
        })
    }
}
