//! `backup restore`: restores a backup, a restore point or a single-node copy.

mod selection;
mod source;

use std::path::Path;
use std::sync::Arc;

use clap::ValueEnum;
use kvstore_backup::points::RestoreTime;
use kvstore_backup::{
    self as backup, Aging, BackupManifest, BackupTarget, ConflictPolicy, LiveRestore,
    PrefixRestore, RestorePlan, RestoreReport, VerifiedBackup,
};
use kvstore_db::node::Downtime;
use kvstore_net::Client;
use kvstore_net::proto::v1::{RangeRequest, ScanRequest};
use kvstore_server as server;
use kvstore_tools::args::{ConfigArgs, Connection, OutputArgs};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::notation::Notation;
use kvstore_tools::output::{Output, count, print_message};
use serde_json::{Value, json};

use self::selection::KeySelection;
use self::source::RestoreSource;
use super::metadata::{MetadataPlan, Part, Revocations};
use super::{Bar, INCONSISTENT, KeyArgs, is_interactive, object, points, summary};
use crate::block_on;
use crate::confirmation::{ConfirmationArgs, Preview};

pub(super) const RESTORE_HELP: &str =
    "Without --name or --at, restores the newest data, whether it is in a backup or in a restore point.
All of it is verified before the first key is written. To resume an interrupted restore, run the same
command again; the cluster rejects client requests until the restore completes.

--at needs continuous backup (`kvstore backup schedule --continuous`), and selects the last restore
point at or before the time. `kvstore backup list` shows the restorable periods, and `kvstore events`
the times of range deletes.

Keys, their history, indexes and quotas are restored, and the command lists what it left out. Keys whose
TTL has elapsed are skipped, and revoked credentials stay revoked. To replace a lost cluster, add
--with users,schedule.

A single-node copy (from `kvstore backup create` without a location) is restored into the empty data
directory of a stopped node. The node configuration options apply only to this case.";

/// `kvstore backup restore`.
#[derive(clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a command-line flag")]
pub(crate) struct Restore {
    /// Directory or URL that was given to `backup create`, or a single-node copy
    place: String,
    /// Restore this backup, without the restore points after it
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Restore the state at this time, such as 2026-12-28T09:41:00Z, '5m ago' or latest
    #[arg(long, value_name = "TIME", value_parser = points::restore_time, conflicts_with = "name")]
    #[arg(group = "state")]
    at: Option<RestoreTime>,
    /// Restore the newest data, whether it is in a backup or in a restore point; this is the default
    #[arg(long, group = "state", conflicts_with = "name")]
    newest: bool,
    /// Use the data of this cluster; give its id as `backup list` shows it
    #[arg(long, value_name = "ID", conflicts_with = "name")]
    cluster: Option<String>,
    /// Use the restore points of this history, if copies of the cluster share the target
    #[arg(long, value_name = "ID", conflicts_with = "name")]
    history: Option<String>,
    #[command(flatten)]
    keys: KeySelection,
    /// How to handle keys that already exist
    #[arg(long, value_name = "HOW", default_value = "refuse", requires = "part")]
    existing: ConflictPolicyArg,
    /// Subtract the backup's age from each TTL, and skip the keys that have expired since; this is the default
    #[arg(long, conflicts_with_all = ["give_up", "only"])]
    count_age: bool,
    /// Give each key the TTL that remained at the time of the backup, which revives expired keys
    #[arg(long, conflicts_with_all = ["give_up", "only", "count_age"])]
    pause_ttls: bool,
    /// Let the cluster accept credentials that the backed-up cluster has revoked or disabled
    #[arg(long, conflicts_with = "give_up")]
    ignore_revocations: bool,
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
    pub(super) fn run(self, output: &mut Output) -> Result<()> {
        if self.keys.is_etcd() {
            output.notation = Notation::Etcd;
        }

        let is_exact = self.existing == ConflictPolicyArg::Exact;
        if backup::is_copy(Path::new(&self.place)) {
            return self.restore_copy(output);
        }

        self.keys.check(is_exact)?;
        if is_exact {
            self.confirmation.require_terminal("overwrite and delete keys to match the backup")?;
        }
        block_on(Box::pin(self.restore_cluster(output)))
    }

