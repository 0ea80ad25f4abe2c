//! Log destinations: standard output, and a file that the node or another program rotates.
//!
//! A line that cannot be written is dropped and counted. One message is logged when a destination
//! starts failing and one when it recovers ([`Episode`]), so that a failure of the log file shows
//! up on standard output, and vice versa.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kvstore_storage::util::fs::private;
use parking_lot::Mutex;
use rolling_file::{BasicRollingFileAppender, RollingConditionBasic};

use crate::telemetry::Episode;

/// How long a log destination must go without write errors before it counts as recovered. The delay
/// is needed because writing the log line that reports the recovery may itself fail.
const QUIET: Duration = Duration::from_secs(5);

/// Interval between checks for a rotated file.
const ROTATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A writer of complete lines that counts write errors instead of returning them.
pub(super) struct Lines<W> {
    writer: W,
    name: String,
    lost: Arc<AtomicU64>,
    failing: Episode,
    /// True if the last line was only partially written.
    torn: bool,
}

impl<W: Write> Lines<W> {
    /// `name` identifies the destination in messages, and `lost` counts dropped lines.
    pub(super) fn new(writer: W, name: String, lost: Arc<AtomicU64>) -> Self {
        Self { writer, name, lost, failing: Episode::new(QUIET), torn: false }
    }

    fn line(&mut self, line: &[u8]) -> io::Result<()> {
        if self.torn {
            self.writer.write_all(b"\n")?;
            self.torn = false;
        }
        let mut rest = line;
        while !rest.is_empty() {
            match self.writer.write(rest) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    rest = &rest[written..];
                    self.torn = !rest.is_empty();
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl<W: Write> Write for Lines<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let done = self.line(line);
        let name = &self.name;
        match done {
            Ok(()) => {
                if let Some(ended) = self.failing.unmet() {
                    tracing::warn!(lost = ended.times, "logging to {name} has resumed");
                }
            }
            Err(error) => {
                self.lost.fetch_add(1, Ordering::Relaxed);
                if self.failing.met() {
                    tracing::error!(%error, "{name} cannot be written: dropping its log lines");
                }
            }
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        // Ignore a flush error, because writing the next log line will report the failure.
        let _ = self.writer.flush();
        Ok(())
    }
}

/// Returns a handle to standard output that bypasses the standard library's lock, so that a blocked
/// reader cannot delay process exit.
pub(super) fn standard() -> io::Result<File> {
    Ok(File::from(io::stdout().as_fd().try_clone_to_owned()?))
}

/// The log file. Clones share it.
#[derive(Clone)]
pub struct LogFile {
    path: Arc<PathBuf>,
    open: Arc<Mutex<Open>>,
}

/// The limits of a log file that the node rotates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rotation {
    /// The size at which the file is renamed to `NAME.1`. Its last line may exceed this size.
    pub bytes: u64,
    /// The number of rotated files to keep.
    pub files: usize,
}

struct Open {
    file: BasicRollingFileAppender,
    rotation: Option<Rotation>,
    /// The file's device and inode numbers.
    identity: (u64, u64),
    looked: Instant,
    /// True if the path did not exist at the last check. The log rotator may be about to create the
    /// file.
    missing: bool,
    refused: Episode,
    readers: Readers,
}

/// Who may read a log file that the node creates.
#[derive(Debug, Clone, Copy)]
pub(super) enum Readers {
    /// Only the owner.
    Owner,
    /// All users that the process's umask allows, such as a log collector.
    Umask,
}

impl LogFile {
    /// Opens `path` for appending. Creates the file and its directory if necessary.
    pub(super) fn open(
        path: &Path,
        readers: Readers,
        rotation: Option<Rotation>,
    ) -> io::Result<Self> {
        let (file, identity) = append(path, readers, rotation)?;
        let (looked, refused) = (Instant::now(), Episode::new(Duration::ZERO));
        let open = Open { file, rotation, identity, looked, missing: false, refused, readers };
        Ok(Self { path: Arc::new(path.to_owned()), open: Arc::new(Mutex::new(open)) })
    }

