//! `engine`: offline, read-only inspection of a stopped node's files.

mod dump;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Subcommand;
use kvstore_core::error::Reason;
use kvstore_db::node::held;
use kvstore_db::raft::log::ClosedLog;
use kvstore_db::raft::state::{CatchUpReport, catch_up};
use kvstore_db::raft::types::{GroupId, ReplicaId};
use kvstore_encryption::Keyring;
use kvstore_server::{encrypted_paths, open_offline};
use kvstore_storage::engine;
use kvstore_storage::engine::lsm::{
    ClosedEngine, EngineStats, Inspection, LevelStats, Verification,
};
use kvstore_storage::util::fs::FileSystem;
use serde_json::{Value, json};

use self::dump::dump;
use super::args::OutputArgs;
use super::error::{Error, Result};
use super::output::{Output, count, print_message, size};

/// The subdirectory of a data directory that holds the storage engines.
const ENGINES: &str = "lsm";

/// The subdirectory that holds the shared Raft log.
const LOG: &str = "raft";

/// `kvstore engine ...`.
#[derive(Subcommand)]
pub enum Command {
    /// Verify the checksums of all files
    ///
    /// Exits with code 1 if a file is corrupt.
    Verify {
        #[command(flatten)]
        source: SourceArgs,
        #[command(flatten)]
        form: OutputArgs,
    },
    /// Show the LSM levels, sizes and key ranges of every shard
    Stats {
        #[command(flatten)]
        source: SourceArgs,
        #[command(flatten)]
        form: OutputArgs,
    },
    /// Export stored keys as NDJSON; import with `batch`
    #[command(after_help = DUMP_HELP)]
    Dump {
        #[command(flatten)]
        source: SourceArgs,
        /// Dump only this engine, such as `shard-0`, or `meta` for the cluster metadata
        #[arg(long, value_name = "NAME")]
        engine: Option<String>,
        /// Dump the raw entries of all engines, including old versions, tombstones and internal
        /// keys, in hexadecimal
        #[arg(long)]
        raw: bool,
    },
}

/// The files to inspect.
#[derive(clap::Args)]
pub struct SourceArgs {
    /// Data directory of a node, or its `lsm` subdirectory
    directory: PathBuf,
    /// Key file of an encrypted data directory; repeat the option for several keys
    #[arg(
        long,
        env = "KVSTORE_STORAGE_ENCRYPTION_KEYFILES",
        value_name = "FILE",
        value_delimiter = ','
    )]
    key_file: Vec<String>,
}

/// Returns a file system that decrypts `paths` with the keys of `--key-file`.
pub fn decrypt(key_files: &[String], paths: &[PathBuf]) -> Result<Arc<dyn FileSystem>> {
    let keyring = Keyring::read(key_files).map_err(Error::Usage)?;
    open_offline(keyring, paths).map_err(|cause| {
        Error::Usage(format!("{cause}; pass the missing key with --key-file FILE"))
    })
}

const DUMP_HELP: &str =
    "Includes recent writes that are only in the log. On a member of a multi-node cluster,
writes that are not known to be committed are skipped and reported on standard error. TTLs are
relative to the last write to the key's shard. Corrupt blocks are skipped. The command then lists
the lost key ranges and the exported keys that may be outdated, and exits with code 1.";

impl Command {
    pub fn run(self, output: &mut Output) -> Result<()> {
        match self {
            Self::Verify { source, form } => verify(&Files::open(&source)?, &form, output),
            Self::Stats { source, form } => stats(&Files::open(&source)?, &form, output),
            Self::Dump { source, engine, raw } => {
                dump(&Files::open(&source)?, engine.as_deref(), raw, output)
            }
        }
    }
}

/// The files of a stopped node, locked so that no node can open them during the inspection.
struct Files {
    fs: Arc<dyn FileSystem>,
    inspection: Inspection,
    /// The data directory, or `None` if the engines are not inside one.
    data: Option<PathBuf>,
}

impl Files {
    fn open(source: &SourceArgs) -> Result<Self> {
        let directory = source.directory.as_path();
        let part = directory.join(ENGINES);
        let (engines, data) = if part.is_dir() {
            (part, Some(directory.to_owned()))
        } else {
            (directory.to_owned(), data_around(directory))
        };

        let paths =
            data.as_deref().map_or_else(|| vec![engines.join("catalogue")], encrypted_paths);
        let fs = decrypt(&source.key_file, &paths)?;
        let inspection = Inspection::open(Arc::clone(&fs), engines)?;
        Ok(Self { fs, inspection, data })
    }

    /// Returns the directory of the shared Raft log. Data directories that predate Raft groups have
    /// none.
    fn log_directory(&self) -> Option<PathBuf> {
        self.data.as_ref().map(|data| data.join(LOG)).filter(|directory| directory.is_dir())
    }

    fn log(&self) -> engine::Result<Option<ClosedLog>> {
        self.log_directory().map(|found| ClosedLog::open(Arc::clone(&self.fs), found)).transpose()
    }

    /// Opens the engines and replays the writes that are only in `log`.
    fn engines(
        &self,
        log: Option<&ClosedLog>,
    ) -> kvstore_core::error::Result<(Vec<ClosedEngine>, CatchUpReport)> {
        let mut engines = self.inspection.engines()?;
        let found = catch_up(log, self.held()?.as_ref(), &mut engines)?;
        Ok((engines, found))
    }

