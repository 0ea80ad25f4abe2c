//! `backup`: creates, lists, verifies, restores and prunes cluster backups. Single-node copies are
//! verified and restored offline, on the machine that stores them.

mod metadata;
pub(super) mod points;
mod restore;
mod retention;
mod schedule;

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use kvstore_backup::points::check_points;
use kvstore_backup::{
    self as backup, BackupListing, BackupManifest, BackupTarget, Consistency, Key, Manifest,
    PruneSummary, Retention, VerifyReport,
};
use kvstore_core::cluster::RetentionPolicy;
use kvstore_core::error::Reason;
use kvstore_net::Client;
use kvstore_net::proto::admin::CreateBackupRequest;
use kvstore_storage::util::time::{Clock as _, SystemClock};
use kvstore_tools::args::{Connection, OutputArgs, period_or_zero};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, age, count, print_message, size, to_count};
use kvstore_tools::progress::Bar;
use serde_json::{Value, json};
use uuid::Uuid;

use self::restore::{RESTORE_HELP, Restore};
use self::schedule::{SCHEDULE_HELP, Schedule};
use super::confirmation::ConfirmationArgs;

/// `kvstore backup ...`.
#[derive(Subcommand)]
pub(super) enum Command {
    /// Back up the running cluster to a local directory or a bucket
    #[command(after_help = CREATE_HELP)]
    Create {
        /// Directory or s3://, gs:// or az:// URL that holds the cluster's backups. If omitted, one
        /// node copies its own data into its kvstore.backup.dir
        place: Option<String>,
        /// Name of the backup; defaults to the current time
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        /// If no point-in-time snapshot can be taken, capture each shard at a different time instead
        /// of failing
        #[arg(long, requires = "place")]
        allow_inconsistent: bool,
        /// Back up without --key-file although the nodes encrypt their data
        #[arg(long, requires = "place")]
        allow_plaintext: bool,
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        form: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// List the backups and restorable periods in a directory or bucket
    List {
        /// Directory or URL that was given to `backup create`
        place: String,
        /// List only the periods that `restore --at` can restore; JSON output needs this option to
        /// show them
        #[arg(long)]
        windows: bool,
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        form: OutputArgs,
    },
    /// Check backups and restore points for missing or corrupt files
    ///
    /// Reads every file, and exits with code 1 if one is missing, corrupt or unreadable.
    Verify {
        /// Directory or URL that was given to `backup create`, or a single-node copy
        place: String,
        /// Verify only this backup, and no restore points
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        /// Read and verify all file contents, which is the default
        #[arg(long)]
        deep: bool,
        /// Check only that the files exist with the right sizes, which does not detect corruption
        #[arg(long, conflicts_with = "deep")]
        quick: bool,
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        form: OutputArgs,
    },
    /// Restore an empty cluster, or selected keys, from a backup or a point in time
    #[command(after_help = RESTORE_HELP)]
    Restore(Box<Restore>),
    /// Delete old backups and files that are no longer referenced
    #[command(after_help = PRUNE_HELP)]
    Prune(Prune),
    /// Show or set the schedule of automatic backups
    #[command(after_help = SCHEDULE_HELP)]
    Schedule(Schedule),
}

/// The encryption key option.
#[derive(clap::Args)]
pub(super) struct KeyArgs {
    /// File with a key of 32 random bytes that encrypts the backups. They cannot be restored
    /// without it
    #[arg(long, env = "KVSTORE_BACKUP_KEY_FILE", value_name = "FILE")]
    key_file: Option<PathBuf>,
}

impl KeyArgs {
    async fn open(&self, place: &str) -> Result<BackupTarget> {
        let key = self.key_file.as_deref().map(Key::read).transpose()?;
        if let Some(weakness) =
            self.key_file.as_deref().and_then(kvstore_encryption::key_file_weakness)
        {
            print_message(&format!("warning: {weakness}"));
        }

        Ok(BackupTarget::open(place, key).await?)
    }

