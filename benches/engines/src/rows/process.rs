//! Benchmarks that need a separate process: crash recovery time and peak memory. The child process
//! is this binary, run with the argument `child`.

use std::process::Command;
use std::time::Instant;

use rustix::process::{Pid, Signal, getpid, kill_process};

use super::{Run, Stage, Unit, cost};
use crate::contestants::{Class, Outcome};
use crate::keys::{key, touch};

/// Time to reopen the database and read one value after the writer was killed.
pub const OPEN: Stage = Stage { rows: &[cost("open-after-kill", Unit::Milliseconds)], run: open };

/// Peak memory of a process that fills the database in random order and reads every key.
pub const MEMORY: Stage = Stage { rows: &[cost("memory-peak", Unit::Mebibytes)], run: memory };

/// The task that a child process runs.
#[derive(Debug, Clone, Copy)]
pub enum Task {
    /// Fills half a memtable, then kills itself.
    Kill,
    /// Writes and reads all keys, then prints its peak memory in KiB.
    Memory,
}

fn open(run: &mut Run<'_>) -> Outcome<()> {
    let status = child(run, "kill").status()?;
    if status.success() {
        return Err("the child process exited normally instead of being killed".into());
    }
    let last = logged_keys(run) - 1;
    let start = Instant::now();
    let db = run.open()?;
    let mut found = None;
    db.get(&key(last), &mut |value| found = Some(touch(value)))?;
    run.note("open-after-kill", start.elapsed().as_secs_f64() * 1e3);
    if found != Some(last) && !run.kind.promises_less(Class::PageCache) {
        return Err(format!("lost the last write before the kill: read {found:?}").into());
    }
    Ok(())
}

fn memory(run: &mut Run<'_>) -> Outcome<()> {
    let output = child(run, "memory").stderr(std::process::Stdio::inherit()).output()?;
    let kib: f64 = String::from_utf8(output.stdout)?.trim().parse()?;
    run.note("memory-peak", kib / 1024.0);
    Ok(())
}

fn child(run: &Run<'_>, task: &str) -> Command {
    let binary = std::env::current_exe().unwrap_or_else(|_| "engines".into());
    let mut command = Command::new(binary);
    command.arg("child").arg(task).args(run.options.arguments(run.kind));
    command
}

/// Returns how many keys to write before the kill: few enough that no engine flushes them to a
/// table. With more keys, a flush would race with the kill, and some engines would have to replay
/// their WAL while others would not.
fn logged_keys(run: &Run<'_>) -> u64 {
    let bytes = run.options.budget.memtable_bytes as u64;
    run.options.keys.min(bytes / 2 / (16 + 100))
}

/// Runs a task in the child process.
pub fn perform(task: Task, run: &mut Run<'_>) -> Outcome<()> {
    let db = run.open()?;
    let keys = match task {
        Task::Kill => logged_keys(run),
        Task::Memory => run.options.keys,
    };
    let mut order = run.random.permutation(keys);
    // Write the highest key last, because the parent reads that key to verify recovery.
    let last = keys - 1;
    order.retain(|index| *index != last);
    order.push(last);
    for index in order {
        db.put(&key(index), run.values.next(index, 100), Class::PageCache)?;
    }
    match task {
        Task::Kill => {
            let own: Pid = getpid();
            Ok(kill_process(own, Signal::KILL)?)
        }
        Task::Memory => {
            for index in run.random.permutation(keys) {
                db.get(&key(index), &mut |value| _ = touch(value))?;
            }
            let status = std::fs::read_to_string("/proc/self/status")?;
            let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
            let kib = line.and_then(|line| line.split_whitespace().next());
            println!("{}", kib.ok_or("/proc/self/status has no VmHWM")?);
            Ok(())
        }
    }
}