    /// Returns the id of this node's replica in each Raft group, or `None` if there is no data
    /// directory or it has no replica table.
    fn held(&self) -> kvstore_core::error::Result<Option<BTreeMap<GroupId, ReplicaId>>> {
        let held = self.data.clone().map(|data| held(Arc::clone(&self.fs), data));
        let held = held.transpose();
        held.map(Option::flatten)
            .map_err(|error| kvstore_core::error::Error::new(Reason::Corruption, error.to_string()))
    }
}

/// Returns the data directory whose [`ENGINES`] subdirectory is `engines`.
fn data_around(engines: &Path) -> Option<PathBuf> {
    let engines = engines.canonicalize().ok()?;
    engines.ends_with(ENGINES).then(|| engines.parent().map(Path::to_owned))?
}

fn verify(files: &Files, form: &OutputArgs, output: &mut Output) -> Result<()> {
    let log = match files.log() {
        Err(error @ engine::Error::Locked { .. }) => return Err(error.into()),
        log => log,
    };

    let mut found = files.inspection.verify();
    let log = found.note(log).flatten();
    if let Some(log) = &log {
        found.count_log(&*files.fs, log.directory(), log.torn());
    }

    let mut damage: Vec<_> = found.damage.iter().map(ToString::to_string).collect();
    if damage.is_empty()
        && let Err(error) = files.engines(log.as_ref())
    {
        // Each file is intact, but the files are inconsistent with each other.
        damage.push(error.message().to_owned());
    }

    let Verification { files, bytes, remarks, .. } = &found;
    let is_sound = damage.is_empty();
    if form.is_json() {
        output.json(&json!({
            "sound": is_sound,
            "files": files,
            "bytes": bytes,
            "damage": damage,
            "remarks": remarks,
        }))?;
    } else {
        for remark in remarks {
            output.line(remark)?;
        }
        let checked = format!("{}, {}", count(*files, "file", "files"), size(*bytes));
        let verdict = if is_sound { "all sound" } else { "sound" };
        output.line(&format!("{checked}: {verdict}"))?;
        output.finish()?;
        for error in damage {
            print_message(&format!("CORRUPTION: {error}"));
        }
    }
    if is_sound { Ok(()) } else { Err(Error::AlreadyReported) }
}

fn stats(files: &Files, form: &OutputArgs, output: &mut Output) -> Result<()> {
    let (engines, found) = files.engines(files.log()?.as_ref())?;
    report_uncommitted(&found, |_| true);
    let engines: Vec<_> = engines.iter().map(ClosedEngine::figures).collect();
    if form.is_json() {
        let engines: Vec<_> = engines.iter().map(engine_object).collect();
        return output.json(&json!({ "engines": engines }));
    }
    let heading = ["ENGINE", "LEVEL", "TABLES", "SIZE", "ENTRIES", "TOMBSTONES", "FROM", "TO"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    for engine in &engines {
        let log = engine.log_entries.to_string();
        let blank = String::new;
        rows.push(vec![engine.name.clone(), "log".to_owned(), blank(), blank(), log]);
        rows.extend(engine.levels.iter().map(|level| level_row(engine, level)));
    }
    output.table(&rows)
}

fn level_row(engine: &EngineStats, level: &LevelStats) -> Vec<String> {
    vec![
        engine.name.clone(),
        level.level.to_string(),
        level.tables.to_string(),
        size(level.bytes),
        level.entries.to_string(),
        level.tombstones.to_string(),
        readable(&level.smallest),
        readable(&level.largest),
    ]
}

fn engine_object(engine: &EngineStats) -> Value {
    let level = |level: &LevelStats| {
        json!({
            "level": level.level,
            "tables": level.tables,
            "bytes": level.bytes,
            "entries": level.entries,
            "tombstones": level.tombstones,
            "smallest": readable(&level.smallest),
            "largest": readable(&level.largest),
        })
    };

    json!({
        "name": engine.name,
        "keysEstimate": engine.keys,
        "newestWrite": engine.newest.0,
        "flushedWrite": engine.flushed.0,
        "clock": engine.clock.as_millis(),
        "tableBytes": engine.table_bytes,
        "logEntries": engine.log_entries,
        "readAmplificationMax": engine.read_amplification,
        "spaceAmplificationEstimate": engine.space_amplification,
        "levels": engine.levels.iter().map(level).collect::<Vec<_>>(),
    })
}

/// Reports how many log entries were skipped because they may be uncommitted.
fn report_uncommitted(found: &CatchUpReport, is_wanted: impl Fn(&str) -> bool) {
    for (name, &entries) in found.uncertain.iter().filter(|(name, _)| is_wanted(name)) {
        let entries = count(entries, "entry", "entries");
        print_message(&format!(
            "{name}: skipped {entries} at the end of the Raft log, because their commit status is unknown"
        ));
    }
}

/// Formats an engine key for display, escaping bytes other than printable ASCII as `\xNN`.
fn readable(key: &[u8]) -> String {
    key.escape_ascii().to_string()
}
