//! Reads the process tree and this process's signal state from Linux's `/proc`.

use std::collections::HashMap;
use std::{fs, io};

use rustix::process::Pid;

/// The fields of `/proc/PID/stat` that are needed here.
struct ProcessStat {
    name: String,
    is_zombie: bool,
    parent: i32,
    group: i32,
    /// The foreground process group of the controlling terminal, or -1.
    terminal_group: i32,
}

impl ProcessStat {
    /// Returns `None` if the process no longer exists.
    fn read(process: &str) -> Option<Self> {
        let bytes = fs::read(format!("/proc/{process}/stat")).ok()?;
        let text = String::from_utf8_lossy(&bytes);
        // The fields follow the program's name, which may itself contain parentheses.
        let (name, fields) = text.split_once(" (")?.1.rsplit_once(") ")?;
        let field = |index| fields.split(' ').nth(index)?.parse::<i32>().ok();
        Some(Self {
            name: name.to_owned(),
            is_zombie: fields.starts_with('Z'),
            parent: field(1)?,
            group: field(2)?,
            terminal_group: field(5)?,
        })
    }
}

/// Returns the descendants of this process, with parents before their children.
pub(super) fn descendants() -> io::Result<Vec<Pid>> {
    let mut children = HashMap::<i32, Vec<i32>>::new();
    for entry in fs::read_dir("/proc")?.flatten() {
        if let Some(name) = entry.file_name().to_str()
            && let Ok(pid) = name.parse()
            && let Some(stat) = ProcessStat::read(name)
        {
            children.entry(stat.parent).or_default().push(pid);
        }
    }
    let (mut found, mut parents) = (Vec::new(), vec![std::process::id().cast_signed()]);
    while let Some(parent) = parents.pop() {
        for child in children.remove(&parent).unwrap_or_default() {
            parents.push(child);
            found.extend(Pid::from_raw(child));
        }
    }
    Ok(found)
}

/// Returns the name and id of a process for a message, or `None` if the process has exited.
pub(super) fn describe(pid: Pid) -> Option<String> {
    let pid = pid.as_raw_nonzero().to_string();
    let stat = ProcessStat::read(&pid).filter(|stat| !stat.is_zombie)?;
    Some(format!("{:?} (pid {pid})", stat.name))
}

/// Fails if `/proc` belongs to another PID namespace, whose ids would name unrelated processes.
pub(super) fn check_namespace() -> io::Result<()> {
    if fs::read_link("/proc/self")?.to_str() == Some(std::process::id().to_string().as_str()) {
        return Ok(());
    }
    Err(io::Error::other("/proc belongs to another PID namespace"))
}

/// True if this process is in the foreground of a terminal.
pub(super) fn is_foreground() -> bool {
    ProcessStat::read("self").is_some_and(|stat| stat.group == stat.terminal_group)
}

/// Returns the signals that this process ignores, as a mask in which bit 0 is signal 1.
pub(super) fn ignored_signals() -> io::Result<u64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    Ok(mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0))
}
