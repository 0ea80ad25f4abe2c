//! `history`, `rollback` and `get --version`: the past versions of keys.

mod difference;
mod policies;
mod prefix_rollback;
mod rollback;
mod show;
mod times;
mod versions;

use std::io::{self, IsTerminal as _};

pub(super) use self::rollback::Rollback;
pub(super) use self::versions::past_item;
use super::admin::InspectArgs;
use super::error::{Error, Result};
use super::output::{Output, is_confirmed};

/// `kvstore history`.
#[derive(clap::Subcommand)]
pub(super) enum Command {
    /// Keep the past versions of the keys with a prefix, or change the limits
    Enable(policies::Enable),
    /// Show the version, time, user, operation and differences of each change
    Show(show::Show),
    /// List the history policies with their limits and sizes
    List(InspectArgs),
    /// Remove a policy and delete its history; current values are not changed
    Disable(policies::Disable),
    /// Delete all versions of a key except the newest
    Purge(policies::Purge),
}

impl Command {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        match self {
            Self::Enable(enable) => enable.run(output).await,
            Self::Show(show) => show.run(output).await,
            Self::List(common) => policies::list(&common, output).await,
            Self::Disable(disable) => disable.run(output).await,
            Self::Purge(purge) => purge.run(output).await,
        }
    }
}

/// Fails unless the user confirms `action` on the terminal.
fn confirm(action: &str) -> Result<()> {
    if !io::stdin().is_terminal() {
        return Err(Error::Usage(format!(
            "this would {action}, which needs confirmation, but there is no terminal: add --yes"
        )));
    }
    if is_confirmed(&format!("{action}?"))? {
        return Ok(());
    }
    Err(Error::Failed("nothing was changed".to_owned()))
}

/// Formats a prefix for use in a sentence, with its control characters escaped.
fn scope(prefix: &str) -> String {
    if prefix.is_empty() { "all keys".to_owned() } else { format!("{prefix:?}") }
}
