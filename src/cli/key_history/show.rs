//! `history show`: lists the versions without their values, selects the newest, and then reads
//! the values of one change at a time.

use std::cmp::Reverse;

use kvstore_backup::points::format_time;
use kvstore_net::Client;
use kvstore_net::proto::v1::{HistoryOperation, KeyVersion, ListVersionsRequest};
use kvstore_tools::error::Result;
use kvstore_tools::output::{Item, Output, count, print_message, visible};
use serde_json::json;

use super::times::{lifetime, period, since};
use super::{difference, versions};
use crate::admin::InspectArgs;

const HELP: &str = "Examples:
  kvstore history show config/app
  kvstore history show --prefix config/ --since 1h
  kvstore history show --prefix config/ --deleted

Changes are listed newest first, with times in UTC. JSON is indented before it is compared, and long
differences are shortened. With `--output json`, each line has the exact value of one version.";

/// The highest limit that a node accepts.
const PAGE_VERSIONS_MAX: u32 = 1_000;

/// `kvstore history show`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct Show {
    /// The key
    #[arg(required_unless_present_any = ["prefix", "deleted", "since"], conflicts_with = "prefix")]
    key: Option<String>,
    /// Show the changes of all keys with this prefix
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Show only a recent period, such as 1h or 7d, or the changes since a time, such as
    /// 2026-12-28T09:41:00Z
    #[arg(long, value_name = "TIME", value_parser = since)]
    since: Option<u64>,
    /// Show only the keys that are deleted now, each with its removal
    #[arg(long)]
    deleted: bool,
    /// Omit the values and differences
    #[arg(long)]
    no_values: bool,
    /// Maximum number of changes, from 1 to 100000
    #[arg(long, value_name = "NUMBER", default_value_t = 250, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    limit: u32,
    #[command(flatten)]
    common: InspectArgs,
}

impl Show {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let client = self.common.connection.client();
        let newest = self.list(&client).await?;
        if newest.changes.is_empty() {
            return self.report_no_changes();
        }

        for (_, change) in &newest.changes {
            self.print(&client, change, output).await?;
            output.finish()?;
        }

        if newest.omitted > 0 {
            let omitted = count(newest.omitted, "older change is", "older changes are");
            print_message(&format!("{omitted} not shown; raise --limit"));
        }
        Ok(())
    }

    async fn list(&self, client: &Client) -> Result<NewestChanges> {
        let mut request = ListVersionsRequest::default();
        request.key.clone_from(&self.key);
        request.prefix = self.key.is_none().then(|| self.prefix.clone().unwrap_or_default());
        request.since_ms = self.since;
        request.deleted_only = self.deleted;
        request.omit_values = true;
        request.limit = Some(PAGE_VERSIONS_MAX);

        let mut newest = NewestChanges::default();
        loop {
            let page = client.list_versions(request.clone()).await?;
            newest.add_page(page.versions, self.limit as usize);
            if page.next_page_token.is_empty() {
                return Ok(newest);
            }
            request.page_token = page.next_page_token;
        }
    }

    fn report_no_changes(&self) -> Result<()> {
        if let Some(key) = self.key.as_ref().filter(|_| self.since.is_none() && !self.deleted) {
            let message = format!(
                "KEY_NOT_FOUND: the history has no version of {key:?}; for a prefix, use --prefix"
            );
            return Err(versions::not_found(message));
        }

        if !self.common.form.is_json() {
            print_message("the history has no matching changes");
        }
        Ok(())
    }

    async fn print(&self, client: &Client, change: &KeyVersion, output: &mut Output) -> Result<()> {
        let item = if self.no_values || change.deleted {
            Some(Item::from(change.clone()))
        } else {
            versions::find(client, &change.key, change.version).await?.map(Item::from)
        };
        // The version may have been trimmed or purged since it was listed.
        let Some(item) = item else { return Ok(()) };
        if self.common.form.is_json() {
            return output.line(&to_json(change, &item));
        }

        output.line(&heading(change, self.key.is_none()))?;
        if self.no_values {
            return Ok(());
        }

        let previous = match change.previous_version {
            Some(version) => versions::find(client, &change.key, version).await?.map(Item::from),
            None => None,
        };
        let old = previous.as_ref().and_then(|it| it.content.as_ref());
        difference::print(old, item.content.as_ref(), output)?;

        if previous.is_none() && (change.truncated || change.previous_version.is_some()) {
            output.line("  (earlier versions were trimmed or purged)")?;
        }
        Ok(())
    }
}