    fn restore_copy(self, output: &mut Output) -> Result<()> {
        let options = [
            ("--name", self.name.is_some()),
            ("--give-up", self.give_up),
            ("--at", self.at.is_some()),
            ("--newest", self.newest),
            ("--cluster", self.cluster.is_some()),
            ("--history", self.history.is_some()),
            ("--ignore-revocations", self.ignore_revocations),
            ("--dry-run", self.confirmation.dry_run),
            ("--yes", self.confirmation.yes),
        ];
        let given = options.into_iter().find_map(|(option, is_set)| is_set.then_some(option));
        if let Some(option) = self.keys.first_option().or(given) {
            return Err(Error::Usage(format!(
                "{} is a single-node copy, which can only be restored in full; omit {option}",
                self.place
            )));
        }

        let settings = self.config.load_offline()?;
        if self.count_age && !settings.config.count_downtime {
            let message = "--count-age would have no effect: kvstore.ttl.count-downtime is false";
            return Err(Error::Usage(message.to_owned()));
        }
        let age = if self.pause_ttls { Downtime::Ignored } else { Downtime::Counted };
        let manifest = server::restore_node(Path::new(&self.place), &settings, age)?;

        let directory = settings.config.storage.data_dir.display();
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
            (None, Some(name)) => RestoreSource::backup(name.clone()),
            (None, None) => RestoreSource::newest(target, cluster).await?,
        };

