//! `backup`: makes, lists, checks, restores and removes backups of a cluster. Copies of one node
//! are checked and restored on the machine that has them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Subcommand, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};

use super::args::{ConfigArgs, Connection, OutputArgs, seconds};
use super::error::{Error, Result};
use super::output::{Output, age, count, say, size, whole};
use crate::backup::{
    self, BackupListing, BackupManifest, BackupTarget, ConflictPolicy, Key, Manifest,
    PrefixRestore, PruneSummary, VerifiedBackup, VerifyReport,
};
use crate::cluster::RetentionPolicy;
use crate::proto::admin::{
    BackupSchedule, CreateBackupRequest, GetClusterSettingsRequest, UpdateClusterSettingsRequest,
};
use crate::server;
use crate::util::time::{Clock as _, SystemClock};

/// `kvstore backup ...`.
#[derive(Subcommand)]
pub(super) enum Command {
    /// Back up the whole cluster, while it runs, into a directory of this machine or a bucket
    #[command(after_help = CREATE_HELP)]
    Create {
        /// Directory, or address s3://, gs:// or az://, for this backup and all others of the
        /// cluster; absent: a node copies its own data below its kvstore.backup.dir
        place: Option<String>,
        /// Name of the backup; absent: the time
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        form: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// List the backups in a directory or bucket
    List {
        /// Directory or address that was given to `backup create`
        place: String,
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        form: OutputArgs,
    },
    /// Check that all files of the backups are there; exit code 1 when something is missing or
    /// damaged
    Verify {
        /// Directory or address that was given to `backup create`, or a copy of one node
        place: String,
        /// Only this backup
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        /// Read every byte; copies of one node are always read whole
        #[arg(long)]
        deep: bool,
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        form: OutputArgs,
    },
    /// Fill an empty cluster with a backup, or bring some keys back into a running one
    #[command(after_help = RESTORE_HELP)]
    Restore(Box<Restore>),
    /// Remove old backups, and files that no other backup needs
    #[command(after_help = PRUNE_HELP)]
    Prune(Prune),
    /// Have the cluster back itself up, or show when it does
    #[command(after_help = SCHEDULE_HELP)]
    Schedule(Schedule),
}

/// The key of encrypted backups.
#[derive(clap::Args)]
pub(super) struct KeyArgs {
    /// File with 32 random bytes that encrypt the backups; without it nobody can read them again
    #[arg(long, env = "KVSTORE_BACKUP_KEY_FILE", value_name = "FILE")]
    key_file: Option<PathBuf>,
}

impl KeyArgs {
    async fn open(&self, place: &str) -> Result<BackupTarget> {
        let key = self.key_file.as_deref().map(Key::read).transpose()?;
        Ok(BackupTarget::open(place, key).await?)
    }
}

/// The backups to keep.
#[derive(clap::Args)]
pub(super) struct KeepArgs {
    /// Keep the newest N backups
    #[arg(long = "keep-last", value_name = "N", default_value_t, hide_default_value = true)]
    last: u32,
    /// Keep the newest backup of each of the last N hours that have any
    #[arg(long = "keep-hourly", value_name = "N", default_value_t, hide_default_value = true)]
    hourly: u32,
    /// Keep the newest backup of each of the last N days that have any
    #[arg(long = "keep-daily", value_name = "N", default_value_t, hide_default_value = true)]
    daily: u32,
    /// Keep the newest backup of each of the last N weeks that have any
    #[arg(long = "keep-weekly", value_name = "N", default_value_t, hide_default_value = true)]
    weekly: u32,
}

/// `kvstore backup prune`.
#[derive(clap::Args)]
pub(super) struct Prune {
    /// Directory or address that was given to `backup create`
    place: String,
    #[command(flatten)]
    keep: KeepArgs,
    /// Tell what would be removed, and remove nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    key: KeyArgs,
    #[command(flatten)]
    form: OutputArgs,
}

/// `kvstore backup schedule`.
#[derive(clap::Args)]
pub(super) struct Schedule {
    /// Time from one backup to the next, counted from midnight UTC: 15m, 1h, 7d; 0: make none any
    /// more
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    every: Option<u32>,
    #[command(flatten)]
    keep: KeepArgs,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

const SCHEDULE_HELP: &str = "Without --every it shows the schedule. One node makes the backups for all, into the place that its
kvstore.backup.url names. All backups stay without a --keep option.";

const PRUNE_HELP: &str = "A backup stays if any rule keeps it. The rules go for each cluster in the place. Hours, days and
weeks are those of UTC. Files stay while another command makes a backup; the next prune removes them.
Files that kvstore did not write are never removed.";

const CREATE_HELP: &str =
    "Every backup is complete. Only what is not in the place yet is sent and stored.

Credentials of a bucket come from the environment: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY,
GOOGLE_APPLICATION_CREDENTIALS, or AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY.";

const RESTORE_HELP: &str =
    "Everything is read and checked before the first key is written. An interrupted restore goes on
where it stopped when the same command is given again; until then the cluster serves nobody.

A copy of one node, as `kvstore backup create` without a directory makes it, goes into the empty data
directory of a node that does not run. The settings of that node are for this case only.";

/// `kvstore backup restore`.
#[derive(clap::Args)]
pub(super) struct Restore {
    /// Directory or address that was given to `backup create`, or a copy of one node
    place: String,
    /// Name of the backup; absent: the newest
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Only keys that begin with this text, into a cluster that may hold others
    #[arg(long, value_name = "TEXT", group = "part")]
    prefix: Option<String>,
    /// Like --prefix, for every key of the backup
    #[arg(long, group = "part")]
    all: bool,
    /// The beginning that these keys get instead
    #[arg(long, value_name = "TEXT", requires = "part")]
    to: Option<String>,
    /// How to treat keys that are there already
    #[arg(long, value_name = "HOW", default_value = "refuse", requires = "part")]
    existing: ConflictPolicyArg,
    /// Open a cluster that waits for the rest of this backup, without any of its keys
    #[arg(long, conflicts_with = "part")]
    give_up: bool,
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
#[derive(Debug, Clone, Copy, ValueEnum)]
enum ConflictPolicyArg {
    /// Write nothing if there is any
    Refuse,
    /// Leave them as they are
    Keep,
    /// Give them the values of the backup
    Replace,
}

impl From<ConflictPolicyArg> for ConflictPolicy {
    fn from(how: ConflictPolicyArg) -> Self {
        match how {
            ConflictPolicyArg::Refuse => Self::Refuse,
            ConflictPolicyArg::Keep => Self::Keep,
            ConflictPolicyArg::Replace => Self::Replace,
        }
    }
}

impl Command {
    pub(super) fn run(self, output: &mut Output) -> Result<()> {
        match self {
            Self::Create { place: None, key, .. } if key.key_file.is_some() => Err(Error::Usage(
                "a copy of one node is not encrypted; name a directory or bucket, or leave the key file out".into(),
            )),
            Self::Create { place: None, name, form, connection, .. } => {
                super::block_on(create_copy(name, &form, &connection, output))
            }
            Self::Create { place: Some(place), name, key, form, connection } => {
                super::block_on(async {
                    create(&key.open(&place).await?, name, &form, &connection, output).await
                })
            }
            Self::List { place, key, form } => {
                super::block_on(async { list(&key.open(&place).await?, &form, output).await })
            }
            Self::Verify { place, form, .. } if backup::is_copy(Path::new(&place)) => {
                let manifest = backup::verify(Path::new(&place))?;
                let said = format!("{place} is whole: {}", summary(&manifest));
                form.done(output, &said, &object(&manifest))
            }
            Self::Verify { place, name, deep, key, form } => super::block_on(async {
                verify(&key.open(&place).await?, name, deep, &form, output).await
            }),
            Self::Restore(restore) if backup::is_copy(Path::new(&restore.place)) => {
                if restore.prefix.is_some() || restore.give_up || restore.name.is_some() {
                    return Err(Error::Usage(format!(
                        "{} is a copy of one node, which is restored whole: leave out --prefix, --name and --give-up",
                        restore.place
                    )));
                }
                let loaded = restore.config.load()?;
                let manifest = server::restore(Path::new(&restore.place), &loaded.config)?;
                let directory = loaded.config.storage.data_dir.display();
                let said = format!("restored into {directory}: {}", summary(&manifest));
                restore.form.done(output, &said, &object(&manifest))
            }
            Self::Restore(restore) => super::block_on(restore.run(output)),
            Self::Prune(prune) => super::block_on(prune.run(output)),
            Self::Schedule(schedule) => super::block_on(schedule.run(output)),
        }
    }
}

/// A bar on standard error, if that is a terminal.
struct Bar(ProgressBar);

impl Bar {
    fn of_bytes() -> Arc<Self> {
        Self::new("{msg} {bar:32} {bytes}/{total_bytes} {bytes_per_sec} {eta} left")
    }

