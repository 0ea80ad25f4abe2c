//! `backup restore`: restores a backup, a restore point or a single-node copy.

mod source;

use std::path::Path;
use std::sync::Arc;

use clap::ValueEnum;
use serde_json::{Value, json};

use self::source::RestoreSource;
use super::metadata::{MetadataPlan, Part};
use super::{Bar, INCONSISTENT, KeyArgs, object, points, summary};
use crate::backup::points::RestoreTime;
use crate::backup::{
    self, Aging, BackupTarget, ConflictPolicy, LiveRestore, PrefixRestore, RestorePlan,
    RestoreReport, VerifiedBackup,
};
use crate::cli::args::{ConfigArgs, Connection, OutputArgs};
use crate::cli::block_on;
use crate::cli::confirmation::{ConfirmationArgs, Preview};
use crate::cli::error::{Error, Result};
use crate::cli::notation::{Notation, etcd_key};
use crate::cli::output::{Output, count, print_message};
use crate::command::etcd::notation;
use crate::net::Client;
use crate::proto::v1::ScanRequest;
use crate::server;

pub(super) const RESTORE_HELP: &str =
    "The whole backup is verified before the first key is written. To resume an interrupted restore, run
the same command again; the cluster rejects client requests until the restore completes.

--at needs continuous backup (`kvstore backup schedule --continuous`), and selects the last restore
point at or before the time. `kvstore backup list` shows the restorable periods, and `kvstore events`
the times of range deletes.

Only keys, their history, indexes and quotas are restored by default, and the command lists what it left out.
To replace a lost cluster, add --newest --with users,schedule.

A single-node copy (from `kvstore backup create` without a location) is restored into the empty data
directory of a stopped node. The node configuration options apply only to this case.";

/// `kvstore backup restore`.
#[derive(clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a command-line flag")]
pub(in crate::cli) struct Restore {
    /// Directory or URL that was given to `backup create`, or a single-node copy
    place: String,
    /// Name of the backup; defaults to the last backup, without the restore points after it
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Restore the state at this time, such as 2026-12-28T09:41:00Z, '5m ago' or latest
    #[arg(long, value_name = "TIME", value_parser = points::restore_time, conflicts_with = "name")]
    #[arg(group = "state")]
    at: Option<RestoreTime>,
    /// Restore the newest data, whether it is in a backup or in a restore point
    #[arg(long, group = "state", conflicts_with = "name")]
    newest: bool,
    /// With --at or --newest, use the data of this cluster; give its id as `backup list` shows it
    #[arg(long, value_name = "ID", requires = "state")]
    cluster: Option<String>,
    /// With --at or --newest, use the restore points of this history, if copies of the cluster share the target
    #[arg(long, value_name = "ID", requires = "state")]
    history: Option<String>,
    /// Restore only keys with this prefix; the cluster does not have to be empty
    #[arg(long, value_name = "TEXT", group = "part")]
    prefix: Option<String>,
    /// Like --prefix, for etcd mode: the prefix and --to are UTF-8, where \xNN stands for any byte
    #[arg(long, value_name = "TEXT", group = "part", value_parser = etcd_key())]
    etcd_prefix: Option<String>,
    /// Like --prefix, but restore every key in the backup
    #[arg(long, group = "part")]
    all: bool,
    /// Replace the prefix of the restored keys with this one
    #[arg(long, value_name = "TEXT", requires = "part")]
    to: Option<String>,
    /// How to handle keys that already exist
    #[arg(long, value_name = "HOW", default_value = "refuse", requires = "part")]
    existing: ConflictPolicyArg,
    /// Subtract the backup's age from each TTL, and skip the keys that would have expired by now
    #[arg(long, conflicts_with_all = ["give_up", "only"])]
    count_age: bool,
    #[command(flatten)]
    confirmation: ConfirmationArgs,
    /// Abort an interrupted restore and leave the cluster empty
    #[arg(long, conflicts_with_all = ["part", "dry_run"])]
    give_up: bool,
    /// Restore these parts of the backup in addition to all keys, such as users,schedule
    #[arg(long, value_name = "PARTS", value_delimiter = ',')]
    #[arg(conflicts_with_all = ["part", "to", "existing", "give_up"])]
    with: Vec<Part>,
    /// Restore these parts of the backup and no keys; the cluster does not have to be empty
    #[arg(long, value_name = "PARTS", value_delimiter = ',')]
    #[arg(conflicts_with_all = ["part", "to", "existing", "give_up", "with", "dry_run"])]
    only: Vec<Part>,
    #[command(flatten)]
    key: KeyArgs,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    config: ConfigArgs,
}

