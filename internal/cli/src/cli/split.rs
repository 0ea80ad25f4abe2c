//! `kvstore cluster split`: shows what a split changes, asks for confirmation, starts the split and
//! follows its progress. Also postpones or cancels a split.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::admin::{InspectArgs, cluster_health, mark_estimate};
use super::args::seconds;
use super::error::{Error, Result};
use super::output::{Output, is_confirmed, print_message, size, to_count};
use crate::api::SPLITTING;
use crate::backup::key_group_rule;
use crate::backup::points::format_time;
use crate::cluster::{KeyGroups, ShardLayout};
use crate::net::Client;
use crate::proto::admin::{
    CancelSplitRequest, ListShardsRequest, PostponeSplitRequest, PredictSplitRequest,
    PredictSplitResponse, SplitClusterRequest, SplitClusterResponse,
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The interval between progress reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// The options of `kvstore cluster split`.
#[derive(clap::Args)]
pub(super) struct SplitArgs {
    /// Number of shards, from 2 to kvstore.hash-ring.shards, which is also the default
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(2..))]
    shards: Option<u32>,
    /// Hash only the first N segments of a key (1 to 16), so that keys which share them are in one
    /// shard. Defaults to the nodes' settings
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=16))]
    key_group_segments: Option<u8>,
    /// ASCII punctuation character that separates the segments; defaults to /
    #[arg(long, value_name = "CHAR", value_parser = delimiter, requires = "key_group_segments")]
    key_group_delimiter: Option<char>,
    /// Check the request and show what the split would change and how large each shard would be,
    /// without starting it
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short, conflicts_with = "dry_run")]
    yes: bool,
    /// Cancel a running split and erase its copies. The cluster then splits only on request
    #[arg(long, conflicts_with_all = ["shards", "key_group_segments", "key_group_delimiter", "dry_run", "yes"])]
    cancel: bool,
    /// Do not split automatically for this long, such as 24h or 30d. 0 removes the postponement,
    /// and restarts the waiting period
    #[arg(long, value_name = "DURATION", value_parser = seconds, conflicts_with_all = ["shards", "key_group_segments", "key_group_delimiter", "dry_run", "yes", "cancel"])]
    postpone: Option<u32>,
    #[command(flatten)]
    look: InspectArgs,
}

fn delimiter(text: &str) -> Result<char, &'static str> {
    let character = text.parse().ok().filter(char::is_ascii_punctuation);
    character.ok_or("expected one ASCII punctuation character, such as / or :")
}

impl SplitArgs {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let (client, form) = (self.look.connection.client(), &self.look.form);
        if self.cancel {
            let cancelled = client.cancel_split(CancelSplitRequest::default()).await?.cancelled;
            let text = if cancelled { "the split is cancelled" } else { "no split is running" };
            return form.done(output, text, &json!({ "cancelled": cancelled }));
        }

        if let Some(seconds) = self.postpone {
            return self.postpone(&client, seconds, output).await;
        }

        let delimiter = self.key_group_delimiter.unwrap_or('/');
        let key_groups = self
            .key_group_segments
            .map(|segments| key_group_rule::encode(KeyGroups { delimiter, segments }));
        let request = SplitClusterRequest { shards: self.shards, key_groups, dry_run: true };
        let mut split = client.split_cluster(request).await?;
        if !self.dry_run && !split.started {
            if !self.yes {
                confirm(&client, &split).await?;
            }
            let (shards, key_groups) = (Some(split.shards), split.key_groups);
            split = client
                .split_cluster(SplitClusterRequest { shards, key_groups, dry_run: false })
                .await?;
        }
        if !self.dry_run && !split.done {
            follow(&client).await?;
            split.done = true;
        }

        let layout = layout(&split)?;
        let prediction = if split.started { None } else { predict(&client, &split).await };
        if form.is_json() {
            return output.json(&json!({
                "shards": layout.shards,
                "keyGroups": layout.key_groups,
                "started": split.started,
                "done": split.done,
                "prediction": prediction.as_ref().map(prediction_to_json),
            }));
        }
        if split.done {
            output.line(&format!("the cluster has {layout}"))
        } else if split.started {
            output.line(&format!("the cluster is being split into {layout}"))
        } else {
            describe(layout, prediction.as_ref()).lines().try_for_each(|line| output.line(line))
        }
    }

    async fn postpone(&self, client: &Client, seconds: u32, output: &mut Output) -> Result<()> {
        let mut request = PostponeSplitRequest::default();
        request.seconds = seconds;
        let until_ms = match client.postpone_split(request).await {
            Err(failure) if failure.is_unimplemented() => {
                let message = "the node runs an earlier release, which cannot postpone the split; upgrade it, or restart a node with kvstore.hash-ring.split: manual";
                return Err(Error::Failed(message.to_owned()));
            }
            response => response?.until_ms,
        };

        let until = (until_ms > 0).then(|| format_time(until_ms));
        let text = match &until {
            Some(until) => format!("the cluster does not split automatically before {until}"),
            None => "the automatic split is not postponed".to_owned(),
        };
        self.look.form.done(
            output,
            &text,
            &json!({ "postponed": until.is_some(), "until": until }),
        )?;

        if seconds == 0 {
            super::pending_split::announce(client, None, output).await?;
        }
        Ok(())
    }
}