    fn of_keys() -> Arc<Self> {
        Self::new("{msg} {bar:32} {human_pos}/{human_len} keys {per_sec} {eta} left")
    }

    fn new(form: &str) -> Arc<Self> {
        let form = ProgressStyle::with_template(form).expect("the templates above are well formed");
        Arc::new(Self(ProgressBar::new(0).with_style(form)))
    }
}

impl backup::Progress for Bar {
    fn begin(&self, total: u64) {
        self.0.reset();
        self.0.set_length(total);
    }

    fn advance(&self, done: u64) {
        self.0.inc(done);
    }

    fn warn(&self, message: &str) {
        self.0.suspend(|| say(message));
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

async fn create(
    place: &BackupTarget,
    name: Option<String>,
    form: &OutputArgs,
    connection: &Connection,
    output: &mut Output,
) -> Result<()> {
    let bar = Bar::of_bytes();
    let added = backup::create(&connection.client(), place, name, &*bar).await?;
    drop(bar);
    let contents = &added.contents;
    let keys = count(contents.keys(), "key", "keys");
    let (all, new) = (size(contents.bytes()), size(added.new_bytes));
    let said = format!("{}: {keys}, {all}, of these {new} new", added.name);
    let mut object = listed(&added.name, contents);
    object["newBytes"] = added.new_bytes.into();
    object["newFiles"] = added.new_files.into();
    form.done(output, &said, &object)?;
    if !contents.consistent {
        output.finish()?;
        say("the shards are not from one moment: their leaders changed while the backup was made");
    }
    Ok(())
}

/// Has a node copy its own data.
async fn create_copy(
    name: Option<String>,
    form: &OutputArgs,
    connection: &Connection,
    output: &mut Output,
) -> Result<()> {
    let made = connection.client().create_backup(CreateBackupRequest { name }).await?;
    let (bytes, keys) = (whole(made.bytes), whole(made.keys));
    let said = format!("{}: {keys} keys, {} files, {}", made.path, made.files, size(bytes));
    let object = json!({ "path": made.path, "keys": keys, "files": made.files, "bytes": bytes });
    form.done(output, &said, &object)
}

async fn list(place: &BackupTarget, form: &OutputArgs, output: &mut Output) -> Result<()> {
    let found = backup::list(place).await?;
    let mut rows =
        vec![["NAME", "AGE", "KEYS", "SIZE", "CLUSTER", "ONE MOMENT"].map(str::to_owned).to_vec()];
    for BackupListing { name, contents } in &found {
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
                    contents.keys().to_string(),
                    size(contents.bytes()),
                    cluster.split('-').next().unwrap_or_default().to_owned(),
                    if contents.consistent { "yes" } else { "no" }.to_owned(),
                ]);
            }
            Err(error) => {
                output.finish()?;
                say(&error.to_string());
            }
        }
    }
    if !form.is_json() {
        output.table(&rows)?;
    }
    if found.iter().all(|found| found.contents.is_ok()) { Ok(()) } else { Err(Error::Told) }
}

fn listed(name: &str, contents: &BackupManifest) -> Value {
    json!({
        "name": name,
        "cluster": contents.cluster,
        "madeMs": contents.made_ms,
        "keys": contents.keys(),
        "bytes": contents.bytes(),
        "shards": contents.shards.len(),
        "consistent": contents.consistent,
    })
}

async fn verify(
    place: &BackupTarget,
    name: Option<String>,
    deep: bool,
    form: &OutputArgs,
    output: &mut Output,
) -> Result<()> {
    let names = match name {
        Some(name) => vec![name],
        None => backup::list(place).await?.into_iter().map(|found| found.name).collect(),
    };
    if names.is_empty() {
        return Err(Error::Failed(format!(
            "FAILED_PRECONDITION: {} has no backups",
            place.show("")
        )));
    }
    let bar = Bar::of_bytes();
    let checked = backup::check(place, &names, deep, &*bar).await?;
    drop(bar);
    let VerifyReport { backups, files, bytes, damage } = &checked;
    if form.is_json() {
        output.json(&serde_json::to_value(&checked).expect("texts and numbers are JSON"))?;
    } else {
        let checked = format!(
            "{}, {}, {}",
            count(*backups, "backup", "backups"),
            count(*files, "file", "files"),
            size(*bytes)
        );
        let how = if deep { "every byte is right" } else { "all files are there" };
        let verdict = if damage.is_empty() { how } else { "damaged" };
        output.line(&format!("{checked}: {verdict}"))?;
        output.finish()?;
        for damage in damage {
            let backups: Vec<_> = damage.backups.iter().map(String::as_str).collect();
            say(&format!("CORRUPTION: {}; it belongs to {}", damage.what, backups.join(", ")));
        }
        if !damage.is_empty() {
            say(
                "remove the damaged files and make a backup: until then, new backups count on them",
            );
        }
    }
    if damage.is_empty() { Ok(()) } else { Err(Error::Told) }
}

impl Restore {
    async fn run(self, output: &mut Output) -> Result<()> {
        let Self { place, name, prefix, to, existing, give_up, key, form, connection, .. } = self;
        let prefix = prefix.or(self.all.then(String::new));
        let place = key.open(&place).await?;
        // The tables of all shards are open at a time.
        server::raise_open_files();
        let bar = Bar::of_bytes();
        bar.0.set_message("checking");
        let name = match name {
            Some(name) => name,
            None => backup::newest(&place).await?,
        };
        let prepared = Arc::new(VerifiedBackup::open(&place, &name, &*bar).await?);
        drop(bar);
        let client = connection.client();
        let name = prepared.name.clone();
        if give_up {
            backup::give_up(&client, &prepared).await?;
            let said = format!("the cluster serves, without the keys of {name}");
            return form.done(output, &said, &json!({ "name": name, "gaveUp": true }));
        }
        let bar = Bar::of_keys();
        bar.0.set_message("restoring");
        let hears = Arc::clone(&bar) as Arc<dyn backup::Progress>;
        let restored = match prefix {
            None => backup::restore(&client, prepared, hears).await?,
            Some(prefix) => {
                let to = to.unwrap_or_else(|| prefix.clone());
                let part = PrefixRestore { prefix, to, existing: existing.into() };
                backup::restore_part(&client, prepared, part, hears).await?
            }
        };
        drop(bar);
        let kept =
            if restored.kept == 0 { String::new() } else { format!(", kept {}", restored.kept) };
        let said = format!("{name}: restored {}{kept}", count(restored.keys, "key", "keys"));
        let object = json!({ "name": name, "keys": restored.keys, "kept": restored.kept });
        form.done(output, &said, &object)
    }
}

impl Prune {
    async fn run(self, output: &mut Output) -> Result<()> {
        let keep = RetentionPolicy {
            last: self.keep.last,
            hourly: self.keep.hourly,
            daily: self.keep.daily,
            weekly: self.keep.weekly,
        };
        let place = self.key.open(&self.place).await?;
        let pruned = backup::prune(&place, keep, self.dry_run).await?;
        let PruneSummary { kept, removed, files, bytes, postponed } = &pruned;
        if self.form.is_json() {
            return output
                .json(&serde_json::to_value(&pruned).expect("texts and numbers are JSON"));
        }
        let remove = if self.dry_run { "would remove" } else { "removed" };
        for name in removed {
            output.line(&format!("{remove} {name}"))?;
        }
        let backups = count(removed.len() as u64, "backup", "backups");
        let files = count(*files, "file", "files");
        let kept = kept.len();
        output.line(&format!("{remove} {backups} and {files}, {}; kept {kept}", size(*bytes)))?;
        if *postponed {
            output.finish()?;
            say(
                "files stay for the next prune: somebody makes a backup, or was interrupted within 30 minutes",
            );
        }
        Ok(())
    }
}

impl Schedule {
    async fn run(self, output: &mut Output) -> Result<()> {
        let client = self.connection.client();
        let KeepArgs { last, hourly, daily, weekly } = self.keep;
        let settings = if let Some(every_seconds) = self.every {
            let backups = Some(BackupSchedule {
                every_seconds,
                keep_last: last,
                keep_hourly: hourly,
                keep_daily: daily,
                keep_weekly: weekly,
            });
            let change = UpdateClusterSettingsRequest { backups, ..Default::default() };
            client.update_cluster_settings(change).await?.settings
        } else {
            client.get_cluster_settings(GetClusterSettingsRequest {}).await?.settings
        };
        let schedule = settings.unwrap_or_default().backups.unwrap_or_default();
        let kept = [
            ("last", schedule.keep_last),
            ("hourly", schedule.keep_hourly),
            ("daily", schedule.keep_daily),
            ("weekly", schedule.keep_weekly),
        ];
        let object =
            json!({ "everySeconds": schedule.every_seconds, "keep": BTreeMap::from(kept) });
        if schedule.every_seconds == 0 {
            return self.form.done(output, "the cluster makes no backups by itself", &object);
        }
        let rules = kept.iter().filter(|(_, number)| *number > 0);
        let rules: Vec<_> = rules.map(|(rule, number)| format!("{rule} {number}")).collect();
        let rules = if rules.is_empty() { "all".to_owned() } else { rules.join(", ") };
        let every = age(f64::from(schedule.every_seconds));
        self.form.done(output, &format!("a backup every {every}; kept: {rules}"), &object)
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