    fn verify_copy(&self, path: &Path) -> Result<backup::Manifest> {
        let key_file = self.key_file.as_ref().filter(|_| backup::is_encrypted_copy(path));
        let key_file = key_file.map(|file| file.display().to_string());
        let fs = super::engine::decrypt(key_file.as_slice(), &[path.to_owned()])?;
        Ok(backup::verify_copy(&fs, path)?)
    }
}

/// Retention policy options.
#[derive(clap::Args)]
pub(super) struct KeepArgs {
    /// Keep the newest N backups
    #[arg(long = "keep-last", value_name = "N")]
    last: Option<u32>,
    /// Keep the newest backup from each of the last N hours that have a backup
    #[arg(long = "keep-hourly", value_name = "N")]
    hourly: Option<u32>,
    /// Keep the newest backup from each of the last N days that have a backup
    #[arg(long = "keep-daily", value_name = "N")]
    daily: Option<u32>,
    /// Keep the newest backup from each of the last N weeks that have a backup
    #[arg(long = "keep-weekly", value_name = "N")]
    weekly: Option<u32>,
}

/// `kvstore backup prune`.
#[derive(clap::Args)]
pub(super) struct Prune {
    /// Directory or URL that was given to `backup create`
    place: String,
    #[command(flatten)]
    keep: KeepArgs,
    /// Keep only this period of restore points, such as 12h or 7d; 0 deletes all. By default, all
    /// are kept
    #[arg(long, value_name = "TIME", value_parser = period_or_zero)]
    keep_points: Option<u32>,
    /// Delete only backups of this cluster; give its id as `backup list` shows it
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
    #[command(flatten)]
    confirmation: ConfirmationArgs,
    #[command(flatten)]
    key: KeyArgs,
    #[command(flatten)]
    form: OutputArgs,
}

const INCONSISTENT: &str = "the backup is not a point-in-time snapshot: its shards were captured at different times, so it may contain only part of a transaction";

const PRUNE_HELP: &str = "A backup is kept if any rule selects it, or if a restore point needs it. Unlike a schedule, this command
also deletes manual backups. The rules apply separately to each cluster in the location, unless you
select one with --cluster.
Hours, days and weeks are in UTC. While a backup is running, unreferenced files are left for the
next prune. Files that kvstore did not write are never removed.";

const CREATE_HELP: &str =
    "Backups are incremental: only new files are transferred, but each backup can be restored on its own.

Bucket credentials are read from the environment: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY,
GOOGLE_APPLICATION_CREDENTIALS, or AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY.
To use the identity of a pod or machine, name its metadata server in AWS_METADATA_ENDPOINT,
GCE_METADATA_HOST or AZURE_MSI_ENDPOINT.";

impl Command {
    pub(super) fn run(self, output: &mut Output) -> Result<()> {
        match self {
            Self::Create { place: None, key, .. } if key.key_file.is_some() => Err(Error::Usage(
                "a single-node copy is not encrypted with a backup key, but like the node's data; specify a directory or bucket, or omit the key file".into(),
            )),
            Self::Create { place: None, name, form, connection, .. } => {
                super::block_on(create_copy(name, &form, &connection, output))
            }
            Self::Create { allow_plaintext: true, key, .. } if key.key_file.is_some() => Err(Error::Usage(
                "--allow-plaintext would have no effect: the key file encrypts the backup".into(),
            )),
            Self::Create { place: Some(place), name, allow_inconsistent, allow_plaintext, key, form, connection } => {
                let consistency =
                    if allow_inconsistent { Consistency::Preferred } else { Consistency::Required };
                super::block_on(async {
                    let place = key.open(&place).await?;
                    if key.key_file.is_none() && !allow_plaintext {
                        check_unencrypted(&connection.client()).await?;
                    }
                    create(&place, name, consistency, &form, &connection, output).await
                })
            }
            Self::List { place, windows: true, key, form } => super::block_on(async {
                let indexes = points::list_indexes(&key.open(&place).await?).await?;
                points::list_windows(&indexes, &form, output)
            }),
            Self::List { place, key, form, .. } => {
                super::block_on(async { list(&key.open(&place).await?, &form, output).await })
            }
            Self::Verify { place, name, quick, key, form, .. } if backup::is_copy(Path::new(&place)) => {
                if quick || name.is_some() {
                    return Err(Error::Usage(format!(
                        "{place} is a single-node copy, which is always verified in full; omit --quick and --name"
                    )));
                }
                let manifest = key.verify_copy(Path::new(&place))?;
                let said = format!("the backup in {place} is intact: {}", summary(&manifest));
                form.done(output, &said, &object(&manifest))
            }
            Self::Verify { place, name, quick, key, form, .. } => super::block_on(async {
                verify(&key.open(&place).await?, name, !quick, &form, output).await
            }),
            Self::Restore(restore) => restore.run(output),
            Self::Prune(prune) => super::block_on(prune.run(output)),
            Self::Schedule(schedule) => super::block_on(schedule.run(output)),
        }
    }
}

/// True if a command whose arguments already state the intent to delete should still ask.
fn is_interactive(confirmation: &ConfirmationArgs) -> bool {
    let has_terminal = io::stdin().is_terminal() && io::stderr().is_terminal();
    has_terminal && !confirmation.yes && !confirmation.dry_run
}

/// Fails if a node encrypts its data, which a backup without a key would expose.
async fn check_unencrypted(client: &Client) -> Result<()> {
    let nodes = super::encryption::request(client).await?.unwrap_or_default().nodes;
    let Some(node) = nodes.iter().find(|node| super::encryption::encrypts(node)) else {
        return Ok(());
    };
    Err(Error::Failed(format!(
        "FAILED_PRECONDITION: {} encrypts its data, but the backup would be plaintext; add --key-file FILE (`head -c 32 /dev/urandom > FILE` creates a key), or --allow-plaintext",
        node.node
    )))
}

async fn create(
    place: &BackupTarget,
    name: Option<String>,
    consistency: Consistency,
    form: &OutputArgs,
    connection: &Connection,
    output: &mut Output,
) -> Result<()> {
    let bar = Bar::of_bytes();
    let added = backup::create_with(&connection.client(), place, name, consistency, &*bar).await?;
    drop(bar);

    let contents = &added.contents;
    let keys = count(contents.keys(), "key", "keys");
    let (all, new) = (size(contents.bytes()), size(added.new_bytes));
    let mut said = format!("{}: about {keys}, {all}, of which {new} are new", added.name);
    if added.new_bytes < contents.bytes() {
        said.push_str("; reused files were sampled, and `backup verify` checks all");
    }

    let mut object = listed(&added.name, contents);
    object["newBytes"] = added.new_bytes.into();
    object["newFiles"] = added.new_files.into();
    form.done(output, &said, &object)?;

    if !contents.consistent {
        output.finish()?;
        print_message(INCONSISTENT);
    }
    Ok(())
}

/// Requests a single-node copy, which the node writes to its own disk.
async fn create_copy(
    name: Option<String>,
    form: &OutputArgs,
    connection: &Connection,
    output: &mut Output,
) -> Result<()> {
    let made = connection.client().create_backup(CreateBackupRequest { name }).await?;
    let (bytes, keys) = (to_count(made.bytes), to_count(made.keys));
    let said = format!("{}: about {keys} keys, {} files, {}", made.path, made.files, size(bytes));
    let object = json!({ "path": made.path, "keys": keys, "files": made.files, "bytes": bytes });
    form.done(output, &said, &object)
}

async fn list(place: &BackupTarget, form: &OutputArgs, output: &mut Output) -> Result<()> {
    let found = backup::list(place).await?;
    let mut rows =
        vec![["NAME", "AGE", "KEYS", "SIZE", "CLUSTER", "ONE MOMENT"].map(str::to_owned).to_vec()];
    for BackupListing { name, contents, .. } in &found {
        match contents {
            Ok(contents) if form.is_json() => output.json(&listed(name, contents))?,
            Ok(contents) => {
                let passed = SystemClock.now().as_millis().saturating_sub(contents.made_ms);
                #[expect(clippy::cast_precision_loss, reason = "an age is shown in few digits")]
                let passed = age(passed as f64 / 1_000.0);
                let cluster = contents.cluster.to_string();
                rows.push(vec![
                    name.clone(),
                    passed,
                    format!("~{}", contents.keys()),
                    size(contents.bytes()),
                    cluster.split('-').next().unwrap_or_default().to_owned(),
                    if contents.consistent { "yes" } else { "no" }.to_owned(),
                ]);
            }
            Err(error) => {
                output.finish()?;
                print_message(&error.to_string());
            }
        }
    }
    if !form.is_json() {
        output.table(&rows)?;

        let indexes = points::list_indexes(place).await?;
        if !indexes.is_empty() {
            output.line("")?;
            points::list_windows(&indexes, form, output)?;
        }
    }
    if found.iter().all(|found| found.contents.is_ok()) {
        Ok(())
    } else {
        Err(Error::AlreadyReported)
    }
}

fn listed(name: &str, contents: &BackupManifest) -> Value {
    let mut object = json!({
        "name": name,
        "cluster": contents.cluster,
        "madeMs": contents.made_ms,
        "keys": contents.keys(),
        "bytes": contents.bytes(),
        "shards": contents.shards.len(),
        "consistent": contents.consistent,
    });
    if contents.is_etcd_mode() {
        object["etcd"] = true.into();
    }
    object
}

async fn verify(
    place: &BackupTarget,
    name: Option<String>,
    deep: bool,
    form: &OutputArgs,
    output: &mut Output,
) -> Result<()> {
    let names = match &name {
        Some(name) => vec![name.clone()],
        None => backup::list(place).await?.into_iter().map(|found| found.name).collect(),
    };
    if names.is_empty() {
        return Err(Error::Failed(format!(
            "FAILED_PRECONDITION: {} has no backups",
            place.show("")
        )));
    }
    let bar = Bar::of_bytes();
    let mut checked = backup::check(place, &names, deep, &*bar).await?;
    let points = match name {
        Some(_) => 0,
        None => check_points(place, deep, &mut checked, &*bar).await?,
    };
    drop(bar);

    let VerifyReport { backups, files, bytes, damage, unreadable } = &checked;
    if form.is_json() {
        let mut object = json!(checked);
        object["points"] = points.into();
        output.json(&object)?;
    } else {
        let has_points = points > 0;
        let points = match points {
            0 => String::new(),
            points => format!(", {}", count(points, "restore point", "restore points")),
        };
        let checked = format!(
            "{}{points}, {}, {}",
            count(*backups, "backup", "backups"),
            count(*files, "file", "files"),
            size(*bytes)
        );
        let verdict = match (damage.is_empty(), unreadable.is_empty(), deep) {
            (false, ..) => "damaged",
            (true, false, _) => "not verified, because some files cannot be read",
            (true, true, true) => "contents verified",
            (true, true, false) => "all files are present; omit --quick to verify their contents",
        };
        output.line(&format!("{checked}: {verdict}"))?;
        output.finish()?;
        for (label, files) in [("FAILED_PRECONDITION", unreadable), ("CORRUPTION", damage)] {
            for file in files {
                let backups: Vec<_> = file.backups.iter().map(String::as_str).collect();
                let backups = backups.join(", ");
                print_message(&format!("{label}: {}; affected backups: {backups}", file.what));
            }
        }
        if !damage.is_empty() {
            print_message(
                "remove the corrupt files and create a new backup, which uploads those that the cluster still has; a backup that is still affected afterwards cannot be repaired, so remove its backups/NAME.json",
            );
            if has_points {
                print_message(
                    "create it with `kvstore backup schedule --now`, because restore points are based only on backups that the nodes run",
                );
            }
        }
    }
    if damage.is_empty() && unreadable.is_empty() { Ok(()) } else { Err(Error::AlreadyReported) }
}

impl Prune {
    /// Resolves `--cluster`. Without that option, warns if the prune covers several clusters.
    async fn selected_cluster(&self, place: &BackupTarget) -> Result<Option<Uuid>> {
        let backups = backup::list(place).await?;
        let mut clusters: BTreeSet<_> =
            backups.iter().filter_map(|it| Some(it.contents.as_ref().ok()?.cluster)).collect();

        let Some(prefix) = &self.cluster else {
            if clusters.len() > 1 {
                print_message(&format!(
                    "the rules apply to each of the {} clusters in this location; select one with --cluster",
                    clusters.len()
                ));
            }
            return Ok(None);
        };

        clusters.retain(|id| id.to_string().starts_with(prefix));
        if clusters.len() != 1 {
            let message = format!(
                "--cluster {prefix:?} matches {} clusters in this location, but must match one; see `kvstore backup list`",
                clusters.len()
            );
            return Err(kvstore_core::error::Error::new(Reason::InvalidRequest, message).into());
        }
        Ok(clusters.pop_first())
    }

