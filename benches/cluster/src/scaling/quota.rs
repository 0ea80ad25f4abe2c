//! Limits each node's CPU time with CFS bandwidth control, in cgroup v1 or v2.
//!
//! The benchmark changes only the cgroups that it creates, and removes them on drop.

use std::fs;
use std::path::{Path, PathBuf};

use crate::Outcome;
use crate::cluster::Cluster;

/// The period is short, so that throttling delays a node far less than a Raft heartbeat interval.
pub const PERIOD_MICROS: usize = 20_000;

const HINT: &str = "run as root, pass cgroup=PATH with a writable cgroup whose children have the \
                    cpu controller, or pass quota=none";

/// One cgroup for each node. Must outlive the nodes, because only empty cgroups can be removed.
#[derive(Debug)]
pub struct Quotas {
    groups: Vec<PathBuf>,
    is_v2: bool,
    percent: usize,
}

impl Quotas {
    /// Creates `count` cgroups, whose quota is not enforced yet.
    pub fn create(parent: Option<&Path>, count: usize, percent: usize) -> Outcome<Self> {
        let parent = parent.map_or_else(default_parent, Path::to_owned);
        let is_v2 = fs::read_to_string(parent.join("cgroup.subtree_control"))
            .is_ok_and(|controllers| controllers.split_whitespace().any(|name| name == "cpu"));
        if !is_v2 && !parent.join("cpu.cfs_quota_us").exists() {
            return Err(format!("{} offers no CPU quotas; {HINT}", parent.display()).into());
        }
        let mut quotas = Self { groups: Vec::new(), is_v2, percent };
        for node in 1..=count {
            let group = parent.join(format!("kvstore-bench-{}-n{node}", std::process::id()));
            fs::create_dir(&group)
                .map_err(|error| format!("cannot create {}: {error}; {HINT}", group.display()))?;
            quotas.groups.push(group);
        }
        Ok(quotas)
    }

    /// Moves each node, with all its threads, into its cgroup.
    pub fn attach(&self, cluster: &Cluster) -> Outcome<()> {
        let mut pairs = self.groups.iter().zip(&cluster.nodes);
        pairs.try_for_each(|(group, node)| write(group, "cgroup.procs", &node.pid().to_string()))
    }

    /// Applies or lifts the quota of all nodes.
    pub fn set_enforced(&self, is_enforced: bool) -> Outcome<()> {
        let micros = (PERIOD_MICROS * self.percent / 100).to_string();
        for group in &self.groups {
            if self.is_v2 {
                let quota = if is_enforced { &micros } else { "max" };
                write(group, "cpu.max", &format!("{quota} {PERIOD_MICROS}"))?;
            } else {
                write(group, "cpu.cfs_period_us", &PERIOD_MICROS.to_string())?;
                write(group, "cpu.cfs_quota_us", if is_enforced { &micros } else { "-1" })?;
            }
        }
        Ok(())
    }
}

impl Drop for Quotas {
    fn drop(&mut self) {
        for group in &self.groups {
            if let Err(error) = fs::remove_dir(group) {
                eprintln!("cannot remove {}: {error}", group.display());
            }
        }
    }
}

/// Returns this process's cgroup in v1. In v2 it returns the root, because other cgroups cannot
/// have both processes and children with controllers.
fn default_parent() -> PathBuf {
    let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let own = memberships.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        controllers.split(',').any(|name| name == "cpu").then_some(path)
    });
    let mount = Path::new("/sys/fs/cgroup/cpu");
    match own.map(|path| mount.join(path)) {
        Some(group) if group.exists() => group,
        // A container mounts its own cgroup as the root.
        Some(_) => mount.to_owned(),
        None => "/sys/fs/cgroup".into(),
    }
}

fn write(group: &Path, file: &str, value: &str) -> Outcome<()> {
    let path = group.join(file);
    fs::write(&path, value).map_err(|error| {
        format!("cannot write {value} to {}: {error}; {HINT}", path.display()).into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v2_needs_the_cpu_controller_and_sets_cpu_max() -> Outcome<()> {
        let parent = std::env::temp_dir().join(format!("quota-test-{}", std::process::id()));
        fs::create_dir(&parent)?;
        write(&parent, "cgroup.subtree_control", "cpuset io\n")?;
        assert!(Quotas::create(Some(&parent), 1, 15).is_err());
        write(&parent, "cgroup.subtree_control", "cpuset cpu io\n")?;
        let quotas = Quotas::create(Some(&parent), 1, 15)?;
        let group = quotas.groups[0].clone();
        for (is_enforced, expected) in [(true, "3000 20000"), (false, "max 20000")] {
            quotas.set_enforced(is_enforced)?;
            assert_eq!(fs::read_to_string(group.join("cpu.max"))?, expected);
        }
        fs::remove_file(group.join("cpu.max"))?;
        drop(quotas);
        assert!(!group.exists());
        Ok(fs::remove_dir_all(parent)?)
    }
}
