//! Fault injection for the simulated file system. A [`Fault`] makes a chosen [`Operation`] fail,
//! and a [`LogEntry`] records each call.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::util::fs::Operation;

/// Selects the calls that a fault applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trigger {
    /// Fails the mutating file system call with this number, counted from zero.
    Step(u64),
    /// Fails calls of `operation` on paths that contain `path`. The first `skip` calls succeed, and
    /// the next `times` calls fail.
    Calls {
        /// The kind of call.
        operation: Operation,
        /// A substring of the path. Empty matches any path.
        path: String,
        /// The number of matching calls that succeed before the first failure.
        skip: u64,
        /// The number of matching calls that fail, after the first `skip` calls have succeeded.
        times: u64,
    },
}

/// The way in which the call fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// The call fails with `EIO`. As on Linux, after a sync fails this way it is permanently
    /// unknown which bytes reached the disk.
    Io,
    /// The call fails with `ENOSPC` and changes nothing.
    DiskFull,
    /// A write stores a random prefix of its bytes, then fails with `EIO`. Other calls fail as with
    /// [`Effect::Io`].
    ShortWrite,
    /// The same as [`Effect::ShortWrite`], but with `ENOSPC`. Other calls fail as with
    /// [`Effect::DiskFull`].
    ShortWriteDiskFull,
    /// The call fails with `EMFILE` (too many open files) and changes nothing. Calls that need no
    /// new file descriptor fail as with [`Effect::Io`].
    NoHandles,
}

impl Effect {
    /// Returns the effect that applies to `operation`.
    pub(super) fn at(self, operation: Operation) -> Self {
        if self == Self::NoHandles && !operation.opens() { Self::Io } else { self }
    }

    /// Returns the error that the caller sees.
    pub(super) fn error(self) -> io::Error {
        match self {
            Self::Io | Self::ShortWrite => io::Error::from(rustix::io::Errno::IO),
            Self::DiskFull | Self::ShortWriteDiskFull => io::Error::from(rustix::io::Errno::NOSPC),
            Self::NoHandles => io::Error::from(rustix::io::Errno::MFILE),
        }
    }

    /// True if a write stores some of its bytes before it fails.
    pub(super) fn is_short(self) -> bool {
        matches!(self, Self::ShortWrite | Self::ShortWriteDiskFull)
    }
}

/// A failure to inject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// When the fault fires.
    pub trigger: Trigger,
    /// The way in which the call fails.
    pub effect: Effect,
}

impl Fault {
    /// Makes the mutating call number `step` fail.
    pub fn at_step(step: u64, effect: Effect) -> Self {
        Self { trigger: Trigger::Step(step), effect }
    }

    /// Makes the next call of this kind on a path that contains `path` fail.
    pub fn next(operation: Operation, path: &str, effect: Effect) -> Self {
        Self::after(operation, path, 0, effect)
    }

    /// Makes one call of this kind on a path that contains `path` fail, after `skip` such calls
    /// have succeeded.
    pub fn after(operation: Operation, path: &str, skip: u64, effect: Effect) -> Self {
        let trigger = Trigger::Calls { operation, path: path.to_owned(), skip, times: 1 };
        Self { trigger, effect }
    }

    /// Counts the call, and returns true if the fault fires on it.
    pub(super) fn fires(&mut self, operation: Operation, path: &Path, step: u64) -> bool {
        match &mut self.trigger {
            Trigger::Step(at) => operation.is_step() && *at == step,
            Trigger::Calls { operation: wanted, path: part, skip, times } => {
                if *wanted != operation || !path.to_string_lossy().contains(part.as_str()) {
                    return false;
                }
                if *skip > 0 {
                    *skip -= 1;
                    return false;
                }
                let strikes = *times > 0;
                *times = times.saturating_sub(1);
                strikes
            }
        }
    }
}

/// A record of one file system call, which is printed when a test fails.
#[derive(Debug, Clone)]
pub struct LogEntry {
    /// The number of mutating calls that preceded this call.
    pub step: u64,
    /// The call.
    pub operation: Operation,
    /// The path that the call operated on.
    pub path: Arc<Path>,
    /// The byte offset in the file, or zero if the call takes no offset.
    pub offset: u64,
    /// The length or size in bytes, or zero if the call takes neither.
    pub length: u64,
    /// The fault that was injected.
    pub fault: Option<Effect>,
}

impl fmt::Display for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { step, operation, path, offset, length, fault } = self;
        write!(f, "{step:>5} {operation:?} {} [{offset}, +{length}]", path.display())?;
        fault.map_or(Ok(()), |effect| write!(f, " -> {effect:?}"))
    }
}
