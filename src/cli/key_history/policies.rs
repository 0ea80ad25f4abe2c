//! `history list` and `history disable`.

use kvstore_backup::points::format_time;
use kvstore_net::proto::v1::{DisableHistoryRequest, HistoryPolicy, ListHistoryPoliciesRequest};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, size, visible};
use serde_json::{Value, json};

use super::coverage::Coverage;
use super::loss::VersionLoss;
use super::scope;
use super::times::period;
use crate::admin::{InspectArgs, row};
use crate::confirmation::{ConfirmationArgs, if_unchanged, print_dry_run};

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
            &notes(policy),
        ]));
    }
    if policies.iter().any(|policy| !notes(policy).is_empty()) {
        rows[0].push("NOTES".to_owned());
    }
    output.table(&rows)
}

fn notes(policy: &HistoryPolicy) -> String {
    let pattern = (!policy.pattern.is_empty()).then(|| "pattern".to_owned());
    let grace = policy.grace_until_ms.map(|it| format!("earlier limits until {}", format_time(it)));
    pattern.into_iter().chain(grace).collect::<Vec<_>>().join("; ")
}

/// `kvstore history disable`.
#[derive(clap::Args)]
pub(crate) struct Disable {
    #[command(flatten)]
    coverage: Coverage,
    #[command(flatten)]
    confirmation: ConfirmationArgs,
    #[command(flatten)]
    common: InspectArgs,
}

impl Disable {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let mut client = self.common.connection.client();
        if !self.confirmation.yes {
            let Some(policy) = self.coverage.find_policy(&client).await? else {
                return self.report(false, output);
            };

            let loss = VersionLoss::count(&client, self.coverage.count_request()).await?;
            let scope = scope(self.coverage.text());
            let action =
                format!("delete the entire history of {scope}, with {}", loss.versions_and_keys());
            if self.confirmation.dry_run {
                return print_dry_run(&action, loss.to_json(), &self.common.form, output);
            }
            self.confirmation.confirm(&action)?;
            client = if_unchanged(&client, Some(policy.revision))?;
        }

        let request = DisableHistoryRequest {
            prefix: self.coverage.prefix(),
            pattern: self.coverage.pattern(),
        };
        self.report(client.disable_history(request).await?.disabled, output)
    }

    fn report(&self, disabled: bool, output: &mut Output) -> Result<()> {
        let scope = scope(self.coverage.text());
        if !disabled {
            return Err(Error::not_found(format!(
                "no policy covers exactly {scope}; `kvstore history list` shows the policies"
            )));
        }
        let text = format!("history of {scope} disabled");
        self.common.form.done(output, &text, &json!({ "disabled": disabled }))
    }
}

pub(super) const fn state(policy: &HistoryPolicy) -> &'static str {
    if policy.ready { "ready" } else { "backfilling" }
}

pub(super) fn to_json(policy: &HistoryPolicy) -> Value {
    let has_pattern = !policy.pattern.is_empty();
    json!({
        "prefix": policy.prefix,
        "pattern": has_pattern.then_some(&policy.pattern),
        "delimiter": has_pattern.then_some(&policy.delimiter),
        "versions": policy.versions,
        "keepSeconds": policy.keep_seconds,
        "graceUntilMs": policy.grace_until_ms,
        "ready": policy.ready,
        "earliestMs": policy.earliest_ms,
        "consistentSinceMs": policy.consistent_since_ms,
        "sizeBytes": policy.size_bytes,
    })
}
