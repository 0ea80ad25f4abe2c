//! `kvstore cluster split`: shows what a split changes, asks for confirmation, starts the split and
//! follows its progress.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};

use super::admin::{InspectArgs, cluster_health};
use super::error::{Error, Result};
use super::output::{Output, is_confirmed, to_count};
use crate::api::SPLITTING;
use crate::backup::key_group_rule;
use crate::cluster::{KeyGroups, ShardLayout};
use crate::net::Client;
use crate::proto::admin::{
    CancelSplitRequest, ListShardsRequest, SplitClusterRequest, SplitClusterResponse,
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
    /// Check the request and show what the split would change, without starting it
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short, conflicts_with = "dry_run")]
    yes: bool,
    /// Cancel a running split and erase its copies. The cluster then splits only on request
    #[arg(long, conflicts_with_all = ["shards", "key_group_segments", "key_group_delimiter", "dry_run", "yes"])]
    cancel: bool,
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

        let delimiter = self.key_group_delimiter.unwrap_or('/');
        let key_groups = self
            .key_group_segments
            .map(|segments| key_group_rule::encode(KeyGroups { delimiter, segments }));
        let request = SplitClusterRequest { shards: self.shards, key_groups, dry_run: true };
        let mut split = client.split_cluster(request).await?;
        if !self.dry_run && !split.started {
            if !self.yes {
                confirm(layout(&split)?)?;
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
        if form.is_json() {
            return output.json(&json!({
                "shards": layout.shards,
                "keyGroups": layout.key_groups,
                "started": split.started,
                "done": split.done,
            }));
        }
        if split.done {
            output.line(&format!("the cluster has {layout}"))
        } else if split.started {
            output.line(&format!("the cluster is being split into {layout}"))
        } else {
            describe(layout).lines().try_for_each(|line| output.line(line))
        }
    }
}

fn layout(split: &SplitClusterResponse) -> Result<ShardLayout> {
    let rule = key_group_rule::decode(split.key_groups.as_ref());
    let key_groups = rule.map_err(|error| Error::Failed(error.to_string()))?;
    Ok(ShardLayout { shards: split.shards, key_groups })
}

fn describe(layout: ShardLayout) -> String {
    format!("the cluster would be split into {layout}:\n- {}", layout.split_effects().join("\n- "))
}

fn confirm(layout: ShardLayout) -> Result<()> {
    if !io::stdin().is_terminal() {
        let message = "a split cannot be undone and needs confirmation, but there is no terminal: review it with --dry-run, then add --yes";
        return Err(Error::Usage(message.to_owned()));
    }
    if is_confirmed(&format!("{}\nsplit the cluster?", describe(layout)))? {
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
