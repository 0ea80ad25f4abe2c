//! Follows a resharding until it is complete or cancelled.
//!
//! The progress comes from `GetClusterHealth`, which is cheap but may be stale, for example on a node
//! that has just restarted. The outcome therefore comes from a dry run of the request, which is
//! linearizable and cannot restart a cancelled resharding.

use std::io::{self, Write as _};
use std::time::Duration;

use kvstore_api::SPLITTING;
use kvstore_net::proto::admin::{ListShardsRequest, Resharding, SplitClusterRequest};
use kvstore_net::{Client, Failure};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::visible;
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::admin::cluster_health;
use crate::shard_count::describe_progress;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The minimum interval between progress reports, and the pause after a failed poll.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// How long an unchanged progress is trusted, because an isolated node would report it forever.
const CONFIRM_INTERVAL: Duration = Duration::from_mins(1);

/// How long all polls may fail. This is enough for a machine to reboot.
const OUTAGE_MAX: Duration = Duration::from_mins(5);

enum Stage {
    /// The resharding is running, with this progress report.
    Running(String),
    Done,
    /// The resharding was cancelled for this reason, which is empty if it is no longer known.
    Cancelled(String),
}

/// Reports the progress on standard error until the cluster has the layout of `request`.
pub(super) async fn follow(client: &Client, request: SplitClusterRequest) -> Result<()> {
    let request = SplitClusterRequest { dry_run: true, ..request };
    let mut report = String::new();
    let mut reported_at = Instant::now();
    let mut responded_at = Instant::now();
    let mut has_failed = false;

    loop {
        let is_overdue = reported_at.elapsed() >= CONFIRM_INTERVAL;
        let stage = Box::pin(poll(client, &request, is_overdue || has_failed)).await;
        has_failed = stage.is_err();

        let text = match stage {
            Ok(Stage::Done) => return Ok(()),
            Ok(Stage::Cancelled(reason)) => {
                let reason = if reason.is_empty() { "see kvstore events" } else { &reason };
                return Err(Error::Failed(format!("the split was cancelled: {reason}")));
            }
            Ok(Stage::Running(text)) => {
                responded_at = Instant::now();
                text
            }
            Err(failure) if is_denied(&failure) || responded_at.elapsed() >= OUTAGE_MAX => {
                return Err(Error::Failed(format!(
                    "{failure}; this does not stop the resharding, and kvstore status shows its progress"
                )));
            }
            Err(failure) => format!("waiting for a response: {failure}"),
        };

        if is_overdue || (text != report && reported_at.elapsed() >= REPORT_INTERVAL) {
            let _ = writeln!(io::stderr(), "resharding: {}", visible(&text, false));
            report = text;
            reported_at = Instant::now();
        }
        sleep(if has_failed { REPORT_INTERVAL } else { POLL_INTERVAL }).await;
    }
}

fn is_denied(failure: &Failure) -> bool {
    matches!(failure.code, Code::Unauthenticated | Code::PermissionDenied)
}

async fn poll(
    client: &Client,
    request: &SplitClusterRequest,
    must_confirm: bool,
) -> Result<Stage, Failure> {
    let progress = read_progress(client, request).await?;
    let running = Stage::Running(describe_progress(&progress.clone().unwrap_or_default()));
    if progress.is_some() && !must_confirm {
        return Ok(running);
    }

    match client.split_cluster(request.clone()).await {
        Ok(split) if split.done => return Ok(Stage::Done),
        Ok(split) if split.started => return Ok(running),
        Err(failure) if failure.code != Code::FailedPrecondition => return Err(failure),
        _ => {}
    }

    // The dry run is also rejected if another resharding has begun since this one was completed.
    let health = cluster_health(client).await?;
    if request.shards == Some(health.shards) && health.resharding.is_some() {
        return Ok(Stage::Done);
    }
    Ok(Stage::Cancelled(health.split_cancellation))
}

/// Returns the progress, unless the responding node knows of no resharding for `request`.
async fn read_progress(
    client: &Client,
    request: &SplitClusterRequest,
) -> Result<Option<Resharding>, Failure> {
    let health = cluster_health(client).await?;
    let reported = health.resharding.filter(|it| Some(it.shards) == request.shards);

    // Without a report from the coordinator, the listing of the initial shard has an estimate.
    let needs_estimate = match health.shards {
        0 => true,
        1 => reported.as_ref().is_some_and(|it| it.progress.is_none()),
        _ => false,
    };
    if !needs_estimate {
        return Ok(reported);
    }

    let shards = client.list_shards(ListShardsRequest {}).await?.shards;
    let change =
        shards.into_iter().filter_map(|shard| shard.change).find(|it| it.step == SPLITTING);
    let Some(change) = change else { return Ok(reported) };

    let mut estimated = reported.unwrap_or_default();
    estimated.progress = Some(change.progress);
    Ok(Some(estimated))
}
