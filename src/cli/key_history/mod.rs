//! `history`, `rollback`, `get --version` and `--at`: the past versions of keys.

mod blocked;
mod coverage;
mod difference;
mod enable;
mod loss;
mod past;
mod policies;
mod prefix_rollback;
mod purge;
mod rollback;
mod show;
mod times;
mod versions;

use kvstore_tools::error::Result;
use kvstore_tools::output::Output;

pub(super) use self::past::{PAST_PAGE_KEYS_MAX, item_at, page_at};
pub(super) use self::rollback::Rollback;
pub(super) use self::times::{period, point_in_time};
pub(super) use self::versions::past_item;
use super::admin::InspectArgs;

/// `kvstore history`.
#[derive(clap::Subcommand)]
pub(super) enum Command {
    /// Keep the past versions of the keys with a prefix or pattern, or change the limits
    Enable(enable::Enable),
    /// Show the version, time, user, operation and differences of each change
    Show(show::Show),
    /// List the history policies with their limits and sizes
    List(InspectArgs),
    /// Remove a policy and delete its history; current values are not changed
    Disable(policies::Disable),
    /// Delete the past versions of a key or a prefix
    Purge(purge::Purge),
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

/// Formats a prefix for use in a sentence, with its control characters escaped.
fn scope(prefix: &str) -> String {
    if prefix.is_empty() { "all keys".to_owned() } else { format!("{prefix:?}") }
}
