//! Authorizes admin calls when they are about to run.
//!
//! The authentication layer sees only the head of a request, and the client decides when the body
//! follows. Every handler therefore authenticates its caller again. A change that then waits for
//! the meta group is authorized once more after that wait.

use futures::{Stream, StreamExt as _};
use tonic::{Request, Status};

use super::handlers::Handler;
use super::{AdminApi, reject};
use crate::access::{Caller, Grant, Permission, allow};
use crate::api::middleware::admin_call::begin_change;
use crate::api::{Api, call};
use crate::error::Result;
use crate::util::time::{Clock as _, SystemClock};

impl Api {
    /// Checks that the credential of `caller` is still valid and still has the permission `need`.
    pub(super) fn authorize(&self, caller: &Caller, need: Permission<'_>) -> Result<Grant> {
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
    pub(in crate::api) async fn begin_cluster_change(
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
}

impl AdminApi {
    /// Authorizes a request whose body has arrived, and returns the grant needed to use the router.
    pub(super) fn granted<T>(
        &self,
        request: &Request<T>,
        need: Permission<'_>,
    ) -> Result<Grant, Status> {
        self.api.authorize(&call::caller(request.extensions()), need).map_err(reject)
    }

    /// Authorizes each item of a response stream. tonic ends the stream at the first error.
    pub(super) fn while_authorized<T, S: Stream<Item = Result<T, Status>>>(
        &self,
        caller: Caller,
        need: Permission<'static>,
        items: S,
    ) -> impl Stream<Item = Result<T, Status>> + use<T, S> {
        let api = self.api.clone();
        items.map(move |item| api.authorize(&caller, need).map_err(reject).and(item))
    }
}

impl Handler<'_> {
    /// Authorizes a change of `target`, and registers it for the audit log.
    pub(super) fn begin(&self, target: &str, changes: &str) -> Result<Grant> {
        begin_change(target, changes);
        self.admin.api.authorize(&self.caller, Permission::Admin)
    }

    /// Like [`Self::begin`], for a change that the meta group commits.
    pub(super) async fn begin_cluster_change(&self, target: &str, changes: &str) -> Result<()> {
        self.admin.api.begin_cluster_change(&self.caller, target, changes).await.map(drop)
    }
}
