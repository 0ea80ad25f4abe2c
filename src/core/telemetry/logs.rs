//! Logging setup: writes text or JSON lines to standard output and, optionally, to a file.
//!
//! Each destination has a bounded queue and its own writer thread. When a queue is full, lines are
//! dropped and counted, because a blocked terminal or a slow disk must not stall the store. Lines
//! that fail to be written are also counted.
//!
//! The file is rotated by size. If an external tool rotates it, the logger reopens the path.
//! Values are never logged, and keys only at debug level. Lines about a call include its trace id.

mod output;
mod with_id;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use tracing::level_filters::LevelFilter;
use tracing::{Dispatch, Subscriber};
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::writer::{BoxMakeWriter, MakeWriterExt as _};
use tracing_subscriber::layer::{Layer as _, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use self::output::{Lines, Readers};
pub use self::output::{LogFile, Rotation};
use self::with_id::WithId;
use super::metrics::Metrics;

/// Capacity of each destination's queue, in lines.
const LINES_MAX: usize = 16_384;

/// Maximum time to wait for a blocked destination at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// The openraft modules that log an error whenever a Raft group stops. They are muted because it is
/// normal for groups to stop during shutdown, and when their replica moves to another node. If a
/// group stops at any other time, the node logs the cause itself and terminates.
const SHUTDOWN_TARGETS: [&str; 6] = [
    "openraft::core::heartbeat::worker",
    "openraft::core::raft_core",
    "openraft::core::sm::handle",
    "openraft::core::sm::worker",
    "openraft::raft::raft_inner",
    "openraft::storage::callback",
];

/// The openraft module that logs an error for every rejected membership change. It is muted because
/// leadership transfers routinely interrupt a change. The replica logs invalid changes itself.
const MEMBERSHIP_TARGET: &str = "openraft::raft::api::management";

/// The audit logger. It cannot be disabled through log levels.
const AUDIT: &str = "audit";

/// The documented name of the Raft logger.
const RAFT_LOGGER: &str = "kvstore::raft";

/// Targets that inherit the level of [`RAFT_LOGGER`], unless they have their own level.
const WITH_RAFT: [&str; 2] = ["kvstore_db::node", "kvstore_net::peers"];

/// The `tracing` target of each logger `kvstore.NAME`. Users' logger names stay the same when a module
/// moves to another crate.
const LOGGERS: [(&str, &str); 11] = [
    ("api", "kvstore_api"),
    ("backup", "kvstore_backup"),
    ("cli", "kvstore_cli"),
    ("node", "kvstore_db::node"),
    ("peers", "kvstore_net::peers"),
    ("raft", "kvstore_db::raft"),
    ("router", "kvstore_db::router"),
    ("server", "kvstore_server"),
    ("shard", "kvstore_db::shard"),
    ("state_machine", "kvstore_db::state_machine"),
    ("telemetry", "crate::telemetry"),
];

/// Logging options: levels, format and destinations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogOptions {
    /// The default log level, for `tracing` targets that are not listed in `levels`.
    pub level: LevelFilter,
    /// Levels by target. The longest matching target wins.
    pub levels: Vec<(String, LevelFilter)>,
    /// One JSON object for each line, instead of text.
    pub json: bool,
    /// A file that receives the lines too; its directory is created.
    pub file: Option<PathBuf>,
    /// True if the user did not choose `file`. Its directory is then private, and the node starts
    /// even if the file cannot be opened, for example in a read-only working directory.
    pub is_default_file: bool,
    /// The limits of `file`, or `None` if another program rotates it.
    pub rotation: Option<Rotation>,
    /// A separate file for [`AUDIT`] lines. With `None`, they go to the main log.
    pub audit: Option<PathBuf>,
}

/// Keeps the log writers running, and flushes queued lines when dropped. Hold it until `main`
/// returns.
pub struct LogGuard {
    workers: Vec<WorkerGuard>,
    dropped: Vec<ErrorCounter>,
    lost: Arc<AtomicU64>,
    file: Option<LogFile>,
}

impl LogGuard {
    /// The file that receives the log, if there is one.
    pub const fn file(&self) -> Option<&LogFile> {
        self.file.as_ref()
    }

