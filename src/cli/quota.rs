//! `quota set`, `delete`, `list` and `tenants`.

mod blocked;

use std::time::Duration;

use kvstore_core::cluster::KeyPattern;
use kvstore_net::Client;
use kvstore_net::proto::v1::{
    DeleteQuotaRequest, ListQuotasRequest, ListTenantsRequest, Quota, SetQuotaRequest, TenantUsage,
};
use kvstore_tools::args::Connection;
use kvstore_tools::error::{Error, Result};
use kvstore_tools::notation::Notation;
use kvstore_tools::output::{Output, count, print_message, size};
use serde_json::{Value, json};
use tokio::time::sleep;
use tonic::Code;

use super::admin::{InspectArgs, row};
use super::confirmation::{ConfirmationArgs, Preview, is_outage, print_dry_run};

const SET_HELP: &str = "Examples:
  kvstore quota set --pattern 'tenants/*/' --max-bytes 100MB --max-keys 100000
  kvstore quota set --prefix tenants/acme/ --max-bytes 5GB

The command replaces both limits, so an omitted limit is removed.
It asks for confirmation if a tenant's existing data has already reached a limit.
It waits until the existing keys are counted. Ctrl-C stops only the wait.";

/// The first and the longest interval between two checks of whether a quota is ready.
const POLL_INTERVAL_FIRST: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

#[derive(clap::Subcommand)]
pub(super) enum Command {
    /// Create a quota, or replace its limits
    Set(Set),
    /// Remove a quota; the keys stay. Exits with 3 if there is none
    Delete(Delete),
    /// List the quotas
    List(InspectArgs),
    /// List the tenants that have a quota, with their usage
    Tenants(Tenants),
}

impl Command {
    pub(super) const fn connection(&self) -> &Connection {
        match self {
            Self::Set(Set { common, .. })
            | Self::Delete(Delete { common, .. })
            | Self::List(common)
            | Self::Tenants(Tenants { common, .. }) => &common.connection,
        }
    }

    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        match self {
            Self::Set(set) => set.run(output).await,
            Self::Delete(delete) => delete.run(output).await,
            Self::List(common) => list(&common, output).await,
            Self::Tenants(tenants) => tenants.run(output).await,
        }
    }
}

/// The tenants of a quota.
#[derive(clap::Args)]
#[group(required = true, multiple = false)]
struct Scope {
    /// The keys with this prefix form one tenant
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Each matching prefix is a tenant; * stands for one segment, as in 'tenants/*/'
    #[arg(long, value_name = "TEXT")]
    pattern: Option<String>,
    /// All keys of the cluster form one tenant
    #[arg(long)]
    all: bool,
}

impl Scope {
    fn prefix(&self) -> Option<String> {
        self.prefix.clone().or(self.all.then(String::new))
    }
}

/// `kvstore quota set`.
#[derive(clap::Args)]
#[command(after_help = SET_HELP)]
pub(super) struct Set {
    #[command(flatten)]
    scope: Scope,
    /// The character that ends a segment of the pattern [default: /]
    #[arg(long, value_name = "CHARACTER", conflicts_with_all = ["prefix", "all"])]
    delimiter: Option<String>,
    /// Limit on a tenant's keys, values, index rows and history, such as 100MB
    #[arg(long, value_name = "SIZE", value_parser = parse_size, required_unless_present = "max_keys")]
    max_bytes: Option<u64>,
    /// Limit on a tenant's number of keys
    #[arg(long, value_name = "NUMBER")]
    max_keys: Option<u64>,
    /// Do not wait until the existing keys are counted; `kvstore quota list` shows the state
    #[arg(long, conflicts_with = "dry_run")]
    no_wait: bool,
    #[command(flatten)]
    confirmation: ConfirmationArgs,
    #[command(flatten)]
    common: InspectArgs,
}

pub(super) fn parse_size(text: &str) -> std::result::Result<u64, &'static str> {
    kvstore_config::size(text).ok_or("expected a whole number of bytes, or a size such as 100MB")
}

