//! `etcd migrate`: moves the contents of a running etcd into an empty cluster in etcd mode.
//!
//! * `migration`: the steps of a migration, and the dry run.
//! * `cut_over`: the operator's confirmation.
//! * `dial`, `source`, `feed`: connect to etcd, read its keys and leases, and watch it.
//! * `target`: the client side of the restore protocol (`backup/load_etcd.rs`).

mod cut_over;
mod dial;
mod feed;
mod migration;
mod source;
mod target;

use std::path::PathBuf;

use clap::Subcommand;
use serde_json::json;

use self::cut_over::CutOver;
use self::dial::SourceArgs;
use self::source::Source;
use self::target::Target;
use super::args::{Connection, OutputArgs};
use super::error::{Error, Result};
use super::output::{Output, count, print_message};

const MIGRATE_HELP: &str =
    "The cluster must be empty and in etcd mode (`kvstore serve --etcd`). It rejects client requests until
the migration ends. The command never writes to etcd, and does not migrate etcd's users.

The command copies all keys and then follows etcd's changes. When it has caught up, disconnect the
applications from etcd and confirm. It then copies the leases, verifies the copy, and opens the cluster
at etcd's final revision. After an interruption, run the command again to start over.";

/// `kvstore etcd ...`.
#[derive(Subcommand)]
pub(super) enum Command {
    /// Copy a running etcd into this cluster, with its revisions and leases
    #[command(after_help = MIGRATE_HELP)]
    Migrate(Box<Migrate>),
}

/// `kvstore etcd migrate`.
#[derive(clap::Args)]
pub(super) struct Migrate {
    #[command(flatten)]
    source: SourceArgs,
    /// Do not ask for confirmation, because the applications are already disconnected from etcd
    #[arg(long, short, group = "action")]
    yes: bool,
    /// Instead of asking for confirmation, follow etcd until this file is created
    #[arg(long, value_name = "FILE", group = "action")]
    cut_over_file: Option<PathBuf>,
    /// List the keys and values that exceed the cluster's limits, without writing anything
    #[arg(long, group = "action")]
    dry_run: bool,
    /// Abort an interrupted migration and leave the cluster empty
    #[arg(long, group = "action", conflicts_with = "SourceArgs")]
    give_up: bool,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

impl Command {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let Self::Migrate(command) = self;
        if command.give_up {
            command.give_up(output).await
        } else if command.dry_run {
            command.dry_run(output).await
        } else {
            command.migrate(output).await
        }
    }
}

impl Migrate {
    async fn migrate(&self, output: &mut Output) -> Result<()> {
        let cut_over = CutOver::new(self.yes, self.cut_over_file.clone())?;
        let (source, target) = self.connect().await?;
        let summary = Box::pin(migration::migrate(&source, &target, cut_over)).await?;

        let text = format!("migrated {summary}; point the applications at this cluster");
        self.form.done(output, &text, &json!(summary))
    }

    async fn dry_run(&self, output: &mut Output) -> Result<()> {
        let (source, target) = self.connect().await?;

        let mut oversized = 0;
        let list = |problem: target::Oversized| {
            oversized += 1;
            self.form.done(output, &problem.to_string(), &json!(problem))
        };
        let summary = Box::pin(migration::dry_run(&source, &target, list)).await?;

        if oversized > 0 {
            output.finish()?;
            print_message(&format!(
                "LIMIT_EXCEEDED: {} cannot be migrated; change them in etcd, or raise the limits of the cluster",
                count(oversized, "key", "keys")
            ));
            return Err(Error::AlreadyReported);
        }

        let mut object = json!(summary);
        object["dryRun"] = true.into();
        self.form.done(output, &format!("would migrate {summary}"), &object)
    }

    async fn give_up(&self, output: &mut Output) -> Result<()> {
        Target::open(self.connection.client()).await?.give_up().await?;

        let text = "aborted the migration; the cluster is empty and serves requests";
        self.form.done(output, text, &json!({ "gaveUp": true }))
    }

    /// Connects to both sides, and checks that the cluster can receive the source.
    async fn connect(&self) -> Result<(Source, Target)> {
        let source = Source::new(self.source.dialer()?);
        let target = Target::open(self.connection.client()).await?;

        target.check(source.revision().await?)?;
        Ok((source, target))
    }
}