    /// Wraps `file` in a non-blocking writer with its own queue and thread.
    fn keep(&mut self, file: LogFile, path: &Path, thread: &str) -> NonBlocking {
        let lines = Lines::new(file, path.display().to_string(), Arc::clone(&self.lost));
        let (file, worker) = queued(lines, thread);
        self.dropped.push(file.error_counter());
        self.workers.push(worker);
        file
    }

    /// Exports the number of dropped lines through `metrics`.
    pub fn watch(&self, metrics: &Metrics) {
        let (counters, lost) = (self.dropped.clone(), Arc::clone(&self.lost));
        let shown = metrics.log_lines_dropped.clone();
        metrics.on_scrape(Box::new(move || {
            let dropped: usize = counters.iter().map(ErrorCounter::dropped_lines).sum();
            let dropped = u64::try_from(dropped).unwrap_or(u64::MAX);
            let dropped = dropped.saturating_add(lost.load(Ordering::Relaxed));
            shown.inc_by(dropped.saturating_sub(shown.get()));
        }));
    }
}

impl Drop for LogGuard {
    fn drop(&mut self) {
        // Drop the guards on another thread, because a worker may be blocked on a terminal or pipe.
        let workers = std::mem::take(&mut self.workers);
        let (done, wait) = mpsc::sync_channel(1);
        std::thread::spawn(move || {
            drop(workers);
            let _ = done.send(());
        });
        let _ = wait.recv_timeout(SHUTDOWN_TIMEOUT);
    }
}

/// Installs the global logger. Fails if a configured file cannot be opened or a logger is already installed.
pub fn init(options: &LogOptions) -> io::Result<LogGuard> {
    let (dispatch, guard) = build(options, output::standard()?)?;
    dispatch.try_init().map_err(io::Error::other)?;
    Ok(guard)
}

/// Builds the log that `options` describe, with `output` in place of standard output.
fn build<W>(options: &LogOptions, output: W) -> io::Result<(Dispatch, LogGuard)>
where
    W: io::Write + Send + 'static,
{
    let lost = Arc::new(AtomicU64::new(0));
    let lines = Lines::new(output, "standard output".to_owned(), Arc::clone(&lost));
    let (output, worker) = queued(lines, "log-output");
    let dropped = vec![output.error_counter()];
    let mut guard = LogGuard { dropped, workers: vec![worker], lost, file: None };
    // Open the main log before the audit log. If both are in a directory that does not exist yet,
    // opening the audit log first would create that directory with owner-only permissions.
    let readers = if options.is_default_file { Readers::Owner } else { Readers::Umask };
    let file = options.file.as_ref().map(|path| LogFile::open(path, readers, options.rotation));
    let (file, default_file_error) = match file.transpose() {
        Err(error) if options.is_default_file => (None, Some(error)),
        file => (file?, None),
    };
    let audit = match &options.audit {
        Some(path) => {
            Some(guard.keep(LogFile::open(path, Readers::Owner, None)?, path, "log-audit"))
        }
        None => None,
    };

    let dispatch = if let Some(file) = file {
        guard.file = Some(file.clone());
        let file = guard.keep(file.clone(), file.path(), "log-file");
        Dispatch::new(subscriber(options, output.and(file), audit))
    } else {
        Dispatch::new(subscriber(options, output, audit))
    };
    if let Some(error) = default_file_error {
        tracing::dispatcher::with_default(&dispatch, || {
            tracing::info!(
                "logging to standard output only; set logging.file.name to choose a file: {error}"
            );
        });
    }
    Ok((dispatch, guard))
}

fn queued<W: io::Write + Send + 'static>(writer: W, thread: &str) -> (NonBlocking, WorkerGuard) {
    NonBlockingBuilder::default()
        .lossy(true)
        .buffered_lines_limit(LINES_MAX)
        .thread_name(thread)
        .finish(writer)
}

/// Returns the `tracing` target that a configured logger name selects.
fn target_of(name: &str) -> String {
    let mapped = |(logger, target): &(&str, &str)| {
        Some(format!("{target}{}", name.strip_prefix("kvstore::")?.strip_prefix(logger)?))
    };
    LOGGERS.iter().find_map(mapped).unwrap_or_else(|| name.to_owned())
}