fn layout(split: &SplitClusterResponse) -> Result<ShardLayout> {
    let rule = key_group_rule::decode(split.key_groups.as_ref());
    let key_groups = rule.map_err(|error| Error::Failed(error.to_string()))?;
    Ok(ShardLayout { shards: split.shards, key_groups })
}

/// Returns the predicted shard sizes. A failure is only reported, because a node with an older
/// release can split but not predict.
async fn predict(client: &Client, split: &SplitClusterResponse) -> Option<PredictSplitResponse> {
    let mut request = PredictSplitRequest::default();
    request.shards = Some(split.shards);
    request.key_groups.clone_from(&split.key_groups);

    let prediction = client.predict_split(request).await;
    prediction
        .inspect_err(|why| print_message(&format!("cannot predict the shard sizes: {why}")))
        .ok()
}

fn prediction_to_json(prediction: &PredictSplitResponse) -> Value {
    let shards = prediction.shards.iter().map(|it| json!({ "keys": it.keys, "bytes": it.bytes }));
    json!({
        "shards": shards.collect::<Vec<_>>(),
        "exact": prediction.exact,
        "warning": prediction.warning,
    })
}

fn describe(layout: ShardLayout, prediction: Option<&PredictSplitResponse>) -> String {
    let mut lines = vec![format!("the cluster would be split into {layout}:")];
    lines.extend(layout.split_effects().map(|effect| format!("- {effect}")));
    let Some(prediction) = prediction else { return lines.join("\n") };

    let total = prediction.shards.iter().map(|shard| shard.keys).sum::<u64>().max(1);
    lines.push(format!("\n{:<5}  {:>12}  {:>5}  {:>11}", "SHARD", "KEYS", "SHARE", "DATA"));
    for (number, shard) in prediction.shards.iter().enumerate() {
        let keys = mark_estimate(shard.keys, prediction.exact);
        let percent = (100 * shard.keys + total / 2) / total;
        let data = mark_estimate(size(shard.bytes), prediction.exact);
        lines.push(format!("{number:<5}  {keys:>12}  {percent:>3} %  {data:>11}"));
    }

    if !prediction.exact {
        lines.push("~ marks an estimate from a sample of the keys".to_owned());
    }
    if !prediction.warning.is_empty() {
        lines.push(format!("warning: {}", prediction.warning));
    }
    lines.join("\n")
}

async fn confirm(client: &Client, split: &SplitClusterResponse) -> Result<()> {
    if !io::stdin().is_terminal() {
        let message = "a split cannot be undone and needs confirmation, but there is no terminal: review it with --dry-run, then add --yes";
        return Err(Error::Usage(message.to_owned()));
    }

    let description = describe(layout(split)?, predict(client, split).await.as_ref());
    if is_confirmed(&format!("{description}\nsplit the cluster?"))? {
        return Ok(());
    }
    Err(Error::Failed("the split was not started".to_owned()))
}

/// Reports the progress on standard error until the split is complete or cancelled.
async fn follow(client: &Client) -> Result<()> {
    let mut reported = Instant::now();
    loop {
        let listed = client.list_shards(ListShardsRequest {}).await.map_err(|failure| {
            Error::Failed(format!(
                "{failure}; the split continues, so run this command again to follow it"
            ))
        })?;
        if listed.shards.len() > 1 {
            return Ok(());
        }

        let change = listed.shards.first().and_then(|shard| shard.change.as_ref());
        if change.is_none() {
            let reason = cluster_health(client).await?.split_cancellation;
            if !reason.is_empty() {
                return Err(Error::Failed(format!("the split was cancelled: {reason}")));
            }
        }

        if let Some(change) = change.filter(|change| change.step == SPLITTING)
            && reported.elapsed() >= REPORT_INTERVAL
        {
            let percent = to_count(100.0 * change.progress);
            let _ = writeln!(io::stderr(), "splitting: about {percent} % of the keys are copied");
            reported = Instant::now();
        }
        sleep(POLL_INTERVAL).await;
    }
}