/// `--existing`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ConflictPolicyArg {
    /// Fail without writing anything if any key exists
    Refuse,
    /// Keep the existing values
    Keep,
    /// Overwrite them with the values from the backup
    Replace,
    /// Overwrite those that differ, and delete those that the backup lacks; leased keys stay
    Exact,
}

impl From<ConflictPolicyArg> for ConflictPolicy {
    fn from(how: ConflictPolicyArg) -> Self {
        match how {
            ConflictPolicyArg::Refuse => Self::Refuse,
            ConflictPolicyArg::Keep => Self::Keep,
            ConflictPolicyArg::Replace | ConflictPolicyArg::Exact => Self::Replace,
        }
    }
}

impl Restore {
    pub(super) fn run(mut self, output: &mut Output) -> Result<()> {
        if self.etcd_prefix.is_some() {
            self.prefix.clone_from(&self.etcd_prefix);
            self.to = self.to.map(|to| notation::parse(to.as_bytes()));
            output.notation = Notation::Etcd;
        }

        let is_exact = self.existing == ConflictPolicyArg::Exact;
        let usage = |message: &str| Err(Error::Usage(message.to_owned()));
        if self.confirmation.yes && !is_exact && self.existing != ConflictPolicyArg::Replace {
            return usage(
                "--yes has no effect, because only --existing replace and exact ask for confirmation",
            );
        }
        if backup::is_copy(Path::new(&self.place)) {
            return self.restore_copy(output);
        }

        if is_exact && self.prefix.as_deref() == Some("") {
            return usage("--prefix is empty; to make every key match the backup, use --all");
        }
        if is_exact && self.to.as_deref() == Some("") && !self.all {
            return usage(
                "--to is empty, so --existing exact would delete every other key of the cluster; use --existing replace",
            );
        }
        if is_exact {
            self.confirmation.require_terminal("overwrite and delete keys to match the backup")?;
        }
        block_on(Box::pin(self.restore_cluster(output)))
    }

    fn restore_copy(self, output: &mut Output) -> Result<()> {
        let options = [
            ("--prefix", self.prefix.is_some()),
            ("--name", self.name.is_some()),
            ("--give-up", self.give_up),
            ("--at", self.at.is_some()),
            ("--newest", self.newest),
            ("--count-age", self.count_age),
            ("--dry-run", self.confirmation.dry_run),
        ];
        if let Some((option, _)) = options.iter().find(|(_, is_set)| *is_set) {
            return Err(Error::Usage(format!(
                "{} is a single-node copy, which can only be restored in full; omit {option}",
                self.place
            )));
        }

        let settings = self.config.load()?;
        let manifest = server::restore_node(Path::new(&self.place), &settings)?;

        let directory = settings.base.storage.data_dir.display();
        let said = format!(
            "restored into {directory}: {}; a node copy has no backup schedule or cluster settings",
            summary(&manifest)
        );
        self.form.done(output, &said, &object(&manifest))
    }

    async fn select_source(&self, target: &BackupTarget) -> Result<RestoreSource> {
        let cluster = self.cluster.as_deref();
        if let Some(history) = &self.history {
            let time = self.at.unwrap_or(RestoreTime::Latest);
            return RestoreSource::at(target, time, cluster, Some(history)).await;
        }

        let source = match (self.at, &self.name) {
            (Some(time), _) => RestoreSource::at(target, time, cluster, None).await?,
            (None, Some(name)) => return Ok(RestoreSource::backup(name.clone())),
            (None, None) if self.newest => return RestoreSource::newest(target, cluster).await,
            (None, None) => RestoreSource::backup(backup::newest(target).await?),
        };

        let restores_keys = self.only.is_empty() && !self.give_up;
        if restores_keys && matches!(self.at, None | Some(RestoreTime::Latest)) {
            source.warn_of_newer_data(target).await;
        }
        Ok(source)
    }

