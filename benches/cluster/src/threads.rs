//! Reads the scheduler state of a cluster's threads from `/proc`.

use std::collections::HashMap;
use std::fs;
use std::path::PathBuf;

use crate::Outcome;
use crate::cluster::Cluster;
use crate::process::number_after;

/// All threads of all nodes at one point in time.
#[derive(Debug, Default)]
pub struct Threads {
    /// Voluntary context switches by thread, because an exiting thread takes its count with it.
    switches: HashMap<PathBuf, u64>,
    /// True if a thread is runnable or waits for the disk.
    pub is_busy: bool,
}

impl Threads {
    pub fn read(cluster: &Cluster) -> Outcome<Self> {
        let mut threads = Self::default();
        for node in &cluster.nodes {
            for thread in fs::read_dir(format!("/proc/{}/task", node.pid()))? {
                let thread = thread?.path();
                let status = fs::read_to_string(thread.join("status")).unwrap_or_default();
                threads.add(thread, &status);
            }
        }
        Ok(threads)
    }

    fn add(&mut self, thread: PathBuf, status: &str) {
        if let Some(count) = number_after("voluntary_ctxt_switches:", status) {
            self.switches.insert(thread, count);
            self.is_busy |= !status.contains("\nState:\tS");
        }
    }

    /// Returns the number of voluntary context switches since `before`.
    pub fn wake_ups_since(&self, before: &Self) -> u64 {
        let earlier = |thread| before.switches.get(thread).copied().unwrap_or(0);
        self.switches.iter().map(|(thread, count)| count.saturating_sub(earlier(thread))).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn thread(name: &str, state: char, switches: u64) -> Threads {
        let status = format!(
            "Name:\tx\nState:\t{state}\nvoluntary_ctxt_switches:\t{switches}\n\
             nonvoluntary_ctxt_switches:\t99\n"
        );
        let mut threads = Threads::default();
        threads.add(name.into(), &status);
        threads
    }

    #[test]
    fn wake_ups_count_new_threads_and_ignore_exited_threads() {
        assert_eq!(thread("1", 'S', 7).wake_ups_since(&thread("1", 'S', 5)), 2);
        assert_eq!(thread("2", 'S', 3).wake_ups_since(&thread("1", 'S', 5)), 3);
    }

    #[test]
    fn running_and_blocked_threads_are_busy() {
        assert_eq!(['S', 'R', 'D'].map(|state| thread("1", state, 5).is_busy), [false, true, true]);
    }
}
