//! The commands of etcd mode.

mod keys;

use clap::Subcommand;
use kvstore_tools::error::Result;
use kvstore_tools::etcd::{Inspect, MIGRATE_HELP, Migrate};
use kvstore_tools::output::Output;

/// `kvstore etcd ...`.
#[derive(Subcommand)]
pub(super) enum Command {
    /// Copy a running etcd or its snapshot into this cluster, with revisions, leases and users
    #[command(after_help = MIGRATE_HELP)]
    Migrate(Box<Migrate>),
    /// List the users in a snapshot file, and the access rules that would not carry over to etcd
    Inspect(Inspect),
    #[command(flatten)]
    Keys(Box<keys::Command>),
}

impl Command {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        match self {
            Self::Migrate(command) => command.run(output).await,
            Self::Inspect(command) => command.run(output).await,
            Self::Keys(command) => command.run(output).await,
        }
    }
}
