//! Records a CPU profile of all nodes with `perf`.

use std::io;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::Outcome;
use crate::cluster::Cluster;

/// A running `perf record`, which is killed on drop.
pub struct Profiler(Child);

impl Profiler {
    /// Records the next `time` into `file`.
    pub fn start(cluster: &Cluster, file: &Path, time: Duration) -> Outcome<Self> {
        let child = Command::new("perf")
            .args(["record", "-g", "-F", "1999", "--no-buildid", "--no-bpf-event"])
            .args(["-p", &cluster.pid_list(), "-o"])
            .arg(file)
            .args(["--", "sleep", &time.as_secs_f64().to_string()])
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| format!("cannot run perf: {error}; install it or omit profile="))?;
        Ok(Self(child))
    }

    /// Waits until the profile is complete.
    pub fn finish(mut self) -> Outcome<()> {
        let log = self.0.stderr.take().map(io::read_to_string).transpose()?.unwrap_or_default();
        match self.0.wait()? {
            status if status.success() => Ok(()),
            status => Err(format!("perf record failed, {status}: {log}").into()),
        }
    }
}

impl Drop for Profiler {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
