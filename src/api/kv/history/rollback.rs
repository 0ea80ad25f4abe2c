//! The Rollback operation, which reads past versions and writes them again. It needs the permission
//! to read the keys too, because its errors reveal their history.

use std::collections::BTreeSet;

use kvstore_core::access::{Permission, allow};
use kvstore_core::cluster::HistoryCatalog;
use kvstore_core::command::{Attribution, Outcome, TtlSeconds};
use kvstore_core::error::{Error, Kind, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_core::types::{LeaseId, RequestId, RequestLimits, Version};
use kvstore_db::router::{
    Freshness, Restoration, RollbackOutcome, RollbackStep, Router, rejection_error,
};
use kvstore_db::shard::key_history::query::{RetainedVersion, VersionItem};
use kvstore_net::proto::v1::{self, RollbackRequest, RollbackResponse};

use super::errors::{of_key, unexpected_item};
use super::pages::{PAGE_BYTES_MAX, PAGE_ITEMS_MAX, locate};
use super::versions::{lookup, retained};
use crate::kv::attribution::attribution_fields;
use crate::kv::txn::within;
use crate::kv::validate;
use crate::{Api, call::Call};

impl Api {
    /// Returns keys to past versions, atomically.
    pub async fn rollback(&self, request: RollbackRequest, call: Call) -> Result<RollbackResponse> {
        let RollbackRequest { steps, comment, request_id, .. } = request;
        let subject = call.subject_of_many(steps.first().map(|step| &*step.key), steps.len());
        self.observed(Rpc::Rollback, subject, async {
            let steps = checked_steps(steps, self.limits())?;
            let request_id = call.request_id(request_id.as_deref())?;
            let keys: Vec<_> = steps.iter().map(|step| &step.key).collect();
            let granted = allow(&call.caller, Permission::Each { read: &keys, write: &keys })?;

            let node = self.history_member()?.node()?;
            let mut fields = attribution_fields(node, &call.caller, comment.as_deref())?;
            fields.is_rollback = true;
            if let [only] = &steps[..] {
                fields.restored_version = Some(only.to_version).filter(|it| *it != Version::ABSENT);
            }

            let router = self.router(granted).attributed(Some(Attribution::new(fields)));
            let router = router.charging(call.memory.account());
            let versions = self.apply_steps(&router, &steps, request_id, &call).await?;

            let response = RollbackResponse {
                versions: versions.into_iter().map(|version| version.0).collect(),
            };
            Ok(call.memory.settle(response))
        })
        .await
    }

    async fn apply_steps(
        &self,
        router: &Router,
        steps: &[RollbackStep],
        request_id: Option<RequestId>,
        call: &Call,
    ) -> Result<Vec<Version>> {
        let (writes, rejection) = match self.restorations(router, steps, call).await {
            Ok(writes) => (Some(writes), None),
            // An earlier attempt may have been applied, or may still be in flight, so run a fence.
            Err(error) if request_id.is_some() && is_final(&error) => (None, Some(error)),
            Err(error) => return Err(error),
        };
        let leases: Vec<_> = writes.iter().flatten().map(required_lease).collect();

        match router.roll_back(steps, writes, request_id, call.deadline).await? {
            RollbackOutcome::Applied(versions) => Ok(versions),
            RollbackOutcome::Conflict(position) => {
                let step = &steps[position];
                let lease = leases.get(position).copied().flatten();
                Err(of_key(&step.key, &conflict_error(router, step, lease, call).await))
            }
            RollbackOutcome::Fenced => Err(rejection.unwrap_or_else(|| {
                let message = "an earlier attempt with this request id was rejected, and nothing was changed; use a new request id";
                Error::new(Reason::FailedPrecondition, message)
            })),
        }
    }

    /// Reads the past versions page by page, and returns the write of each step.
    async fn restorations(
        &self,
        router: &Router,
        steps: &[RollbackStep],
        call: &Call,
    ) -> Result<Vec<Restoration>> {
        let limits = self.limits();
        let values_max = steps.len().saturating_mul(limits.value_bytes);
        let reserved = values_max.min(limits.batch_bytes + PAGE_BYTES_MAX);
        call.memory.reserve_response(reserved, call.deadline).await?;

        let mut sorted: Vec<_> = steps.iter().enumerate().collect();
        sorted.sort_unstable_by_key(|&(_, step)| &step.key);

        let mut writes = vec![Restoration::Delete; steps.len()];
        let mut bytes = 0;
        let mut unread = &sorted[..];
        while !unread.is_empty() {
            let query = |catalog: &HistoryCatalog| {
                let keys = unread.iter().take(PAGE_ITEMS_MAX).map(|(_, step)| {
                    locate(catalog, &step.key, step.to_version).map_err(|it| of_key(&step.key, &it))
                });
                keys.collect::<Result<_>>().map(lookup)
            };
            let items = self.read_history(router, query, call.deadline).await?.0.items;
            let parts = unread.split_at_checked(items.len()).filter(|_| !items.is_empty());
            let (read, rest) = parts.ok_or_else(unexpected_item)?;

            for (&(position, step), item) in read.iter().zip(items) {
                let write = restoration(step, item, limits).map_err(|it| of_key(&step.key, &it))?;
                bytes += transaction_bytes(step, &write);
                writes[position] = write;
            }
            validate::batch_size(0, bytes, limits)?;
            unread = rest;
        }
        Ok(writes)
    }
}

fn checked_steps(
    steps: Vec<v1::RollbackStep>,
    limits: &RequestLimits,
) -> Result<Vec<RollbackStep>> {
    if steps.is_empty() {
        let message = "steps is empty; a rollback needs at least one step";
        return Err(Error::new(Reason::InvalidRequest, message).with("field", "steps"));
    }
    validate::batch_size(steps.len(), steps.iter().map(|step| 2 * step.key.len()).sum(), limits)?;

    let steps = (0..).zip(steps).map(|(position, step)| {
        checked_step(step, limits).map_err(|error| within("steps", position, &error))
    });
    let steps = steps.collect::<Result<Vec<_>>>()?;

    let mut keys = BTreeSet::new();
    if let Some(step) = steps.iter().find(|&step| !keys.insert(&step.key)) {
        let error = Error::new(Reason::InvalidRequest, "the key has more than one step");
        return Err(of_key(&step.key, &error));
    }
    Ok(steps)
}

fn checked_step(step: v1::RollbackStep, limits: &RequestLimits) -> Result<RollbackStep> {
    let required = |version: Option<u64>, message| {
        version.map(Version).ok_or_else(|| Error::new(Reason::InvalidVersion, message))
    };

    Ok(RollbackStep {
        key: validate::key(step.key, limits)?,
        to_version: required(
            step.to_version,
            "to_version is missing; set the version to restore, or 0 to delete the key",
        )?,
        if_version: required(
            step.if_version,
            "if_version is missing; set the key's current version, or 0 if the key is deleted",
        )?,
        ttl: step.ttl,
    })
}

/// Returns the write that restores the version in `item`.
fn restoration(
    step: &RollbackStep,
    item: VersionItem,
    limits: &RequestLimits,
) -> Result<Restoration> {
    if item.position.key != step.key || item.position.version != step.to_version {
        return Err(unexpected_item());
    }

    if step.to_version != Version::ABSENT {
        let RetainedVersion { row, touched_ttl, .. } = retained(step.to_version, item.detail)?;
        if let Some(value) = row.value {
            validate::value_size(value.bytes().len(), limits)?;
            return Ok(match (step.ttl.or(touched_ttl), row.lease) {
                (Some(seconds), _) => Restoration::Put { value, ttl: TtlSeconds::new(seconds) },
                (None, Some(lease)) => Restoration::Leased { value, lease },
                (None, None) => Restoration::Put { value, ttl: row.ttl },
            });
        }
    }

    if step.ttl.is_some() {
        let message = format!("ttl is set, but version {} deletes the key", step.to_version);
        return Err(Error::new(Reason::InvalidRequest, message).with("field", "ttl"));
    }
    Ok(Restoration::Delete)
}

/// Returns the size of a step in the transaction, which has the key in a condition and an operation.
fn transaction_bytes(step: &RollbackStep, write: &Restoration) -> usize {
    let value_bytes = match write {
        Restoration::Delete => 0,
        Restoration::Put { value, .. } | Restoration::Leased { value, .. } => value.bytes().len(),
    };
    2 * step.key.as_bytes().len() + value_bytes
}

const fn required_lease(write: &Restoration) -> Option<LeaseId> {
    match write {
        Restoration::Leased { lease, .. } => Some(*lease),
        Restoration::Delete | Restoration::Put { .. } => None,
    }
}

/// True if a client concludes from `error` that none of its attempts was applied.
const fn is_final(error: &Error) -> bool {
    matches!(error.kind(), Kind::Invalid | Kind::NotFound | Kind::Precondition)
}

/// Explains a failed condition. The outcome does not have the key's state, so this reads the key.
async fn conflict_error(
    router: &Router,
    step: &RollbackStep,
    lease: Option<LeaseId>,
    call: &Call,
) -> Error {
    let expected = step.if_version;
    let document = router.read_key(step.key.as_bytes(), Freshness::Linearizable, call.deadline);
    let actual = document.await.map(|found| found.map_or(Version::ABSENT, |it| it.version));

    match (actual, lease) {
        (Ok(actual), _) if actual != expected => {
            rejection_error(Outcome::Mismatch { expected, actual }, None)
        }
        (Ok(_), Some(lease)) => {
            let message = format!(
                "version {} had lease {lease}, to which the key is no longer attached; set ttl to restore the value without a lease, or ttl 0 to keep it forever",
                step.to_version
            );
            Error::new(Reason::FailedPrecondition, message).with("lease", lease)
        }
        _ => {
            let message = format!("the key did not have version {expected}, or had another lease");
            Error::new(Reason::VersionMismatch, message).with("expected", expected)
        }
    }
}