    /// Confirms the removal of backups and restore points. Unreferenced files are no loss.
    async fn confirm(
        &self,
        place: &BackupTarget,
        cluster: Option<Uuid>,
        keep: Retention,
    ) -> Result<()> {
        let plan = backup::prune_cluster(place, cluster, keep, true).await?;
        let backups = plan.summary.removed.len() as u64;
        if backups + plan.removed_points == 0 {
            return Ok(());
        }

        let action = format!(
            "remove {} and {}, and keep {}",
            count(backups, "backup", "backups"),
            count(plan.removed_points, "restore point", "restore points"),
            count(plan.summary.kept.len() as u64, "backup", "backups")
        );
        self.confirmation.confirm(&action)
    }

    async fn run(self, output: &mut Output) -> Result<()> {
        let keep = RetentionPolicy {
            last: self.keep.last.unwrap_or_default(),
            hourly: self.keep.hourly.unwrap_or_default(),
            daily: self.keep.daily.unwrap_or_default(),
            weekly: self.keep.weekly.unwrap_or_default(),
        };
        let points = self.keep_points.map(|seconds| Duration::from_secs(seconds.into()));
        let keep = Retention { backups: keep, points, is_schedule: false };

        let place = self.key.open(&self.place).await?;
        let cluster = self.selected_cluster(&place).await?;
        let dry_run = self.confirmation.dry_run;
        if is_interactive(&self.confirmation) {
            self.confirm(&place, cluster, keep).await?;
        }

        let pruned = backup::prune_cluster(&place, cluster, keep, dry_run).await?;
        let PruneSummary { kept, removed, files, bytes, postponed } = &pruned.summary;
        if self.form.is_json() {
            return output.json(
                &serde_json::to_value(&pruned).expect("strings and numbers serialize to JSON"),
            );
        }
        let remove = if dry_run { "would remove" } else { "removed" };
        for name in removed {
            output.line(&format!("{remove} {name}"))?;
        }
        if pruned.removed_points > 0 {
            let points = count(pruned.removed_points, "restore point", "restore points");
            output.line(&format!("{remove} {points}"))?;
        }
        let backups = count(removed.len() as u64, "backup", "backups");
        let files = count(*files, "file", "files");
        let kept = kept.len();
        output.line(&format!("{remove} {backups} and {files}, {}; kept {kept}", size(*bytes)))?;
        if *postponed {
            output.finish()?;
            print_message(
                "unreferenced files are kept until the next prune, because a backup is running or was interrupted in the last 30 minutes",
            );
        }
        Ok(())
    }
}

fn summary(manifest: &Manifest) -> String {
    let (files, bytes) = (manifest.files(), size(manifest.bytes()));
    let Manifest { node, engine, shards, .. } = manifest;
    format!("{files} files, {bytes}, {shards} shards of {node} on {engine}")
}

fn object(manifest: &Manifest) -> serde_json::Value {
    json!({
        "node": manifest.node,
        "engine": manifest.engine,
        "shards": manifest.shards,
        "files": manifest.files(),
        "bytes": manifest.bytes(),
    })
}
