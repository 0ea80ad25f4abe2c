//! The convention of the commands that delete data or block writes: a preview of the effect,
//! `--dry-run`, a question on the terminal, and `--yes`.
//!
//! An action is an imperative phrase with amounts, such as `delete 2 keys`.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use kvstore_net::proto::v1::ScanRequest;
use kvstore_net::{Client, Failure};
use kvstore_tools::args::OutputArgs;
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, count, is_confirmed};
use serde_json::Value;
use tokio::time::timeout;
use tonic::Code;

/// How long a preview counts. It exceeds the default timeout, so that an outage appears as an error.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(10);

/// `--dry-run` and `--yes`.
#[derive(clap::Args)]
pub(super) struct ConfirmationArgs {
    /// Show what the command would do, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short, conflicts_with = "dry_run")]
    pub(super) yes: bool,
}

impl ConfirmationArgs {
    /// Fails if [`Self::confirm`] could not ask, so that a command can fail before a slow preview.
    pub(super) fn require_terminal(&self, action: &str) -> Result<()> {
        if self.yes || self.dry_run || io::stdin().is_terminal() {
            return Ok(());
        }
        Err(Error::Usage(format!(
            "this would {action}, which needs confirmation, but there is no terminal: review it with --dry-run, and add --yes"
        )))
    }

    /// Fails unless the user confirms `action` on the terminal, or with `--yes`.
    pub(super) fn confirm(&self, action: &str) -> Result<()> {
        assert!(!self.dry_run, "a dry run has nothing to confirm");

        self.require_terminal(action)?;
        if self.yes || is_confirmed(&format!("{action}?"))? {
            return Ok(());
        }
        Err(Error::Failed("nothing was changed".to_owned()))
    }
}

/// Returns a client whose change fails unless its entry still has `revision`, or is still absent if
/// that is `None`. A preview and its confirmation are valid only for the state that was read.
pub(super) fn if_unchanged(client: &Client, revision: Option<u64>) -> Result<Client> {
    Ok(match revision {
        None => client.with_header("if-none-match", "*")?,
        // A node of release 0.7.0 reports no revision.
        Some(0) => client.clone(),
        Some(revision) => client.with_header("if-match", &format!("\"{revision}\""))?,
    })
}

/// Prints the result of a dry run, as a sentence or as the JSON `object`.
pub(super) fn print_dry_run(
    action: &str,
    mut object: Value,
    form: &OutputArgs,
    output: &mut Output,
) -> Result<()> {
    object["dryRun"] = true.into();
    form.done(output, &format!("would {action}"), &object)
}

/// True if a preview has failed only because a shard did not respond. A command that does not need
/// that shard can still be confirmed without the preview.
pub(super) fn is_outage(failure: &Failure) -> bool {
    matches!(failure.code, Code::Unavailable | Code::DeadlineExceeded) && !failure.is_unconnected()
}

/// What a command would affect, as far as it could be counted in time.
#[derive(Default)]
pub(super) struct Preview<T> {
    pub(super) found: T,
    /// False if `found` is only a lower bound.
    pub(super) is_complete: bool,
}

impl<T: Default> Preview<T> {
    /// Runs `search`, which adds to its argument as it proceeds, for at most [`PREVIEW_TIMEOUT`].
    pub(super) async fn collect(
        search: impl AsyncFnOnce(&mut T) -> Result<(), Failure>,
    ) -> Result<Self, Failure> {
        let mut found = T::default();
        let outcome = timeout(PREVIEW_TIMEOUT, search(&mut found)).await;
        Ok(Self { is_complete: outcome.ok().transpose()?.is_some(), found })
    }

    /// Formats one of the preview's numbers, such as `2 keys` or `at least 2 keys`.
    pub(super) fn amount(&self, number: u64, one: &str, many: &str) -> String {
        match (self.is_complete, number) {
            (true, _) => count(number, one, many),
            (false, 0) => format!("an unknown number of {many}"),
            (false, _) => format!("at least {}", count(number, one, many)),
        }
    }
}

impl Preview<u64> {
    /// Counts the keys of a range.
    pub(super) async fn of_keys(client: &Client, range: ScanRequest) -> Result<Self, Failure> {
        Self::collect(async |keys| {
            let mut scan = client.scan(ScanRequest { keys_only: true, ..range });
            while scan.next().await?.is_some() {
                *keys += 1;
            }
            Ok(())
        })
        .await
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.is_complete && self.found == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn endless_preview_reports_a_lower_bound() {
        let preview = Preview::<u64>::collect(async |keys| {
            *keys += 2;
            std::future::pending().await
        });

        let preview = preview.await.expect("a timeout is no error");
        assert_eq!(preview.amount(preview.found, "key", "keys"), "at least 2 keys");
        assert_eq!(preview.amount(0, "key", "keys"), "an unknown number of keys");
    }
}
