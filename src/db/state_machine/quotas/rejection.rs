//! The error for a write that a quota rejects.

use std::time::Duration;

use kvstore_core::command::{QuotaLimit, QuotaViolation};
use kvstore_core::error::{Cause, Error};

/// Exceeds the usual deadlines, so that released clients do not retry either.
const RETRY_AFTER: Duration = Duration::from_mins(1);

/// Returns the error for the client. Its message and metadata omit the tenant's usage, because the
/// writer may lack the permission to read the tenant's keys.
pub(crate) fn quota_error(violation: &QuotaViolation) -> Error {
    let QuotaViolation { quota, tenant, limit, max, used, history_bytes } = violation;
    let unit = match limit {
        QuotaLimit::Bytes => "bytes",
        QuotaLimit::Keys => "keys",
    };

    let remedy = if *history_bytes == 0 {
        "delete some of its data".to_owned()
    } else {
        let quoted = tenant.replace('\'', r"'\''");
        let keys =
            if tenant.is_empty() { "--all".to_owned() } else { format!("--prefix '{quoted}'") };
        format!(
            "its history counts too, and deleting keys does not remove it: delete data and have an administrator run `kvstore history purge {keys}`"
        )
    };

    let message = format!(
        "the tenant {tenant:?} has reached the limit of {max} {unit} that the quota {quota:?} sets; {remedy}, or raise the limit with `kvstore quota set`"
    );
    Cause::TenantFull
        .error_with_retry(message, RETRY_AFTER)
        .with("quota", quota)
        .with("tenant", tenant)
        .with("limit", unit)
        .with("max", max)
        .with_tenant_usage(*used, *history_bytes)
}