    /// Reopens the path, for example after a rotation. On failure, logging continues to the old
    /// file.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be opened. The message includes the path.
    pub fn reopen(&self) -> io::Result<()> {
        self.open.lock().renew(&self.path)
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Write for LogFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut open = self.open.lock();
        if open.looked.elapsed() >= ROTATION_CHECK_INTERVAL {
            open.reopen_if_rotated(&self.path);
        }
        open.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Open {
    fn renew(&mut self, path: &Path) -> io::Result<()> {
        let (file, identity) = append(path, self.readers, self.rotation)?;
        (self.file, self.identity, self.missing) = (file, identity, false);
        Ok(())
    }

    /// Reopens the path if it refers to a different file, or was missing in two consecutive checks.
    fn reopen_if_rotated(&mut self, path: &Path) {
        self.looked = Instant::now();
        let there = fs::metadata(path).ok().map(|there| (there.dev(), there.ino()));
        let rotated = there.map_or(self.missing, |there| there != self.identity);
        self.missing = there.is_none();
        if !rotated {
            return;
        }
        match self.renew(path) {
            Ok(()) => {
                let _ = self.refused.unmet();
            }
            Err(error) if self.refused.met() => {
                tracing::warn!("{error}; still logging to the file that was renamed or removed");
            }
            Err(_) => {}
        }
    }
}

fn append(
    path: &Path,
    readers: Readers,
    rotation: Option<Rotation>,
) -> io::Result<(BasicRollingFileAppender, (u64, u64))> {
    let name = |error: io::Error| {
        io::Error::new(error.kind(), format!("log file {}: {error}", path.display()))
    };
    let directory = path.parent().unwrap_or(Path::new(""));
    let (created, mut options) = match readers {
        Readers::Owner => (private::create_dir_all(directory), private::options()),
        Readers::Umask => (fs::create_dir_all(directory), OpenOptions::new()),
    };
    created.map_err(name)?;

    // The appender cannot set a mode, so create the file first.
    let file = options.create(true).append(true).open(path).map_err(name)?;
    let found = file.metadata().map_err(name)?;

    // A rotation renames the path, which would break a pipe, or a link such as /dev/stdout.
    let is_regular = fs::symlink_metadata(path).map_err(name)?.is_file();
    let Rotation { bytes, files } =
        rotation.filter(|_| is_regular).unwrap_or(Rotation { bytes: u64::MAX, files: 0 });

    // Without a buffer, each line reaches the file at once, and `Lines` sees each error.
    let condition = RollingConditionBasic::new().max_size(bytes);
    let appender = BasicRollingFileAppender::new_with_buffer_capacity(path, condition, files, 0);
    Ok((appender.map_err(name)?, (found.dev(), found.ino())))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A writer that accepts a limited number of bytes and then fails, like a full disk.
    struct Full(Vec<u8>, usize);

    impl Write for Full {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let taken = bytes.len().min(self.1);
            if taken == 0 {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.0.extend_from_slice(&bytes[..taken]);
            self.1 -= taken;
            Ok(taken)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lost_lines_are_counted_and_partial_lines_are_terminated() {
        let lost = Arc::new(AtomicU64::new(0));
        let mut lines = Lines::new(Full(Vec::new(), 6), "test".to_owned(), Arc::clone(&lost));
        for line in ["one\n", "two\n", "three\n"] {
            lines.write_all(line.as_bytes()).expect("it never fails");
        }
        assert_eq!(lost.load(Ordering::Relaxed), 2);
        lines.writer.1 = 100;
        lines.write_all(b"four\n").expect("it never fails");
        assert_eq!(String::from_utf8_lossy(&lines.writer.0), "one\ntw\nfour\n");
        assert_eq!(lost.load(Ordering::Relaxed), 2);
    }

    #[test]
    fn rotation_keeps_the_newest_lines_and_counts_those_of_earlier_runs() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let rotation = Some(Rotation { bytes: 4, files: 2 });
        for line in ["a\n", "b\n", "c\n", "d\n", "e\n", "f\n", "g\n"] {
            let log = LogFile::open(&dir.path().join("kv.log"), Readers::Umask, rotation);
            log.expect("it opens").write_all(line.as_bytes()).expect("it can be written");
        }

        let read = |name| fs::read_to_string(dir.path().join(name)).unwrap_or_default();
        let texts = ["kv.log", "kv.log.1", "kv.log.2", "kv.log.3"].map(read);
        assert_eq!(texts, ["g\n", "e\nf\n", "c\nd\n", ""]);
    }

    #[test]
    fn symbolic_link_is_not_rotated() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (link, target) = (dir.path().join("link"), dir.path().join("target"));
        std::os::unix::fs::symlink(&target, &link).expect("a link");

        let rotation = Some(Rotation { bytes: 1, files: 1 });
        let mut log = LogFile::open(&link, Readers::Umask, rotation).expect("it opens");
        for line in ["a\n", "b\n"] {
            log.write_all(line.as_bytes()).expect("it can be written");
        }
        assert_eq!(fs::read_to_string(&target).expect("it exists"), "a\nb\n");
    }

    #[test]
    fn log_file_is_reopened_after_rotation() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (path, old) = (dir.path().join("kv.log"), dir.path().join("kv.log.1"));
        let mut log = LogFile::open(&path, Readers::Umask, None).expect("it can be created");
        let mut line = |text: &str| log.write_all(text.as_bytes()).expect("it can be written");
        line("a");
        fs::rename(&path, &old).expect("it is there");
        line("b");
        let open = log.open.clone();
        let look = || open.lock().reopen_if_rotated(&path);
        look();
        assert!(!path.exists(), "the first check lets the rotator create the file");
        look();
        let mut line = |text: &str| log.write_all(text.as_bytes()).expect("it can be written");
        line("c");
        fs::rename(&path, &old).expect("it is there");
        fs::write(&path, "").expect("another file");
        look();
        line("d");
        let texts = [&old, &path].map(|path| fs::read_to_string(path).expect("it is there"));
        assert_eq!(texts, ["c", "d"]);
    }
}
