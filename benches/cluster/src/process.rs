//! Reads the CPU time, memory use and disk writes of processes from `/proc`.

use std::fs;
use std::iter::Sum;
use std::ops::{Add, Sub};
use std::time::Duration;

use crate::Outcome;

/// The length of a clock tick in `/proc/PID/stat`. `USER_HZ` is fixed at 100 in the user-space ABI.
pub const TICK: Duration = Duration::from_millis(10);

/// A process's cumulative resource usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// CPU time of all threads, including exited threads, with 10 ms resolution.
    pub cpu: Duration,
    /// Bytes that the process caused to be written to disk.
    pub written_bytes: u64,
}

impl Usage {
    /// Returns the usage of process `pid`.
    pub fn of(pid: u32) -> Outcome<Self> {
        let (stat, io) = (format!("/proc/{pid}/stat"), format!("/proc/{pid}/io"));
        let cpu = cpu(&read(&stat)?).ok_or_else(|| format!("{stat} has an unexpected format"))?;
        let written_bytes = number_after("write_bytes:", &read(&io)?)
            .ok_or_else(|| format!("{io} has an unexpected format"))?;
        Ok(Self { cpu, written_bytes })
    }

    /// Returns the usage of the current process.
    pub fn own() -> Outcome<Self> {
        Self::of(std::process::id())
    }
}

impl Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { cpu: self.cpu + other.cpu, written_bytes: self.written_bytes + other.written_bytes }
    }
}

impl Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(usages: I) -> Self {
        usages.fold(Self::default(), Add::add)
    }
}

impl Sub for Usage {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            cpu: self.cpu.saturating_sub(other.cpu),
            written_bytes: self.written_bytes.saturating_sub(other.written_bytes),
        }
    }
}

/// Resident memory of a process in bytes.
pub fn resident_bytes(pid: u32) -> Outcome<u64> {
    let path = format!("/proc/{pid}/status");
    let kibibytes = number_after("VmRSS:", &read(&path)?)
        .ok_or_else(|| format!("{path} has an unexpected format"))?;
    Ok(kibibytes << 10)
}

pub fn read(path: &str) -> Outcome<String> {
    fs::read_to_string(path).map_err(|error| format!("cannot read {path}: {error}").into())
}

/// Sums user and system time (fields 14 and 15) of `/proc/PID/stat`. The parenthesised process name
/// may contain any character.
fn cpu(stat: &str) -> Option<Duration> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_ascii_whitespace().skip(11);
    let user: u32 = fields.next()?.parse().ok()?;
    let system: u32 = fields.next()?.parse().ok()?;
    Some(TICK * user + TICK * system)
}

/// Parses the number on the line that starts with `word`.
pub fn number_after(word: &str, text: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(word))?;
    rest.split_ascii_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_files_are_parsed() {
        let stat = "77 (a ) b) S 1 2 3 4 5 6 7 8 9 10 150 250 0 0 20 0 9 0 1 2 3";
        assert_eq!(cpu(stat), Some(Duration::from_secs(4)));
        assert_eq!(cpu("77 (a) S 1 2"), None);
        let io = "wchar: 5\nwrite_bytes: 4096\ncancelled_write_bytes: 1\n";
        assert_eq!(number_after("write_bytes:", io), Some(4096));
        assert_eq!(number_after("VmRSS:", "VmRSS:\t  1216 kB\n"), Some(1216));
        assert_eq!(number_after("VmRSS:", io), None);
    }

    #[test]
    fn usage_of_the_current_process_is_readable() {
        assert!(Usage::own().is_ok());
        assert!(resident_bytes(std::process::id()).is_ok_and(|bytes| bytes > 0));
        assert!(Usage::of(u32::MAX).is_err());
    }
}
