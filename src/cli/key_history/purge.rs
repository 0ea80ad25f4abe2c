//! `history purge`: deletes the past versions of a key or a prefix.

use clap::ArgGroup;
use kvstore_net::Client;
use kvstore_net::proto::v1::{CountVersionsRequest, ListVersionsRequest, PurgeHistoryRequest};
use kvstore_tools::error::Result;
use kvstore_tools::output::{Output, count};
use serde_json::json;
use tonic::Code;

use super::loss::VersionLoss;
use super::versions::not_found;
use crate::admin::InspectArgs;
use crate::confirmation::{ConfirmationArgs, Preview, print_dry_run};
use crate::shell::prefix_option;

const HELP: &str = "Examples:
  kvstore history purge config/db
  kvstore history purge --prefix tenants/acme/ --dry-run

Current values stay, so replace or delete a leaked secret first. A deleted key loses its entire history.
Backups keep their copies, and so do the watch log, the Raft log and SSTables for a while.";

/// The usual delimiters of folders.
const DELIMITERS: [char; 2] = ['/', ':'];

/// `kvstore history purge`.
#[derive(clap::Args)]
#[command(after_help = HELP, group(ArgGroup::new("keys").required(true)))]
pub(crate) struct Purge {
    /// The key
    #[arg(group = "keys")]
    key: Option<String>,
    /// Purge all keys with this prefix
    #[arg(long, value_name = "TEXT", group = "keys")]
    prefix: Option<String>,
    /// Purge every key
    #[arg(long, group = "keys")]
    all: bool,
    #[command(flatten)]
    confirmation: ConfirmationArgs,
    #[command(flatten)]
    common: InspectArgs,
}

impl Purge {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let client = self.common.connection.client();
        let prefix = self.prefix.clone().or(self.all.then(String::new));
        if let Some(key) = &self.key {
            require_history(&client, key).await?;
        }

        if !self.confirmation.yes {
            let mut request = CountVersionsRequest::default();
            request.key.clone_from(&self.key);
            request.prefix.clone_from(&prefix);
            let loss = VersionLoss::count(&client, request).await?;

            let action = match (&self.key, &self.prefix) {
                (Some(key), _) => format!("delete {} of {key:?}", loss.versions()),
                (_, Some(prefix)) => {
                    format!("delete {} under {prefix:?}", loss.versions_and_keys())
                }
                _ => format!("delete {} in the entire cluster", loss.versions_and_keys()),
            };
            if self.confirmation.dry_run {
                return print_dry_run(&action, loss.to_json(), &self.common.form, output);
            }
            self.confirmation.confirm(&action)?;
        }

        let purged = if let Some(prefix) = prefix {
            client.purge_history_prefix(prefix).await?
        } else {
            let key = self.key.unwrap_or_default();
            let request = PurgeHistoryRequest { key, ..PurgeHistoryRequest::default() };
            client.purge_history(request).await?.purged.into()
        };

        let text = format!("purged {}", count(purged, "past version", "past versions"));
        self.common.form.done(output, &text, &json!({ "purged": purged }))
    }
}

/// Fails if `key` has no history, because the purge of a mistyped key or of a folder would succeed and
/// leave the data.
async fn require_history(client: &Client, key: &str) -> Result<()> {
    let request = ListVersionsRequest { key: Some(key.to_owned()), ..Default::default() };
    if key.is_empty() || has_versions(client, request).await? {
        return Ok(());
    }

    let folders = if key.ends_with(|last: char| last.is_ascii_punctuation()) {
        vec![key.to_owned()]
    } else {
        DELIMITERS.map(|delimiter| format!("{key}{delimiter}")).into()
    };
    for folder in folders {
        let request = ListVersionsRequest { prefix: Some(folder.clone()), ..Default::default() };
        if key.ends_with('/') || has_versions(client, request).await? {
            return Err(not_found(format!(
                "KEY_NOT_FOUND: the key {key:?} has no history, so nothing was purged; for the keys below it, use {}",
                prefix_option(&folder)
            )));
        }
    }
    Err(not_found(format!("KEY_NOT_FOUND: the key {key:?} has no history, so nothing was purged")))
}

async fn has_versions(client: &Client, mut request: ListVersionsRequest) -> Result<bool> {
    request.omit_values = true;
    request.limit = Some(1);
    let search = Preview::<bool>::collect(async |is_found| {
        loop {
            let page = client.list_versions(request.clone()).await?;
            *is_found = !page.versions.is_empty();
            if *is_found || page.next_page_token.is_empty() {
                return Ok(());
            }
            request.page_token = page.next_page_token;
        }
    });

    match search.await {
        Ok(preview) => Ok(preview.found),
        // No policy covers the keys, or a folder's name is longer than any key.
        Err(failure)
            if matches!(failure.code, Code::FailedPrecondition | Code::InvalidArgument) =>
        {
            Ok(false)
        }
        Err(failure) => Err(failure.into()),
    }
}
