//! The steps of key history.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::prelude::*;
use kvstore_client::{Client, HistoryPolicy, KeyVersion, Result};
use serde_json::{Value, json};

use crate::fields::{Fields, with};
use crate::steps::{entry, items, missing};

pub(crate) async fn run(client: &Client, op: &str, step: &mut Fields) -> Result<Value> {
    Ok(match op {
        "enable_history" => enable(client, step).await?,
        "disable_history" => {
            let disabled = match step.optional::<String>("pattern") {
                Some(pattern) => client.disable_history_pattern(pattern).await?,
                None => client.disable_history(step.text("prefix")).await?,
            };
            json!({"disabled": disabled})
        }
        "list_policies" => {
            let prefix = step.text("prefix");
            let policies = client.history_policies().await?;
            policies.iter().find(|it| it.prefix == prefix).map_or_else(missing, policy)
        }
        "list_versions" => {
            let history = match step.optional::<String>("key") {
                Some(key) => client.history(key),
                None => client.history_prefix(step.text("prefix")),
            };
            let versions = with!(step, history; deleted_only: bool, page_size: u32).await?;
            json!({"count": versions.len(), "items": versions.iter().map(version).collect::<Value>()})
        }
        "get_version" => {
            let found = client.get_version(step.text("key"), step.required("version")).await?;
            found.as_ref().map_or_else(missing, version)
        }
        "get_at" => client.get_at(step.text("key"), time(step)).await?.map_or_else(missing, entry),
        "range_at" => {
            let range = client.range_at(step.text("prefix"), time(step));
            items(
                with!(step, range; start: String, end: String, keys_only: bool, page_size: u32)
                    .await?,
                &[],
            )
        }
        "rollback" => {
            let rollback = client.rollback(
                step.text("key"),
                step.required("to_version"),
                step.required("if_version"),
            );
            json!({"version": with!(step, rollback; ttl).await?})
        }
        "rollback_prefix" => rollback_prefix(client, step).await?,
        "purge_history" => match step.optional::<String>("key") {
            Some(key) => json!({"purged": client.purge_history(key).await?}),
            None => json!({"purged": client.purge_history_prefix(step.text("prefix")).await?}),
        },
        other => crate::jobs::run(client, other, step).await?,
    })
}

async fn enable(client: &Client, step: &mut Fields) -> Result<Value> {
    let mut enable = match step.optional::<String>("pattern") {
        Some(pattern) => client.enable_history_pattern(pattern),
        None => client.enable_history(step.text("prefix")),
    };
    if let Some(seconds) = step.optional("keep") {
        enable = enable.keep(Duration::from_secs(seconds));
    }
    if let Some(seconds) = step.optional("grace") {
        enable = enable.grace(Duration::from_secs(seconds));
    }
    Ok(policy(&with!(step, enable; delimiter: char, versions: u32).await?))
}

async fn rollback_prefix(client: &Client, step: &mut Fields) -> Result<Value> {
    let dry_run = step.optional("dry_run") == Some(true);
    let skips_unreachable = step.optional("skip_unreachable") == Some(true);
    let plan = client.plan_rollback(step.text("prefix"), time(step)).await?;

    let steps = plan.steps().map(|step| {
        json!({
            "key": step.key,
            "to_version": step.to_version(),
            "if_version": step.if_version(),
            "ttl": step.ttl.filter(|ttl| *ttl > 0),
        })
    });
    let mut result = json!({
        "steps": steps.collect::<Value>(),
        "unreachable_keys": plan.unreachable_keys,
        "approximate": plan.approximate,
    });

    if !dry_run {
        let apply = client.apply_rollback(plan);
        let apply = if skips_unreachable { apply.skip_unreachable() } else { apply };
        result["restored"] = apply.await?.into();
    }
    Ok(result)
}

fn time(step: &mut Fields) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(step.required("time_ms"))
}

fn policy(policy: &HistoryPolicy) -> Value {
    json!({
        "prefix": policy.prefix,
        "pattern": (!policy.pattern.is_empty()).then_some(&policy.pattern),
        "delimiter": policy.delimiter,
        "versions": policy.versions,
        "keep": policy.keep_seconds,
        "ready": policy.ready,
        "earliest_ms": policy.earliest_ms,
        "consistent_since_ms": policy.consistent_since_ms,
        "grace_until_ms": policy.grace_until_ms,
    })
}

fn version(version: &KeyVersion) -> Value {
    let operation = version.operation().as_str_name().trim_start_matches("HISTORY_OPERATION_");
    json!({
        "key": version.key(),
        "value": version.text(),
        "raw_base64": version.raw().map(|raw| BASE64_STANDARD.encode(raw)),
        "version": version.version(),
        "ttl": version.ttl().map(|ttl| ttl.as_secs()),
        "lease": version.lease(),
        "deleted": version.is_deleted(),
        "operation": operation.to_lowercase(),
        "time_ms": version.time().duration_since(UNIX_EPOCH).expect("after 1970").as_millis(),
        "previous_version": version.previous_version(),
        "restored_version": version.restored_version(),
        "truncated": version.is_truncated(),
        "touched_ttl": version.touched_ttl().map(|ttl| ttl.as_secs()),
    })
}