/// The newest changes of a listing, in time order. The changes of one key stay in version order
/// even if the nodes' clocks disagree, because none sorts later than its successor.
#[derive(Default)]
struct NewestChanges {
    /// The changes, each with the time by which it is sorted.
    changes: Vec<(u64, KeyVersion)>,
    omitted: u64,
    /// The key and the sort time of the last listed change.
    last: Option<(String, u64)>,
}

impl NewestChanges {
    fn add_page(&mut self, page: Vec<KeyVersion>, limit: usize) {
        for change in page {
            let successor = self.last.take().filter(|(key, _)| *key == change.key);
            let time_ms = successor.map_or(change.time_ms, |(_, it)| it.min(change.time_ms));
            self.last = Some((change.key.clone(), time_ms));
            self.changes.push((time_ms, change));
        }

        // The sort is stable, so equal times keep the order of the listing.
        self.changes.sort_by_key(|(time_ms, _)| Reverse(*time_ms));
        self.omitted += self.changes.len().saturating_sub(limit) as u64;
        self.changes.truncate(limit);
    }
}

fn operation(change: &KeyVersion) -> &'static str {
    match change.operation() {
        HistoryOperation::Existing => "existing",
        HistoryOperation::Put => "put",
        HistoryOperation::Patch => "patch",
        HistoryOperation::Add => "add",
        HistoryOperation::Delete => "delete",
        HistoryOperation::Expire => "expire",
        HistoryOperation::LeaseEnd => "lease_end",
        HistoryOperation::Rollback => "rollback",
        HistoryOperation::Unspecified => "unknown",
    }
}

fn heading(change: &KeyVersion, has_key: bool) -> String {
    let user = if change.user.is_empty() { "-" } else { &change.user };
    let restored = change.restored_version.map_or_default(|it| format!(" to {it}"));
    let removed = change.previous_version.filter(|_| change.deleted);

    // The key follows the user, so that a crafted key cannot pose as another author.
    let parts = [
        Some(format!("version {}", change.version)),
        Some(format_time(change.time_ms)),
        Some(user.to_owned()),
        Some(format!("{}{restored}", operation(change))),
        has_key.then(|| change.key.clone()),
        removed.map(|version| format!("(removed version {version})")),
        change.ttl.map(|ttl| format!("ttl {}", period(ttl))),
        change.lease.map(|lease| format!("lease {lease}")),
        change.touched_ttl.map(|ttl| format!("touched: {}", lifetime(ttl))),
        (!change.comment.is_empty()).then(|| format!("{:?}", change.comment)),
    ];
    let parts: Vec<_> = parts.into_iter().flatten().collect();
    visible(&parts.join("  "), false).into_owned()
}

/// Extends the object that `get` prints. It is joined as text, because parsing would alter numbers.
fn to_json(change: &KeyVersion, item: &Item) -> String {
    let details = json!({
        "time": format_time(change.time_ms),
        "timeMs": change.time_ms,
        "user": change.user,
        "operation": operation(change),
        "comment": change.comment,
        "deleted": change.deleted,
        "previousVersion": change.previous_version,
        "restoredVersion": change.restored_version,
        "touchedTtl": change.touched_ttl,
        "truncated": change.truncated,
    });

    let item = item.to_json();
    format!("{},{}", &item[..item.len() - 1], &details.to_string()[1..])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(key: &str, version: u64, time_ms: u64) -> KeyVersion {
        KeyVersion { key: key.into(), version, time_ms, ..Default::default() }
    }

    #[test]
    fn wrong_clock_does_not_reorder_the_versions_of_a_key() {
        let mut newest = NewestChanges::default();
        newest.add_page(vec![change("a", 3, 50)], 3);
        newest.add_page(vec![change("a", 2, 900), change("a", 1, 10), change("b", 7, 60)], 3);

        let versions: Vec<_> = newest.changes.iter().map(|(_, it)| it.version).collect();
        assert_eq!((versions, newest.omitted), (vec![7, 3, 2], 1));
    }
}