    async fn restore_cluster(&self, output: &mut Output) -> Result<()> {
        let target = self.key.open(&self.place).await?;
        // Raise the open file limit, because a restore keeps the SSTables of all shards open at
        // once.
        server::raise_open_files();
        let source = self.select_source(&target).await?;

        // Plan first, so that a rejected part fails the command before the download.
        let client = self.connection.client();
        let prefix = self.prefix.clone().or(self.all.then(String::new));
        let mut metadata = MetadataPlan::default();
        if prefix.is_none() && !self.give_up {
            let manifest = source.manifest(&target).await?;
            let parts = if self.only.is_empty() { &self.with } else { &self.only };
            metadata = MetadataPlan::new(&client, &source.options(), &manifest, parts).await?;
        }

        let mut object = source.describe();
        if !self.only.is_empty() {
            metadata.apply(&client, None).await?;
            let parts = metadata.describe(&mut object).join(", ");
            if parts.is_empty() {
                return Err(Error::AlreadyReported);
            }
            return self.form.done(
                output,
                &format!("{}: restored {parts}", source.backup),
                &object,
            );
        }

        let bar = Bar::of_bytes();
        bar.0.set_message("checking");
        let verified = Arc::new(source.open(&target, &*bar).await?);
        drop(bar);

        let name = verified.name.clone();
        if self.give_up {
            backup::give_up(&client, &verified).await?;
            object["gaveUp"] = true.into();
            let said =
                format!("aborted the restore of {name}; the cluster is empty and serves requests");
            return self.form.done(output, &said, &object);
        }
        if !verified.contents.consistent {
            print_message(INCONSISTENT);
        }

        let is_full = prefix.is_none();
        let report = match &prefix {
            None => self.restore_all(&client, verified, &metadata).await?,
            Some(prefix) => {
                self.restore_prefix(&client, verified, prefix, &mut object, output).await?
            }
        };

        let mut parts = vec![count(report.keys, "key", "keys")];
        if is_full {
            let indexes = report.indexes;
            object["indexes"] = indexes.created.into();
            parts.extend((indexes.created > 0).then(|| count(indexes.created, "index", "indexes")));
            if report.history_policies > 0 {
                object["historyPolicies"] = report.history_policies.into();
                parts.push(count(report.history_policies, "history policy", "history policies"));
            }
            if report.quotas.created > 0 {
                object["quotas"] = report.quotas.created.into();
                parts.push(count(report.quotas.created, "quota", "quotas"));
            }
            parts.extend(metadata.describe(&mut object));

            let rejected = [("indexes", indexes.left_out), ("quotas", report.quotas.left_out)];
            metadata.report_left_out(&mut object, &rejected);
        }
        let numbers =
            [("deleted", report.deleted), ("kept", report.kept), ("unchanged", report.unchanged)];
        for (label, number) in numbers {
            object[label] = number.into();
            let label = if self.confirmation.dry_run {
                label.replace("deleted", "delete").replace("kept", "keep")
            } else {
                label.to_owned()
            };
            parts.extend((number > 0).then(|| format!("{label} {number}")));
        }
        object["keys"] = report.keys.into();
        object[if self.count_age { "expired" } else { "revived" }] = report.elapsed.into();
        object["dryRun"] = self.confirmation.dry_run.into();

        let verb = if self.confirmation.dry_run { "would restore" } else { "restored" };
        self.form.done(output, &format!("{name}: {verb} {}", parts.join(", ")), &object)?;
        output.finish()?;
        self.warn(source.kind(), &report, prefix.as_deref(), output.notation);
        Ok(())
    }

    async fn restore_all(
        &self,
        client: &Client,
        verified: Arc<VerifiedBackup>,
        metadata: &MetadataPlan,
    ) -> Result<RestoreReport> {
        let aging = Aging::new(&verified, self.count_age);
        if self.confirmation.dry_run {
            return Ok(backup::preview_all(client, verified, aging, &*Bar::of_keys()).await?);
        }

        let bar = Bar::of_keys();
        bar.0.set_message("restoring");
        let (report, end) = backup::load_all(client, verified, aging, bar).await?;

        metadata.apply(client, Some(end)).await?;
        Ok(report)
    }