impl Set {
    async fn run(self, output: &mut Output) -> Result<()> {
        let request = SetQuotaRequest {
            prefix: self.scope.prefix(),
            pattern: self.scope.pattern.clone().unwrap_or_default(),
            delimiter: self.delimiter.clone().unwrap_or_default(),
            max_bytes: self.max_bytes,
            max_keys: self.max_keys,
        };

        let client = self.common.connection.client();
        if self.confirmation.dry_run {
            return self.dry_run(&client, &request, output).await;
        }
        if !self.confirmation.yes {
            self.confirm(&client, &request, output.notation).await?;
        }

        let response = client.set_quota(request).await?;
        let Some(mut quota) = response.quota else {
            return Err(Error::Failed("the node's response has no quota".to_owned()));
        };
        if !self.no_wait {
            quota = wait(&client, quota).await?;
        }

        let keys = quota.max_keys.map(|limit| count(limit, "key", "keys"));
        let limits: Vec<_> = quota.max_bytes.map(size).into_iter().chain(keys).collect();
        let change = if response.created { "created" } else { "updated" };
        let name = name(&quota, output.notation);
        let text = format!("quota of {name} {change}: {}, {}", limits.join(", "), state(&quota));

        let mut object = quota_json(&quota);
        object["created"] = response.created.into();
        self.common.form.done(output, &text, &object)
    }

    fn pattern(&self) -> Result<Option<KeyPattern>, String> {
        let delimiter = self.delimiter.as_deref().unwrap_or_default();
        self.scope.pattern.as_ref().map(|text| KeyPattern::new(text, delimiter)).transpose()
    }

    async fn dry_run(
        &self,
        client: &Client,
        request: &SetQuotaRequest,
        output: &mut Output,
    ) -> Result<()> {
        let pattern = self.pattern().map_err(Error::Usage)?;
        let preview = Preview::of_quota(client, request, pattern.as_ref()).await?;

        let unaffected = || format!("block {}", preview.amount(0, "tenant", "tenants"));
        let action = preview.action(output.notation).unwrap_or_else(unaffected);
        print_dry_run(&action, preview.to_json(), &self.common.form, output)
    }

    /// Confirms a limit that existing data has reached. `SetQuota` reports an invalid request itself.
    async fn confirm(
        &self,
        client: &Client,
        request: &SetQuotaRequest,
        notation: Notation,
    ) -> Result<()> {
        let Ok(pattern) = self.pattern() else { return Ok(()) };
        let preview = match Preview::of_quota(client, request, pattern.as_ref()).await {
            Ok(preview) => preview,
            Err(failure) if is_outage(&failure) => Preview::default(),
            Err(failure)
                if matches!(failure.code, Code::InvalidArgument | Code::PermissionDenied) =>
            {
                return Ok(());
            }
            Err(failure) => return Err(failure.into()),
        };

        if let Some(action) = preview.action(notation) {
            self.confirmation.confirm(&action)?;
        } else if !preview.is_complete {
            self.confirmation
                .confirm("set a limit that could not be compared with existing data")?;
        }
        Ok(())
    }
}

/// Waits until `quota` is ready.
async fn wait(client: &Client, mut quota: Quota) -> Result<Quota> {
    let mut interval = POLL_INTERVAL_FIRST;
    while !quota.ready {
        sleep(interval).await;
        if interval < POLL_INTERVAL_MAX
            && interval * 2 >= POLL_INTERVAL_MAX
            && Output::is_terminal()
        {
            print_message("the quota is set; waiting until all shards have counted their keys");
        }
        interval = POLL_INTERVAL_MAX.min(interval * 2);

        let quotas = client.list_quotas(ListQuotasRequest::default()).await.inspect_err(|_| {
            print_message("the quota is set; `kvstore quota list` shows when it is ready");
        })?;
        let is_same =
            |other: &Quota| other.prefix == quota.prefix && other.pattern == quota.pattern;
        let found = quotas.quotas.into_iter().find(is_same);
        quota = found.ok_or_else(|| Error::Failed("the quota was deleted meanwhile".to_owned()))?;
    }
    Ok(quota)
}

/// `kvstore quota delete`.
#[derive(clap::Args)]
pub(super) struct Delete {
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    common: InspectArgs,
}

impl Delete {
    async fn run(self, output: &mut Output) -> Result<()> {
        let request = DeleteQuotaRequest {
            prefix: self.scope.prefix(),
            pattern: self.scope.pattern.unwrap_or_default(),
        };
        let name = shown(request.prefix.as_deref().unwrap_or(&request.pattern), output.notation);
        let kind = if request.prefix.is_some() { "prefix" } else { "pattern" };

        if !self.common.connection.client().delete_quota(request).await?.deleted {
            return Err(Error::not_found(format!(
                "no quota has the {kind} {name}; `kvstore quota list` shows the quotas"
            )));
        }
        let text = format!("quota of {name} deleted");
        self.common.form.done(output, &text, &json!({ "deleted": true }))
    }
}

