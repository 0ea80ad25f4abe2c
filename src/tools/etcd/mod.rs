//! `etcd migrate`, which moves the contents of etcd into an empty cluster in etcd mode, and
//! `etcd inspect`, which reads a snapshot file.
//!
//! * `migration`, `survey`, `cut_over`: the steps for a running etcd.
//! * `offline`: the steps for a snapshot file.
//! * `dial`, `tls`, `source`, `feed`, `snapshot`: connect to etcd, and read it.
//! * `target`, `loader`, `history`, `users`: check the cluster, and write to it.
//! * `protections`, `handshakes`: report the security settings that do not carry over.
//! * `digest`, `summary`: verify and report the result.

mod cut_over;
mod dial;
mod digest;
mod feed;
mod handshakes;
mod history;
mod inspect;
mod loader;
mod migration;
mod offline;
mod protections;
mod snapshot;
mod source;
mod summary;
mod survey;
mod target;
mod tls;
mod users;

use std::path::PathBuf;

use futures::future::LocalBoxFuture;
use serde_json::json;

use self::cut_over::CutOver;
use self::dial::SourceArgs;
pub use self::inspect::Inspect;
use self::offline::OfflineMigration;
use self::protections::{Observations, Protection, print_protections};
use self::source::Source;
use self::summary::{Summary, print_omissions};
use self::target::{Oversized, Target};
use self::users::{AccessPlan, UserArgs};
use super::args::{Connection, OutputArgs};
use super::error::{Error, Result};
use super::output::{Output, count, print_message};

pub const MIGRATE_HELP: &str =
    "The cluster must be empty and in etcd mode (`kvstore serve --etcd`). It rejects client requests until
the migration ends. The command never writes to etcd. It copies keys, history, leases, users and roles,
and verifies all values before the cluster opens. After an interruption, run it again to start over.

If etcd requires a login or a client certificate, the cluster must require authentication too.
etcd's flags, such as --client-crl-file, do not carry over. Use --dry-run to list their equivalents first.

With --from, the command follows etcd's changes. When it has caught up, disconnect the applications from
etcd and confirm. The cluster then opens at etcd's final revision. TMPDIR needs space for a snapshot.

With --from-snapshot, the cluster opens at a much later revision, so that clients reload their caches,
unless you add --final.";

/// `kvstore etcd migrate`.
#[derive(clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a command-line flag")]
pub struct Migrate {
    #[command(flatten)]
    source: SourceArgs,
    /// Read a file from `etcdctl snapshot save` (etcd 3.4 or later) instead of a running etcd
    #[arg(long, value_name = "FILE", conflicts_with_all = ["SourceArgs", "cut_over_file"])]
    from_snapshot: Option<PathBuf>,
    /// Continue at the file's revision and keep its history, because no write followed the snapshot
    #[arg(long = "final", requires = "from_snapshot", conflicts_with_all = ["SourceArgs", "give_up"])]
    is_final: bool,
    #[command(flatten)]
    users: UserArgs,
    /// Do not ask for confirmation, because the applications are already disconnected from etcd
    #[arg(long, short, group = "action")]
    yes: bool,
    /// Instead of asking for confirmation, follow etcd until this file is created
    #[arg(long, value_name = "FILE", group = "action")]
    cut_over_file: Option<PathBuf>,
    /// List everything that would not carry over, without writing anything
    #[arg(long, group = "action")]
    dry_run: bool,
    /// Abort an interrupted migration and leave the cluster empty
    #[arg(long, group = "action", conflicts_with_all = ["SourceArgs", "UserArgs", "from_snapshot"])]
    give_up: bool,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

impl Migrate {
    pub fn run<'a>(&'a self, output: &'a mut Output) -> LocalBoxFuture<'a, Result<()>> {
        if self.give_up {
            Box::pin(self.give_up(output))
        } else if self.dry_run {
            Box::pin(self.dry_run(output))
        } else {
            Box::pin(self.migrate(output))
        }
    }

    async fn migrate(&self, output: &mut Output) -> Result<()> {
        let summary = if let Some(path) = &self.from_snapshot {
            let target = self.empty_target().await?;
            let reject = |problem: Oversized| Err(problem.error());
            let file = OfflineMigration::prepare(path, self.is_final, &target, self.users, reject);
            file.await?.migrate().await?
        } else {
            let cut_over = CutOver::new(self.yes, self.cut_over_file.clone())?;
            let (source, target) = self.connect().await?;
            let protections = Box::pin(self.check_protections(&source, &target)).await?;
            // The operator can still act on the list before confirming the cut-over.
            if !self.yes {
                print_protections(&protections);
            }

            let migration = Box::pin(migration::migrate(&source, &target, self.users, cut_over));
            Summary { protections, ..migration.await? }
        };

        print_omissions(&summary.omitted);
        print_protections(&summary.protections);
        if let Err(error) = users::remove_marker(&self.connection.client()).await {
            print_message(&format!("warning: migrated users may keep an empty role: {error}"));
        }

        let text = format!("migrated {summary}; point the applications at this cluster");
        self.form.done(output, &text, &json!(summary))
    }

    async fn dry_run(&self, output: &mut Output) -> Result<()> {
        let mut oversized = 0;
        let list = |problem: Oversized| {
            oversized += 1;
            self.form.done(output, &problem.to_string(), &json!(problem))
        };
        let summary = if let Some(path) = &self.from_snapshot {
            let target = self.empty_target().await?;
            let file = OfflineMigration::prepare(path, self.is_final, &target, self.users, list);
            file.await?.dry_run()?
        } else {
            let (source, target) = self.connect().await?;
            let protections = Box::pin(self.check_protections(&source, &target)).await?;
            let dry_run = Box::pin(migration::dry_run(&source, &target, self.users, list));
            Summary { protections, ..dry_run.await? }
        };
        print_omissions(&summary.omitted);
        print_protections(&summary.protections);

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
        let target = Target::open(self.connection.client()).await?;
        target.give_up().await?;
        AccessPlan::default().apply(target.client()).await?;

        let text = "aborted the migration; the cluster is empty and serves requests";
        self.form.done(output, text, &json!({ "gaveUp": true }))
    }

    /// Connects to both sides, and checks that the cluster can receive the source.
    async fn connect(&self) -> Result<(Source, Target)> {
        let source = Source::new(self.source.dialer()?);
        let target = self.empty_target().await?;

        target.check_revision(source.revision().await?)?;
        Ok((source, target))
    }

    async fn empty_target(&self) -> Result<Target> {
        let target = Target::open(self.connection.client()).await?;
        target.check_empty()?;
        Ok(target)
    }

    /// Fails if the cluster would expose etcd's keys. Returns the other protections that it may lack.
    async fn check_protections(&self, source: &Source, target: &Target) -> Result<Vec<Protection>> {
        let observations = Observations::of_source(source).await;
        if observations.requires_credentials() {
            self.users.require_secured(target)?;
        }
        Ok(observations.compare(target))
    }
}
