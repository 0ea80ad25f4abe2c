//! `history enable`: creates a policy or changes its limits.

use kvstore_net::proto::v1::{EnableHistoryRequest, HistoryPolicy};
use kvstore_net::{Client, Failure};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, print_message};
use serde_json::{Value, json};

use super::coverage::Coverage;
use super::loss::VersionLoss;
use super::policies::{state, to_json};
use super::scope;
use super::times::period;
use crate::admin::InspectArgs;
use crate::confirmation::{ConfirmationArgs, Preview, if_unchanged, print_dry_run};

const HELP: &str = "Examples:
  kvstore history enable --prefix config/ --versions 20 --keep 90d
  kvstore history enable --pattern 'tenants/*/config/'

A version is deleted once it exceeds either limit. The command asks for confirmation if lower limits
delete existing versions, or if the history of a new policy would fill a tenant's quota.
The command waits until the current values are recorded. Ctrl-C stops only the wait.";

/// What the command would do.
struct Effect {
    action: String,
    /// True if the action deletes versions or blocks writes.
    needs_confirmation: bool,
    object: Value,
}

/// `kvstore history enable`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct Enable {
    #[command(flatten)]
    coverage: Coverage,
    /// The character that ends a segment of the pattern [default: /]
    #[arg(long, value_name = "CHARACTER", conflicts_with_all = ["prefix", "all"])]
    delimiter: Option<String>,
    /// Versions to keep of each key, from 2 to 250 [default: unchanged, or 20]
    #[arg(long, value_name = "NUMBER")]
    versions: Option<u32>,
    /// How long to keep a replaced or deleted version, such as 12h or 90d [default: unchanged, or 90d]
    #[arg(long, value_name = "TIME", value_parser = kvstore_tools::args::period)]
    keep: Option<u32>,
    /// Do not wait until the current values are recorded; `kvstore history list` shows the state
    #[arg(long, conflicts_with = "dry_run")]
    no_wait: bool,
    #[command(flatten)]
    confirmation: ConfirmationArgs,
    #[command(flatten)]
    common: InspectArgs,
}

impl Enable {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let request = EnableHistoryRequest {
            prefix: self.coverage.prefix(),
            pattern: self.coverage.pattern(),
            delimiter: self.delimiter.clone().unwrap_or_default(),
            versions: self.versions,
            keep_seconds: self.keep,
            ..Default::default()
        };

        let client = self.common.connection.client();
        let mut writer = client.clone();
        if !self.confirmation.yes {
            let current = self.coverage.find_policy(&client).await?;
            let effect = match &current {
                Some(current) => self.effect_of_change(&client, current).await?,
                None => self.effect_of_creation(&client, &request).await?,
            };
            if self.confirmation.dry_run {
                return print_dry_run(&effect.action, effect.object, &self.common.form, output);
            }
            if effect.needs_confirmation {
                self.confirmation.confirm(&effect.action)?;
            }
            writer = if_unchanged(&client, current.map(|policy| policy.revision))?;
        }

        let response = writer.enable_history(request).await?;
        let Some(mut policy) = response.policy else {
            return Err(Error::Failed("the node's response has no policy".to_owned()));
        };
        if !policy.ready && !self.no_wait {
            policy = wait(&client, policy).await?;
        }

        let text = format!(
            "history of {} {}: {}, {}",
            scope(&policy.prefix),
            if response.created { "enabled" } else { "updated" },
            limits(policy.versions, policy.keep_seconds),
            state(&policy)
        );
        let mut object = to_json(&policy);
        object["created"] = response.created.into();
        self.common.form.done(output, &text, &object)
    }

    async fn effect_of_creation(
        &self,
        client: &Client,
        request: &EnableHistoryRequest,
    ) -> Result<Effect> {
        let blocked = Preview::of_policy(client, request).await?;
        let enable = format!("enable the history of {}", scope(self.coverage.text()));
        let object = json!({
            "pastVersions": 0,
            "keys": 0,
            "blockedTenants": blocked.found.count,
            "complete": blocked.is_complete,
        });
        Ok(match blocked.blocking_action() {
            Some(block) => {
                Effect { action: format!("{enable}, {block}"), needs_confirmation: true, object }
            }
            None => Effect { action: enable, needs_confirmation: false, object },
        })
    }

    async fn effect_of_change(&self, client: &Client, current: &HistoryPolicy) -> Result<Effect> {
        let versions = self.versions.unwrap_or(current.versions);
        let keep_seconds = self.keep.unwrap_or(current.keep_seconds);
        let change = format!(
            "change the limits of {} from {} to {}",
            scope(&current.prefix),
            limits(current.versions, current.keep_seconds),
            limits(versions, keep_seconds),
        );

        // The request also ends a grace period, during which earlier, higher limits apply.
        let is_lower = versions < current.versions
            || keep_seconds < current.keep_seconds
            || current.grace_until_ms.is_some();
        if !is_lower {
            let object = json!({ "pastVersions": 0, "keys": 0, "complete": true });
            return Ok(Effect { action: change, needs_confirmation: false, object });
        }

        let mut request = self.coverage.count_request();
        request.versions = Some(versions);
        request.keep_seconds = Some(keep_seconds);
        let loss = VersionLoss::count(client, request).await?;
        Ok(Effect {
            action: format!(
                "{change}, and delete {} already beyond them",
                loss.versions_and_keys()
            ),
            needs_confirmation: !loss.is_empty(),
            object: loss.to_json(),
        })
    }
}

fn limits(versions: u32, keep_seconds: u32) -> String {
    format!("{versions} versions, {}", period(keep_seconds))
}

async fn wait(client: &Client, policy: HistoryPolicy) -> Result<HistoryPolicy> {
    if Output::is_terminal() {
        print_message(
            "waiting until all shards have recorded the current values; a resharding or low disk space delays that",
        );
    }

    let report = |failure: &Failure| print_message(&format!("still waiting: {failure}"));
    Ok(client.wait_for_history(policy, report).await?)
}
