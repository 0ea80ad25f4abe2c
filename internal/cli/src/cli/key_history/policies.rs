//! `history enable`, `list`, `disable` and `purge`.

use serde_json::{Value, json};

use super::times::period;
use super::{confirm, scope};
use crate::backup::points::format_time;
use crate::cli::admin::{InspectArgs, row};
use crate::cli::args::ttl;
use crate::cli::error::{Error, Result};
use crate::cli::output::{Output, count, print_message, size, visible};
use crate::net::{Client, Failure};
use crate::proto::v1::{
    DisableHistoryRequest, EnableHistoryRequest, HistoryPolicy, ListHistoryPoliciesRequest,
    PurgeHistoryRequest,
};

const ENABLE_HELP: &str = "Example:
  kvstore history enable --prefix config/ --versions 20 --keep 90d

A version is deleted once it exceeds either limit, so lowering a limit deletes versions.
The command waits until the current values are recorded. Ctrl-C stops only the wait.";

const PURGE_HELP: &str = "The current value stays, so replace or delete a leaked secret first.
Backups keep their copies, and so do the watch log, the Raft log and SSTables for a while.";

/// The keys that a policy covers.
#[derive(clap::Args)]
#[group(required = true, multiple = false)]
struct Coverage {
    /// The policy's prefix
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// The policy that covers every key
    #[arg(long)]
    all: bool,
}

impl Coverage {
    fn into_prefix(self) -> String {
        assert_eq!(self.all, self.prefix.is_none(), "clap requires exactly one of the options");
        self.prefix.unwrap_or_default()
    }
}

/// `kvstore history enable`.
#[derive(clap::Args)]
#[command(after_help = ENABLE_HELP)]
pub(in crate::cli) struct Enable {
    #[command(flatten)]
    coverage: Coverage,
    /// Versions to keep of each key, from 2 to 250 [default: unchanged, or 20]
    #[arg(long, value_name = "NUMBER")]
    versions: Option<u32>,
    /// How long to keep a replaced or deleted version, such as 12h or 90d [default: unchanged, or 90d]
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    keep: Option<u32>,
    /// Do not wait until the current values are recorded; `kvstore history list` shows the state
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    common: InspectArgs,
}

impl Enable {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let mut request = EnableHistoryRequest::default();
        request.prefix = Some(self.coverage.into_prefix());
        request.versions = self.versions;
        request.keep_seconds = self.keep;

        let client = self.common.connection.client();
        let response = client.enable_history(request).await?;
        let Some(mut policy) = response.policy else {
            return Err(Error::Failed("the node's response has no policy".to_owned()));
        };
        if !policy.ready && !self.no_wait {
            policy = wait(&client, policy).await?;
        }

        let text = format!(
            "history of {} {}: {} versions, {}, {}",
            scope(&policy.prefix),
            if response.created { "enabled" } else { "updated" },
            policy.versions,
            period(policy.keep_seconds),
            state(&policy)
        );
        let mut object = to_json(&policy);
        object["created"] = response.created.into();
        self.common.form.done(output, &text, &object)
    }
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

pub(super) async fn list(common: &InspectArgs, output: &mut Output) -> Result<()> {
    let request = ListHistoryPoliciesRequest::default();
    let policies = common.connection.client().list_history_policies(request).await?.policies;
    if common.form.is_json() {
        return policies.iter().try_for_each(|policy| output.json(&to_json(policy)));
    }

    let mut rows = vec![row(["PREFIX", "VERSIONS", "KEEP", "STATE", "EARLIEST", "SIZE"])];
    for policy in &policies {
        let prefix = if policy.prefix.is_empty() { "(all keys)" } else { &policy.prefix };
        rows.push(row([
            &visible(prefix, false),
            &policy.versions.to_string(),
            &period(policy.keep_seconds),
            state(policy),
            policy.earliest_ms.map(format_time).as_deref().unwrap_or("-"),
            policy.size_bytes.map(size).as_deref().unwrap_or("-"),
        ]));
    }
    output.table(&rows)
}

/// `kvstore history disable`.
#[derive(clap::Args)]
pub(in crate::cli) struct Disable {
    #[command(flatten)]
    coverage: Coverage,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    common: InspectArgs,
}

impl Disable {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let prefix = self.coverage.into_prefix();
        let scope = scope(&prefix);
        if !self.yes {
            confirm(&format!("delete the entire history of {scope}"))?;
        }

        let mut request = DisableHistoryRequest::default();
        request.prefix = Some(prefix);
        let disabled = self.common.connection.client().disable_history(request).await?.disabled;

        let text = if disabled {
            format!("history of {scope} disabled")
        } else {
            format!("no policy covers exactly {scope}; `kvstore history list` shows the policies")
        };
        self.common.form.done(output, &text, &json!({ "disabled": disabled }))
    }
}

/// `kvstore history purge`.
#[derive(clap::Args)]
#[command(after_help = PURGE_HELP)]
pub(in crate::cli) struct Purge {
    /// The key
    key: String,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    common: InspectArgs,
}

impl Purge {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        if !self.yes {
            confirm(&format!("delete all past versions of {:?}", self.key))?;
        }

        let mut request = PurgeHistoryRequest::default();
        request.key = self.key;
        let purged = self.common.connection.client().purge_history(request).await?.purged;

        let text = format!("purged {}", count(purged.into(), "past version", "past versions"));
        self.common.form.done(output, &text, &json!({ "purged": purged }))
    }
}

const fn state(policy: &HistoryPolicy) -> &'static str {
    if policy.ready { "ready" } else { "backfilling" }
}

fn to_json(policy: &HistoryPolicy) -> Value {
    json!({
        "prefix": policy.prefix,
        "versions": policy.versions,
        "keepSeconds": policy.keep_seconds,
        "ready": policy.ready,
        "earliestMs": policy.earliest_ms,
        "sizeBytes": policy.size_bytes,
    })
}
