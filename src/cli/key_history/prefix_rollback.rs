//! `rollback --prefix`: prints a plan, asks for confirmation, and applies exactly that plan.

use kvstore_backup::points::format_time;
use kvstore_net::proto::v1::{PlanRollbackRequest, RollbackStep};
use kvstore_net::{Client, RollbackPlan};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Content, Item, Output, count, print_message, visible};
use serde_json::{Value, json};

use super::times::lifetime;
use super::{Rollback, difference, scope, versions};

/// The number of steps that are printed with their differences.
const DIFFERENCES_MAX: usize = 20;

pub(super) async fn run(
    options: &Rollback,
    prefix: &str,
    time_ms: u64,
    output: &mut Output,
) -> Result<()> {
    let request =
        PlanRollbackRequest { prefix: Some(prefix.to_owned()), time_ms, ..Default::default() };

    let client = options.common.connection.client();
    let mut plan = client.plan_rollback(request).await?;

    // A plan with keys proves that the time has passed for the nodes, whatever this clock shows.
    let time = format_time(time_ms);
    if plan == RollbackPlan::default() && time_ms > SystemClock.now().as_millis() {
        return Err(Error::Usage(format!("{time} is in the future; check the time zone")));
    }

    if plan.approximate {
        print_message(&format!(
            "warning: the plan is approximate, because the cluster had version 6 at {time}; it may include only a part of a transaction that ran at about that time"
        ));
    }

    let form = &options.common.form;
    let mut object = to_json(&plan, &time);
    if !form.is_json() {
        match print_plan(&client, &plan, output).await {
            // A closed pipe normally ends a command with success, but nothing is rolled back yet.
            Err(Error::ClosedPipe) if !options.confirmation.dry_run => {
                return Err(Error::Failed(
                    "the output was closed, so nothing was changed".to_owned(),
                ));
            }
            printed => printed?,
        }
    }

    let unreachable = std::mem::take(&mut plan.unreachable_keys);
    if !unreachable.is_empty() && !options.skip_unreachable {
        if form.is_json() {
            output.json(&object)?;
        }
        return Err(Error::Failed(format!(
            "FAILED_PRECONDITION: the history of {} does not reach {time}, so nothing was changed; \
             choose a later time, or add --skip-unreachable",
            keys(unreachable.len())
        )));
    }

    let changes = format!("{} to {time}", keys(plan.steps().count()));
    let skipped = match unreachable.len() + plan.leased_keys.len() {
        0 => String::new(),
        skipped => format!("; {} skipped", keys(skipped)),
    };
    if options.confirmation.dry_run {
        return form.done(output, &format!("would roll back {changes}{skipped}"), &object);
    }
    if !plan.pages.is_empty() {
        options.confirmation.confirm(&format!("roll back {changes} in {}", scope(prefix)))?;
    }

    if let Err(mut failure) = client.apply_rollback(plan, options.history.comment.clone()).await {
        failure.message = format!("{}; to plan the rest, use --to-time {time}", failure.message);
        return Err(failure.into());
    }
    object["applied"] = true.into();
    form.done(output, &format!("rolled back {changes}{skipped}"), &object)
}

async fn print_plan(client: &Client, plan: &RollbackPlan, output: &mut Output) -> Result<()> {
    for (index, step) in plan.steps().enumerate() {
        let versions = match (step.if_version(), step.to_version()) {
            (version, 0) | (0, version) => format!("version {version}"),
            (from, to) if from == to => format!("the lifetime of version {to}"),
            (from, to) => format!("version {to} in place of {from}"),
        };
        let ttl = (step.to_version() > 0).then(|| format!(", {}", lifetime(step.ttl())));
        let ttl = ttl.unwrap_or_default();
        output.line(&format!(
            "{} {} ({versions}{ttl})",
            action(step),
            visible(&step.key, false)
        ))?;

        if index < DIFFERENCES_MAX && step.if_version() != step.to_version() {
            let old = content(client, &step.key, step.if_version()).await?;
            let new = content(client, &step.key, step.to_version()).await?;
            difference::print(old.as_ref(), new.as_ref(), output)?;
        }
    }

    for key in &plan.leased_keys {
        output.line(&format!("skip {} (it has or had a lease)", visible(key, false)))?;
    }
    for key in &plan.unreachable_keys {
        output.line(&format!("unreachable {} (trimmed or purged)", visible(key, false)))?;
    }
    output.finish()
}

async fn content(client: &Client, key: &str, version: u64) -> Result<Option<Content>> {
    if version == 0 {
        return Ok(None);
    }
    Ok(Item::from(versions::require(client, key, version).await?).content)
}

fn action(step: &RollbackStep) -> &'static str {
    match (step.if_version(), step.to_version()) {
        (_, 0) => "delete",
        (0, _) => "revive",
        _ => "restore",
    }
}

fn keys(number: usize) -> String {
    count(number as u64, "key", "keys")
}

fn to_json(plan: &RollbackPlan, time: &str) -> Value {
    let steps = plan.steps().map(|step| {
        json!({
            "key": step.key,
            "action": action(step),
            "ifVersion": step.if_version(),
            "toVersion": step.to_version(),
            "ttl": step.ttl.filter(|ttl| *ttl > 0),
        })
    });
    json!({
        "time": time,
        "steps": steps.collect::<Value>(),
        "unreachableKeys": plan.unreachable_keys,
        "leasedKeys": plan.leased_keys,
        "approximate": plan.approximate,
        "applied": false,
    })
}