        let restores_keys = self.only.is_empty() && !self.give_up;
        if restores_keys && self.at == Some(RestoreTime::Latest) {
            source.warn_of_newer_data(target).await;
        }
        Ok(source)
    }

    async fn revocations(
        &self,
        client: &Client,
        target: &BackupTarget,
        restored: &BackupManifest,
    ) -> Result<Option<Revocations>> {
        if self.ignore_revocations || self.only == [Part::Schedule] {
            return Ok(None);
        }

        let revocations = Revocations::read(target, restored, self.history.as_deref()).await?;
        revocations.confirm(client, &self.confirmation).await?;
        Ok(Some(revocations))
    }

    async fn restore_cluster(&self, output: &mut Output) -> Result<()> {
        let target = self.key.open(&self.place).await?;
        // Raise the open file limit, because a restore keeps the SSTables of all shards open at
        // once.
        server::raise_open_files();
        let source = self.select_source(&target).await?;

        // Plan first, so that a rejected part fails the command before the download.
        let client = self.connection.client();
        let part = self.keys.part(self.existing.into());
        let mut metadata = MetadataPlan::default();
        if part.is_none() && !self.give_up {
            let manifest = source.manifest(&target).await?;
            let parts = if self.only.is_empty() { &self.with } else { &self.only };
            let revocations = self.revocations(&client, &target, &manifest).await?;
            metadata = MetadataPlan::new(&client, &source.options(), &manifest, parts, revocations)
                .await?;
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

        let report = match part.clone() {
            None => self.restore_all(&client, verified, &metadata).await?,
            Some(part) => {
                if !self.confirmation.dry_run
                    && let Some(revocations) =
                        self.revocations(&client, &target, &verified.contents).await?
                {
                    revocations.apply_to_new_cluster(&client).await?;
                }
                self.restore_prefix(&client, verified, part, &mut object, output).await?
            }
        };

        let metadata = part.is_none().then_some(&metadata);
        let summary = self.summarize(&report, metadata, &mut object);
        self.form.done(output, &format!("{name}: {summary}"), &object)?;
        output.finish()?;
        self.check_result(source.kind(), &report, part.as_ref(), output.notation)
    }

    /// Describes a restore, and adds its numbers to the JSON `object`. A full restore has `metadata`.
    fn summarize(
        &self,
        report: &RestoreReport,
        metadata: Option<&MetadataPlan>,
        object: &mut Value,
    ) -> String {
        let mut parts = vec![count(report.keys, "key", "keys")];
        if let Some(metadata) = metadata {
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
            parts.extend(metadata.describe(object));

            let rejected = [("indexes", indexes.left_out), ("quotas", report.quotas.left_out)];
            metadata.report_left_out(object, &rejected);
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
        object[if self.pause_ttls { "revived" } else { "expired" }] = report.elapsed.into();
        object["dryRun"] = self.confirmation.dry_run.into();

        let verb = if self.confirmation.dry_run { "would restore" } else { "restored" };
        format!("{verb} {}", parts.join(", "))
    }

    async fn restore_all(
        &self,
        client: &Client,
        verified: Arc<VerifiedBackup>,
        metadata: &MetadataPlan,
    ) -> Result<RestoreReport> {
        let aging = Aging::new(&verified, !self.pause_ttls);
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
        part: PrefixRestore,
        object: &mut Value,
        output: &mut Output,
    ) -> Result<RestoreReport> {
        if self.existing == ConflictPolicyArg::Replace && is_interactive(&self.confirmation) {
            self.confirm_replacement(client, &part, output.notation).await?;
        }

        let aging = Aging::new(&verified, !self.pause_ttls);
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
            "create {}, overwrite {} and delete {}{} to match {}",
            count(plan.created.count, "key", "keys"),
            plan.overwritten.count,
            plan.deleted.count,
            selection::describe(&restore.part.to, &restore.part, output.notation),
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
        part: &PrefixRestore,
        notation: Notation,
    ) -> Result<()> {
        // A user may be allowed to write the keys, but not to read them.
        let RangeRequest { prefix, start_key, end_key, .. } = part.destination();
        let range = ScanRequest { prefix, start_key, end_key, ..ScanRequest::default() };
        let preview = Preview::of_keys(client, range).await.unwrap_or_default();
        if preview.is_empty() {
            return Ok(());
        }

        let keys = preview.amount(preview.found, "existing key", "existing keys");
        let action = format!(
            "overwrite any of {keys}{} that the backup has",
            selection::describe(&part.to, part, notation)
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

    /// Explains a result that the user may not expect. Fails if the source has none of the selected
    /// keys, because the newest data may already include the mistake that the user wants to undo.
    fn check_result(
        &self,
        source: &str,
        report: &RestoreReport,
        part: Option<&PrefixRestore>,
        notation: Notation,
    ) -> Result<()> {
        if report.keys + report.kept + report.unchanged + report.leased + report.elapsed == 0 {
            let selected = part.map(|it| selection::describe(&it.prefix, it, notation));
            let selected = selected.unwrap_or_default();
            let hint = if notation == Notation::Native && !selected.is_ascii() {
                "; in etcd mode, pass a UTF-8 prefix as --etcd-prefix"
            } else {
                ""
            };
            let message = format!(
                "the {source} has no keys{selected}; if they were deleted before it was made, choose an earlier one with --name or --at (see `kvstore events` and `kvstore backup list`){hint}"
            );

            let is_expected =
                self.confirmation.dry_run || self.existing == ConflictPolicyArg::Exact;
            if !selected.is_empty() && !is_expected {
                return Err(Error::Failed(format!("FAILED_PRECONDITION: {message}")));
            }
            print_message(&format!("warning: {message}"));
        } else if report.keys + report.deleted + report.unchanged == 0 {
            print_message(&format!(
                "warning: no key is restored, because every selected key of the {source} exists, is leased or has expired"
            ));
        }

        if report.elapsed > 0 {
            let keys = count(report.elapsed, "key", "keys");
            print_message(&if self.pause_ttls {
                format!("this restore revives {keys} whose TTL has elapsed since the {source}")
            } else {
                format!(
                    "skipped {keys} whose TTL has elapsed since the {source}; --pause-ttls restores such keys"
                )
            });
        }
        Ok(())
    }
}
