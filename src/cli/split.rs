//! `kvstore cluster split`: changes the shard count. Shows the consequences (`preview`), asks for
//! confirmation, starts the resharding and waits for it (`follow`). Also postpones or cancels one.

mod follow;
mod preview;

use kvstore_backup::key_group_rule;
use kvstore_backup::points::format_time;
use kvstore_core::cluster::{KeyGroups, ShardLayout};
use kvstore_core::types::SHARDS_MAX;
use kvstore_net::proto::admin::{
    CancelSplitRequest, PostponeSplitRequest, PredictSplitRequest, PredictSplitResponse,
    SplitClusterRequest, SplitClusterResponse,
};
use kvstore_net::{Client, Failure};
use kvstore_tools::args::period_or_zero;
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, print_message};
use serde_json::json;
use tonic::Code;

use self::follow::follow;
use super::admin::InspectArgs;
use super::confirmation::ConfirmationArgs;

/// The options of `kvstore cluster split`.
#[derive(clap::Args)]
pub(super) struct SplitArgs {
    /// Number of shards, from 1 to 4096. By default, a cluster that was never split chooses a
    /// count, and any other cluster keeps its count
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(SHARDS_MAX)))]
    shards: Option<u32>,
    /// Hash only the first N segments of a key (1 to 16), so that keys which share them are in one
    /// shard. Defaults to the nodes' settings. Only a cluster with one shard can change its rule
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=16))]
    key_group_segments: Option<u8>,
    /// ASCII punctuation character that separates the segments; defaults to /
    #[arg(long, value_name = "CHAR", value_parser = delimiter, requires = "key_group_segments")]
    key_group_delimiter: Option<char>,
    #[command(flatten)]
    confirmation: ConfirmationArgs,
    /// Cancel a running resharding and erase its copies. The count then changes only on request
    #[arg(long, conflicts_with_all = ["shards", "key_group_segments", "key_group_delimiter", "dry_run", "yes"])]
    cancel: bool,
    /// Do not split automatically for this long, such as 24h or 30d. 0 removes the postponement,
    /// and restarts the waiting period
    #[arg(long, value_name = "DURATION", value_parser = period_or_zero, conflicts_with_all = ["shards", "key_group_segments", "key_group_delimiter", "dry_run", "yes", "cancel"])]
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
        let mut split = match client.split_cluster(request.clone()).await {
            Err(failure)
                if self.confirmation.dry_run && failure.code == Code::FailedPrecondition =>
            {
                self.show_unmet_needs(&client, request, output).await?;
                return Err(failure.into());
            }
            response => response?,
        };

        if !self.confirmation.dry_run && !split.started {
            if !self.confirmation.yes {
                confirm(&client, &split, &self.confirmation).await?;
            }
            split = client.split_cluster(request_for(&split)).await?;
        }
        if !self.confirmation.dry_run && !split.done {
            follow(&client, request_for(&split)).await?;
            split.done = true;
        }

        let prediction = if split.started { None } else { try_predict(&client, &split).await };
        self.show(&split, prediction.as_ref(), output)
    }

    /// Shows the prediction for a rejected dry run, if the request itself is valid.
    async fn show_unmet_needs(
        &self,
        client: &Client,
        request: SplitClusterRequest,
        output: &mut Output,
    ) -> Result<()> {
        let prediction = predict(client, request).await.unwrap_or_default();
        if prediction.disks.is_empty() {
            return Ok(());
        }

        let split = SplitClusterResponse {
            shards: u32::try_from(prediction.shards.len()).unwrap_or(u32::MAX),
            key_groups: prediction.key_groups.clone(),
            ..SplitClusterResponse::default()
        };
        self.show(&split, Some(&prediction), output)?;
        output.finish()
    }

    fn show(
        &self,
        split: &SplitClusterResponse,
        prediction: Option<&PredictSplitResponse>,
        output: &mut Output,
    ) -> Result<()> {
        let layout = layout(split)?;
        if self.look.form.is_json() {
            return output.json(&json!({
                "shards": layout.shards,
                "keyGroups": layout.key_groups,
                "started": split.started,
                "done": split.done,
                "prediction": prediction.map(preview::to_json),
            }));
        }

        if split.done {
            output.line(&format!("the cluster has {layout}"))
        } else if split.started {
            output.line(&format!("the cluster is changing to {layout}"))
        } else {
            preview::describe(layout, prediction).lines().try_for_each(|line| output.line(line))
        }
    }

    async fn postpone(&self, client: &Client, seconds: u32, output: &mut Output) -> Result<()> {
        let until_ms = client.postpone_split(PostponeSplitRequest { seconds }).await?.until_ms;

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

/// Returns the request for exactly the layout that a dry run has chosen.
fn request_for(split: &SplitClusterResponse) -> SplitClusterRequest {
    let key_groups = split.key_groups.clone();
    SplitClusterRequest { shards: Some(split.shards), key_groups, dry_run: false }
}

async fn predict(
    client: &Client,
    split: SplitClusterRequest,
) -> Result<PredictSplitResponse, Failure> {
    let request = PredictSplitRequest { shards: split.shards, key_groups: split.key_groups };
    client.predict_split(request).await
}

/// Only reports a failure, because a split does not need the prediction.
async fn try_predict(
    client: &Client,
    split: &SplitClusterResponse,
) -> Option<PredictSplitResponse> {
    let prediction = predict(client, request_for(split)).await;
    prediction
        .inspect_err(|why| print_message(&format!("cannot predict the shard sizes: {why}")))
        .ok()
}

async fn confirm(
    client: &Client,
    split: &SplitClusterResponse,
    options: &ConfirmationArgs,
) -> Result<()> {
    options.require_terminal("copy all data to change the shard count")?;

    let description = preview::describe(layout(split)?, try_predict(client, split).await.as_ref());
    options.confirm(&format!("{description}\nchange the shard count"))
}