fn subscriber<M>(
    options: &LogOptions,
    writer: M,
    audit: Option<NonBlocking>,
) -> impl Subscriber + Send + Sync + use<M>
where
    M: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let mut filter = Targets::new()
        .with_default(options.level)
        // openraft logs every message of every group, including every lost message. An entry in
        // `levels` overrides this default below.
        .with_target("openraft", options.level.min(LevelFilter::ERROR));
    if !options.levels.iter().any(|(target, _)| target.starts_with("openraft")) {
        filter = filter.with_targets(SHUTDOWN_TARGETS.map(|target| (target, LevelFilter::OFF)));
        filter = filter.with_target(MEMBERSHIP_TARGET, LevelFilter::OFF);
    }
    if let Some((_, level)) = options.levels.iter().find(|(target, _)| target == RAFT_LOGGER) {
        filter = filter.with_targets(WITH_RAFT.map(|target| (target, *level)));
    }
    let levels = options.levels.iter().map(|(name, level)| (target_of(name), *level));
    let in_log = if audit.is_some() { LevelFilter::OFF } else { LevelFilter::INFO };
    let filter = filter.with_targets(levels).with_target(AUDIT, in_log);

    let audit = audit.map(|file| {
        let lines = tracing_subscriber::fmt::layer().with_ansi(false).with_writer(file);
        let only = Targets::new().with_target(AUDIT, LevelFilter::INFO);
        let lines = lines.json().flatten_event(true);
        lines.map_event_format(|inner| WithId { inner, is_json: true }).with_filter(only)
    });

    let lines = tracing_subscriber::fmt::layer().with_ansi(false);
    let lines = lines.with_writer(BoxMakeWriter::new(writer));
    let lines = if options.json {
        let lines = lines.json().flatten_event(true);
        lines.map_event_format(|inner| WithId { inner, is_json: true }).boxed()
    } else {
        lines.map_event_format(|inner| WithId { inner, is_json: false }).boxed()
    };

    tracing_subscriber::registry().with(lines.with_filter(filter)).with(audit)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use parking_lot::Mutex;

    use super::*;
    use crate::telemetry::traces::TraceId;
    use crate::telemetry::traces::current::Call;

    /// A writer whose content tests can read.
    #[derive(Clone, Default)]
    struct Output(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Output {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn logged(options: &LogOptions) -> String {
        let output = Output::default();
        let (dispatch, guard) = build(options, output.clone()).expect("the log starts");
        tracing::dispatcher::with_default(&dispatch, || {
            tracing::info!(target: "kvstore_db::raft", shard = 3, "elected");
            tracing::warn!(target: "kvstore_api", "slow");
            tracing::info!(target: "h2::codec", "chatter");
        });
        // The dispatcher and the guard both hold the log queue, so drop both to flush it.
        drop((dispatch, guard));
        String::from_utf8(output.0.lock().clone()).expect("the log is UTF-8")
    }

    fn options() -> LogOptions {
        let (level, levels) = (LevelFilter::INFO, Vec::new());
        LogOptions {
            level,
            levels,
            json: false,
            file: None,
            is_default_file: false,
            rotation: None,
            audit: None,
        }
    }

    #[test]
    fn levels_apply_per_logger() {
        let levels = vec![
            ("h2".to_owned(), LevelFilter::OFF),
            ("kvstore::api".to_owned(), LevelFilter::ERROR),
        ];
        let text = logged(&LogOptions { levels, ..options() });
        assert!(text.contains("INFO kvstore_db::raft: elected shard=3"), "{text}");
        assert_eq!(text.lines().count(), 1, "{text}");
    }

    #[test]
    fn raft_level_also_applies_to_node_and_peers() {
        let shown = |levels: &[(&str, LevelFilter)]| {
            let levels = levels.iter().map(|(target, level)| ((*target).to_owned(), *level));
            let output = Output::default();
            let options = LogOptions { levels: levels.collect(), ..options() };
            let (dispatch, guard) = build(&options, output.clone()).expect("the log starts");
            tracing::dispatcher::with_default(&dispatch, || {
                tracing::debug!(target: "kvstore_db::node::meta", "a node");
                tracing::debug!(target: "kvstore_net::peers::link", "a peer");
            });
            drop((dispatch, guard));
            output.0.lock().split(|byte| *byte == b'\n').count() - 1
        };
        let raft = ("kvstore::raft", LevelFilter::DEBUG);
        assert_eq!(shown(&[]), 0);
        assert_eq!(shown(&[raft]), 2);
        assert_eq!(shown(&[raft, ("kvstore::peers", LevelFilter::INFO)]), 1);
    }

    #[test]
    fn openraft_errors_are_logged_except_those_of_stopping_groups_and_replica_moves() {
        let lines = |levels: &[(&str, LevelFilter)]| {
            let levels = levels.iter().map(|(target, level)| ((*target).to_owned(), *level));
            let output = Output::default();
            let options = LogOptions { levels: levels.collect(), ..options() };
            let (dispatch, guard) = build(&options, output.clone()).expect("the log starts");
            tracing::dispatcher::with_default(&dispatch, || {
                tracing::error!(target: "openraft::replication::stream_state", "broken");
                tracing::warn!(target: "openraft::replication::stream_state", "not so bad");
                tracing::error!(target: "openraft::core::heartbeat::worker", "ended");
                tracing::error!(target: "openraft::core::sm::worker", "ended");
                tracing::error!(target: "openraft::raft::api::management", "ended");
            });
            drop((dispatch, guard));
            let text = String::from_utf8(output.0.lock().clone()).expect("the log is UTF-8");
            let said = |word: &&str| text.contains(word);
            ["broken", "not so bad", "ended"].into_iter().filter(said).collect::<Vec<_>>()
        };
        assert_eq!(lines(&[]), ["broken"]);
        assert_eq!(lines(&[("openraft", LevelFilter::WARN)]), ["broken", "not so bad", "ended"]);
    }

    #[test]
    fn json_lines_are_one_object_each() {
        let text = logged(&LogOptions { json: true, ..options() });
        let lines: Vec<serde_json::Value> =
            text.lines().map(|line| serde_json::from_str(line).expect("a line is JSON")).collect();
        assert_eq!(lines.len(), 3);
        let first = lines.first().expect("three lines");
        assert_eq!((&first["message"], &first["shard"]), (&"elected".into(), &3.into()));
        assert_eq!(first["target"], "kvstore_db::raft");
    }

    #[test]
    fn lines_about_a_call_have_its_id() {
        let id = TraceId::random();
        let call = Call::new(Some(id), None);
        let text = call.run(|| logged(&options()));
        assert!(text.lines().all(|line| line.ends_with(&format!(" trace_id={id}"))), "{text}");
        let text = call.run(|| logged(&LogOptions { json: true, ..options() }));
        for line in text.lines() {
            let line: serde_json::Value = serde_json::from_str(line).expect("a line is JSON");
            assert_eq!(line["trace_id"], id.to_string());
        }
        assert_eq!(text.lines().count(), 3);
    }

    #[test]
    fn same_lines_are_appended_to_the_file() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("logs/kvstore.log");
        let options = LogOptions { file: Some(path.clone()), ..options() };
        let both = [logged(&options), logged(&options)].concat();
        assert_eq!(fs::read_to_string(&path).expect("the file is there"), both);
    }

    #[test]
    fn audit_lines_are_always_kept_and_go_to_their_own_file() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("audit.log");
        let log = |audit: Option<PathBuf>| {
            let output = Output::default();
            let levels = vec![(AUDIT.to_owned(), LevelFilter::OFF)];
            let options = LogOptions { level: LevelFilter::OFF, levels, audit, ..options() };
            let (dispatch, guard) = build(&options, output.clone()).expect("the log starts");
            tracing::dispatcher::with_default(&dispatch, || {
                tracing::info!(target: "audit", user = "ada", "refused");
                tracing::info!(target: "kvstore_api", "something else");
            });
            drop((dispatch, guard));
            output.0.lock().split(|byte| *byte == b'\n').count() - 1
        };
        assert_eq!((log(None), log(Some(path.clone()))), (1, 0));
        let text = fs::read_to_string(&path).expect("the file is there");
        let line: serde_json::Value = serde_json::from_str(&text).expect("one object");
        assert_eq!((&line["user"], &line["message"]), (&"ada".into(), &"refused".into()));
    }

    #[test]
    fn open_error_names_the_log_file() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let options = LogOptions { file: Some(dir.path().to_path_buf()), ..options() };
        let error = build(&options, io::sink()).err().expect("a directory is no file");
        assert!(error.to_string().contains("log file "), "{error}");
    }
}
