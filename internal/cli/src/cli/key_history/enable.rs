//! `history enable`: creates a policy or changes its limits.

use serde_json::json;

use super::coverage::Coverage;
use super::loss::VersionLoss;
use super::policies::{state, to_json};
use super::scope;
use super::times::period;
use crate::backup::points::format_time;
use crate::cli::admin::InspectArgs;
use crate::cli::args::ttl;
use crate::cli::confirmation::{ConfirmationArgs, Consent, print_dry_run};
use crate::cli::error::{Error, Result};
use crate::cli::output::{Output, print_message, visible};
use crate::cli::shell::{ShellOption, prefix_option};
use crate::net::{Client, Failure};
use crate::proto::v1::{EnableHistoryRequest, HistoryPolicy};
use crate::util::time::{Clock as _, SystemClock};

const HELP: &str = "Examples:
  kvstore history enable --prefix config/ --versions 20 --keep 90d
  kvstore history enable --pattern 'tenants/*/config/'

A version is deleted once it exceeds either limit, so lowering a limit asks for confirmation. Without
a terminal or --yes, a lower limit applies after 24 hours, and can be raised again until then.
The command waits until the current values are recorded. Ctrl-C stops only the wait.";

/// The grace period of a lower limit that the user has not confirmed.
const GRACE_SECONDS: u32 = 24 * 3_600;

/// `kvstore history enable`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(in crate::cli) struct Enable {
    #[command(flatten)]
    coverage: Coverage,
    /// The character that ends a segment of the pattern [default: /]
    #[arg(long, value_name = "CHARACTER", conflicts_with_all = ["prefix", "all"])]
    delimiter: Option<String>,
    /// Versions to keep of each key, from 2 to 250 [default: unchanged, or 20]
    #[arg(long, value_name = "NUMBER")]
    versions: Option<u32>,
    /// How long to keep a replaced or deleted version, such as 12h or 90d [default: unchanged, or 90d]
    #[arg(long, value_name = "TIME", value_parser = ttl)]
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
        let client = self.common.connection.client();
        let current =
            if self.confirmation.yes { None } else { self.coverage.find_policy(&client).await? };
        if self.confirmation.dry_run {
            return self.dry_run(&client, current.as_ref(), output).await;
        }

        let mut request = EnableHistoryRequest::default();
        request.prefix = self.coverage.prefix();
        request.pattern = self.coverage.pattern();
        request.delimiter = self.delimiter.clone().unwrap_or_default();
        request.versions = self.versions;
        request.keep_seconds = self.keep;
        if let Some(current) = &current {
            request.grace_seconds = self.choose_grace(&client, current).await?;
        }

        let response = client.enable_history(request).await?;
        if !response.warning.is_empty() {
            print_message(&format!("warning: {}", visible(&response.warning, false)));
        }
        let Some(mut policy) = response.policy else {
            return Err(Error::Failed("the node's response has no policy".to_owned()));
        };
        if let Some(until_ms) = policy.grace_until_ms {
            self.explain_grace(current.as_ref(), until_ms);
        }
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

    fn lowers(&self, current: &HistoryPolicy) -> bool {
        self.versions.is_some_and(|versions| versions < current.versions)
            || self.keep.is_some_and(|keep| keep < current.keep_seconds)
    }

    /// Confirms a lower limit, and returns the grace period in seconds.
    async fn choose_grace(&self, client: &Client, current: &HistoryPolicy) -> Result<u32> {
        if !self.lowers(current) {
            // A script that repeats its command must neither end nor extend the grace period.
            let now_ms = SystemClock.now().as_millis();
            let left = |until_ms: u64| until_ms.saturating_sub(now_ms).div_ceil(1_000).max(1);
            return Ok(current
                .grace_until_ms
                .map_or(0, |it| left(it).try_into().unwrap_or(u32::MAX)));
        }

        let (action, loss) = self.preview(client, current).await?;
        let consent = self.confirmation.confirm_or_warn(&action)?;
        Ok(if consent == Consent::Assumed && loss.is_supported { GRACE_SECONDS } else { 0 })
    }

    async fn preview(
        &self,
        client: &Client,
        current: &HistoryPolicy,
    ) -> Result<(String, VersionLoss)> {
        let versions = self.versions.unwrap_or(current.versions);
        let keep_seconds = self.keep.unwrap_or(current.keep_seconds);

        let mut request = self.coverage.count_request();
        request.versions = Some(versions);
        request.keep_seconds = Some(keep_seconds);
        let loss = VersionLoss::count(client, request).await?;

        let action = format!(
            "change the limits of {} from {} to {}, and delete {} already beyond them",
            scope(&current.prefix),
            limits(current.versions, current.keep_seconds),
            limits(versions, keep_seconds),
            loss.versions_and_keys()
        );
        Ok((action, loss))
    }

    async fn dry_run(
        &self,
        client: &Client,
        current: Option<&HistoryPolicy>,
        output: &mut Output,
    ) -> Result<()> {
        let (action, object) = if let Some(current) = current {
            let (action, loss) = self.preview(client, current).await?;
            (action, loss.to_json())
        } else {
            let action = format!("enable the history of {}", scope(self.coverage.text()));
            (action, json!({ "pastVersions": 0, "keys": 0, "complete": true }))
        };
        print_dry_run(&action, object, &self.common.form, output)
    }

    fn explain_grace(&self, previous: Option<&HistoryPolicy>, until_ms: u64) {
        let undo = match previous {
            // During a grace period, a policy does not report the limits that still apply.
            Some(previous) if previous.grace_until_ms.is_none() => {
                format!("run `{}`", command_for(previous))
            }
            _ => "set the earlier limits again".to_owned(),
        };
        print_message(&format!(
            "the earlier limits of {} apply until {}; to keep them, {undo}; to apply the new limits now, add --yes",
            scope(self.coverage.text()),
            format_time(until_ms)
        ));
    }
}

fn limits(versions: u32, keep_seconds: u32) -> String {
    format!("{versions} versions, {}", period(keep_seconds))
}

/// Returns the command that sets the limits of `policy`.
fn command_for(policy: &HistoryPolicy) -> String {
    let coverage = if policy.pattern.is_empty() {
        prefix_option(&policy.prefix)
    } else {
        format!(
            "{} {}",
            ShellOption("pattern", &policy.pattern),
            ShellOption("delimiter", &policy.delimiter)
        )
    };
    let keep = period(policy.keep_seconds);
    format!("kvstore history enable {coverage} --versions {} --keep {keep}", policy.versions)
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