async fn list(common: &InspectArgs, output: &mut Output) -> Result<()> {
    let quotas = common.connection.client().list_quotas(ListQuotasRequest::default()).await?.quotas;
    if common.form.is_json() {
        return quotas.iter().try_for_each(|quota| output.json(&quota_json(quota)));
    }

    let mut rows = vec![row(["QUOTA", "KIND", "MAX-KEYS", "MAX-SIZE", "STATE"])];
    for quota in &quotas {
        let kind = if quota.prefix.is_some() { "prefix" } else { "pattern" };
        let [max_keys, max_bytes] = limit_cells(quota);
        rows.push(row([&name(quota, output.notation), kind, &max_keys, &max_bytes, state(quota)]));
    }
    output.table(&rows)
}

/// `kvstore quota tenants`.
#[derive(clap::Args)]
pub(super) struct Tenants {
    /// List only the tenants that start with this prefix
    prefix: Option<String>,
    #[command(flatten)]
    common: InspectArgs,
}

impl Tenants {
    /// Prints each page as it arrives, so the columns are aligned only within a page.
    async fn run(self, output: &mut Output) -> Result<()> {
        let client = self.common.connection.client();
        let mut request = ListTenantsRequest {
            prefix: self.prefix.unwrap_or_default(),
            limit: Some(10_000),
            ..Default::default()
        };

        let mut rows = vec![row([
            "TENANT", "KEYS", "MAX-KEYS", "SIZE", "MAX-SIZE", "INDEXES", "HISTORY", "USED", "STATE",
        ])];
        loop {
            let page = client.list_tenants(request.clone()).await?;
            if self.common.form.is_json() {
                page.tenants.iter().try_for_each(|tenant| output.json(&tenant_json(tenant)))?;
            } else {
                rows.extend(page.tenants.into_iter().map(|it| tenant_row(it, output.notation)));
                output.table(&std::mem::take(&mut rows))?;
            }

            if page.next_page_token.is_empty() {
                return Ok(());
            }
            request.page_token = page.next_page_token;
        }
    }
}

fn tenant_row(tenant: TenantUsage, notation: Notation) -> Vec<String> {
    let quota = tenant.quota.unwrap_or_default();
    let percent = |used: u64, limit: Option<u64>| {
        limit.map_or(0, |limit| used.saturating_mul(100).checked_div(limit).unwrap_or(100))
    };
    let used = percent(tenant.keys, quota.max_keys).max(percent(tenant.bytes, quota.max_bytes));
    let state = match used {
        _ if tenant.full => "full",
        _ if !quota.ready => "counting",
        80.. => "filling",
        _ => "ok",
    };

    let [max_keys, max_bytes] = limit_cells(&quota);
    vec![
        shown(&tenant.prefix, notation),
        tenant.keys.to_string(),
        max_keys,
        size(tenant.bytes),
        max_bytes,
        size(tenant.index_bytes),
        size(tenant.history_bytes),
        format!("{used}%"),
        state.to_owned(),
    ]
}

/// Formats the limits on keys and on bytes.
fn limit_cells(quota: &Quota) -> [String; 2] {
    let limits = [quota.max_keys.map(|keys| keys.to_string()), quota.max_bytes.map(size)];
    limits.map(|limit| limit.unwrap_or_else(|| "-".to_owned()))
}

fn name(quota: &Quota, notation: Notation) -> String {
    shown(quota.prefix.as_deref().unwrap_or(&quota.pattern), notation)
}

fn shown(prefix: &str, notation: Notation) -> String {
    notation.key(if prefix.is_empty() { "(all keys)" } else { prefix }).into_owned()
}

const fn state(quota: &Quota) -> &'static str {
    if quota.ready { "ready" } else { "counting" }
}

fn quota_json(quota: &Quota) -> Value {
    let has_pattern = quota.prefix.is_none();
    json!({
        "prefix": quota.prefix,
        "pattern": has_pattern.then_some(&quota.pattern),
        "delimiter": has_pattern.then_some(&quota.delimiter),
        "maxBytes": quota.max_bytes,
        "maxKeys": quota.max_keys,
        "ready": quota.ready,
    })
}

fn tenant_json(tenant: &TenantUsage) -> Value {
    json!({
        "prefix": tenant.prefix,
        "quota": tenant.quota.as_ref().map(quota_json),
        "keys": tenant.keys,
        "bytes": tenant.bytes,
        "indexBytes": tenant.index_bytes,
        "historyBytes": tenant.history_bytes,
        "full": tenant.full,
    })
}