    /// Restores one prefix. A dry run lists its changes in `output`, or in the JSON `object`.
    async fn restore_prefix(
        &self,
        client: &Client,
        verified: Arc<VerifiedBackup>,
        prefix: &str,
        object: &mut Value,
        output: &mut Output,
    ) -> Result<RestoreReport> {
        let to = self.to.as_deref().unwrap_or(prefix).to_owned();
        if self.existing == ConflictPolicyArg::Replace {
            self.confirm_replacement(client, &to, output.notation).await?;
        }

        let part = PrefixRestore { prefix: prefix.to_owned(), to, existing: self.existing.into() };
        let aging = Aging::new(&verified, self.count_age);
        let bar = Bar::of_keys();
        let restore = LiveRestore { backup: verified, part, aging, progress: bar.clone() };

        let is_exact = self.existing == ConflictPolicyArg::Exact;
        if !is_exact && !self.confirmation.dry_run {
            bar.0.set_message("restoring");
            return Ok(restore.run(client).await?);
        }

        bar.0.set_message("comparing");
        let plan = restore.plan(client, is_exact).await?;
        bar.0.finish_and_clear();
        if self.confirmation.dry_run {
            self.list_changes(&plan, object, output)?;
            return Ok(plan.report);
        }

        let action = format!(
            "create {}, overwrite {} and delete {} under {} to match {}",
            count(plan.created.count, "key", "keys"),
            plan.overwritten.count,
            plan.deleted.count,
            output.notation.quoted_key(&restore.part.to),
            restore.backup.name
        );
        let has_changes = plan.report.keys + plan.report.deleted > 0;
        if has_changes {
            self.confirmation.confirm(&action)?;
        }

        bar.0.set_message("restoring");
        Ok(plan.apply(client).await?)
    }

    /// Confirms `--existing replace` by the number of existing keys, because a comparison with the
    /// backup would take as long as the restore.
    async fn confirm_replacement(
        &self,
        client: &Client,
        to: &str,
        notation: Notation,
    ) -> Result<()> {
        if self.confirmation.yes || self.confirmation.dry_run {
            return Ok(());
        }

        // A user may be allowed to write the keys, but not to read them.
        let range = ScanRequest { prefix: Some(to.to_owned()), ..ScanRequest::default() };
        let preview = Preview::of_keys(client, range).await.unwrap_or_default();
        if preview.is_empty() {
            return Ok(());
        }

        let keys = preview.amount(preview.found, "existing key", "existing keys");
        let action = format!(
            "overwrite any of {keys} under {} that the backup has",
            notation.quoted_key(to)
        );
        self.confirmation.confirm(&action)
    }

    fn list_changes(
        &self,
        plan: &RestorePlan,
        object: &mut Value,
        output: &mut Output,
    ) -> Result<()> {
        for (action, keys) in
            [("create", &plan.created), ("overwrite", &plan.overwritten), ("delete", &plan.deleted)]
        {
            object[action] = json!({ "count": keys.count, "examples": keys.examples });
            if keys.count == 0 || self.form.is_json() {
                continue;
            }

            output.line(&format!("would {action} {}:", count(keys.count, "key", "keys")))?;
            for key in &keys.examples {
                output.line(&format!("  {}", output.notation.quoted_key(key)))?;
            }
            let more = keys.count - keys.examples.len() as u64;
            if more > 0 {
                output.line(&format!("  and {more} more"))?;
            }
        }
        Ok(())
    }

    /// Warns about a result that the user may not expect.
    fn warn(&self, source: &str, report: &RestoreReport, prefix: Option<&str>, notation: Notation) {
        if report.keys + report.kept + report.unchanged + report.leased + report.elapsed == 0 {
            let under = prefix.filter(|prefix| !prefix.is_empty());
            let under = under
                .map(|prefix| format!(" under {}", notation.quoted_key(prefix)))
                .unwrap_or_default();
            print_message(&format!(
                "warning: the {source} has no keys{under}; if they were deleted before it was made, choose an earlier one with --name or --at (see `kvstore events` and `kvstore backup list`)"
            ));
            if notation == Notation::Native && !under.is_ascii() {
                print_message("in etcd mode, pass a UTF-8 prefix as --etcd-prefix");
            }
        } else if report.keys + report.deleted + report.unchanged == 0 {
            print_message(&format!(
                "warning: no key is restored, because every selected key of the {source} exists, is leased or has expired"
            ));
        }

        let keys = count(report.elapsed, "key", "keys");
        match (report.elapsed, self.count_age) {
            (0, _) => {}
            (_, true) => {
                print_message(&format!("skipped {keys} whose TTL has elapsed since the {source}"));
            }
            (_, false) => print_message(&format!(
                "warning: this restore revives {keys} whose TTL has elapsed since the {source}; --count-age skips such keys"
            )),
        }
    }
}
