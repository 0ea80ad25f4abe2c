//! Builds the attribution of a write: its authenticated user, its time and its comment.
//!
//! A user's writes are attributed even if this node knows no history policy, because a shard can learn
//! of a policy before the node does. In an open cluster without a policy, writes carry nothing.

use futures::future::{BoxFuture, Either};
use kvstore_core::access::Caller;
use kvstore_core::cluster::HistoryCatalog;
use kvstore_core::command::{Attribution, AttributionFields, COMMENT_BYTES_MAX};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::node::{KeyHistoryUse, Node};
use kvstore_net::proto::v1::{
    BatchPutRequest, DeleteRequest, PatchRequest, PutRequest, TxnRequest,
};

use super::txn::written_values;
use crate::admin::member::version_unknown;
use crate::{Api, call::Call};

/// A write's attribution, or the reason to reject the write. Handlers return that error only after
/// they have authorized the write, because it reveals which keys have a policy.
pub(super) type AttributionResult = Result<Option<Attribution>>;

/// A write that is proposed, or that first waits for the current catalog.
type AttributedWrite<F, T> = Either<F, BoxFuture<'static, Result<T>>>;

/// The request of a write that may have a comment.
pub(super) trait CommentedWrite: Send + Sync + 'static {
    fn comment(&self) -> Option<&str>;

    /// True if the write may create a version under one of the catalog's policies.
    fn is_recorded(&self, catalog: &HistoryCatalog) -> bool;
}

macro_rules! commented_writes {
    ($($message:ty: |$request:ident| $keys:expr;)*) => {$(
        impl CommentedWrite for $message {
            fn comment(&self) -> Option<&str> {
                self.comment.as_deref()
            }

            fn is_recorded(&self, catalog: &HistoryCatalog) -> bool {
                let $request = self;
                $keys.any(|key| catalog.covering(key.as_bytes()).is_some())
            }
        }
    )*};
}

commented_writes! {
    PutRequest: |put| std::iter::once(&put.key);
    DeleteRequest: |delete| std::iter::once(&delete.key);
    PatchRequest: |patch| std::iter::once(&patch.key);
    BatchPutRequest: |batch| batch.entries.keys();
    TxnRequest: |txn| written_values(txn);
}

impl Api {
    /// Returns the attribution of a write without a comment.
    #[inline]
    pub fn attribution(&self, caller: &Caller) -> AttributionResult {
        let member = self.0.cluster.as_member().filter(|_| !self.is_etcd_mode());
        let Some(node) = member.and_then(|member| member.node().ok()) else { return Ok(None) };

        match (node.meta().key_history_use(), caller.is_user()) {
            (KeyHistoryUse::Used, _) | (KeyHistoryUse::Unused, true) => {
                Ok(Some(Attribution::new(attribution_fields(node, caller, None)?)))
            }
            // The key might have a policy, and its version would lack the author.
            (KeyHistoryUse::Unknown, true) => Err(version_unknown()),
            _ => Ok(None),
        }
    }

    /// Calls `propose` with the attribution of `request`. That happens before this function returns,
    /// unless the request has a comment for which this node knows no policy.
    #[inline]
    pub(super) fn propose_attributed<R, F, T>(
        &self,
        request: R,
        call: &Call,
        propose: fn(&Self, R, AttributionResult, &Call) -> Result<F>,
    ) -> Result<AttributedWrite<F, T>>
    where
        R: CommentedWrite,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let is_recorded = |catalog: &HistoryCatalog| request.is_recorded(catalog);
        if let Some(attribution) = self.local_attribution(call, request.comment(), is_recorded) {
            return propose(self, request, attribution, call).map(Either::Left);
        }

        let api = self.clone();
        let call = call.clone();
        Ok(Either::Right(Box::pin(async move {
            let is_recorded = |catalog: &HistoryCatalog| request.is_recorded(catalog);
            let attribution = api.checked_attribution(&call, request.comment(), is_recorded).await;
            let proposed = propose(&api, request, attribution, &call)?;
            proposed.await
        })))
    }

    /// Returns the attribution of a write. Rejects a comment that no policy would record, after
    /// confirming that this node's catalog is current.
    pub(super) async fn checked_attribution(
        &self,
        call: &Call,
        comment: Option<&str>,
        is_recorded: impl Fn(&HistoryCatalog) -> bool,
    ) -> AttributionResult {
        if let Some(attribution) = self.local_attribution(call, comment, &is_recorded) {
            return attribution;
        }

        let catalog = self.confirmed_history(call.deadline).await?;
        if !is_recorded(&catalog) {
            let message = "the comment would be lost, because no history policy covers a written key; remove the comment, or run `kvstore history enable`";
            return Err(Error::new(Reason::FailedPrecondition, message).with("field", "comment"));
        }

        let node = self.history_member()?.node()?;
        Ok(Some(Attribution::new(attribution_fields(node, &call.caller, comment)?)))
    }

    /// As [`Self::checked_attribution`], but returns `None` instead of confirming the catalog.
    #[inline]
    fn local_attribution(
        &self,
        call: &Call,
        comment: Option<&str>,
        is_recorded: impl Fn(&HistoryCatalog) -> bool,
    ) -> Option<AttributionResult> {
        if comment.is_none() {
            return Some(self.attribution(&call.caller));
        }

        let node = self.0.cluster.as_member()?.node().ok()?;
        let state = node.meta().state()?;
        match attribution_fields(node, &call.caller, comment) {
            Ok(_) if !is_recorded(state.key_history()) => None,
            fields => Some(fields.map(Attribution::new).map(Some)),
        }
    }
}

/// Validates `comment`, and describes a write that `node` receives now.
pub(super) fn attribution_fields<'a>(
    node: &Node,
    caller: &'a Caller,
    comment: Option<&'a str>,
) -> Result<AttributionFields<'a>> {
    if let Some(bytes) = comment.map(str::len)
        && !(1..=COMMENT_BYTES_MAX).contains(&bytes)
    {
        let message =
            format!("the comment has {bytes} bytes; it must have 1 to {COMMENT_BYTES_MAX}");
        return Err(Error::new(Reason::InvalidRequest, message).with("field", "comment"));
    }

    Ok(AttributionFields {
        user: caller.name().filter(|_| caller.is_user()).unwrap_or_default(),
        comment: comment.unwrap_or_default(),
        ..AttributionFields::at(node.clock.cluster_time())
    })
}
