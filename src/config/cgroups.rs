//! Finds the cgroups of this process (v1 or v2), and reads their CPU limit.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the number of cores that this process may use. Unlike
/// [`std::thread::available_parallelism`], it does not round a limit such as half a core.
pub fn cores() -> f64 {
    let whole = std::thread::available_parallelism().map_or(1, usize::from);
    let whole = f64::from(u32::try_from(whole).unwrap_or(u32::MAX));

    // A higher quota cannot be used, because the machine or the affinity mask has too few cores.
    cpu_quota(Path::new("/")).filter(|quota| *quota < whole + 1.0).unwrap_or(whole)
}

/// Returns the lowest CPU quota, in cores. An unlimited cgroup reports `max` (v2) or -1 (v1).
fn cpu_quota(root: &Path) -> Option<f64> {
    let quota_of = |directory: PathBuf| {
        let read = |file: &str| fs::read_to_string(directory.join(file)).ok();
        let v1 = || Some(format!("{} {}", read("cpu.cfs_quota_us")?, read("cpu.cfs_period_us")?));
        let text = read("cpu.max").or_else(v1)?;

        let mut numbers = text.split_whitespace().map(|it| it.parse::<u32>().ok());
        let quota = f64::from(numbers.next()??);
        let period = f64::from(numbers.next()??);
        Some(quota / period).filter(|cores| cores.is_normal())
    };
    directories(root, "cpu").into_iter().filter_map(quota_of).min_by(f64::total_cmp)
}

/// Returns the directories of this process's cgroups and their ancestors, in the hierarchies that
/// may have `controller`.
pub(super) fn directories(root: &Path, controller: &str) -> Vec<PathBuf> {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let groups = read("proc/self/cgroup");
    let mounts = read("proc/self/mountinfo");

    let mut directories = Vec::new();
    for (mount_point, group) in mounts.lines().filter_map(|it| locate(it, &groups, controller)) {
        directories.extend(group.ancestors().map(|group| root.join(mount_point).join(group)));
    }
    directories
}

/// Reads a line of `/proc/self/mountinfo`, and returns the mount point and this process's cgroup
/// below it, both as relative paths. `groups` is the text of `/proc/self/cgroup`.
fn locate<'a>(mount: &'a str, groups: &'a str, controller: &str) -> Option<(&'a Path, &'a Path)> {
    let (mount, kind) = mount.split_once(" - ")?;
    let (kind, options) = kind.split_once(' ')?;
    let mut fields = mount.split(' ').skip(3);
    let mounted_group = fields.next()?;
    let mount_point = Path::new(fields.next()?.strip_prefix('/')?);

    // cgroup v2 has a single hierarchy, whose line lists no controllers.
    let listed = match kind {
        "cgroup2" => "",
        "cgroup" if options.split([',', ' ']).any(|name| name == controller) => controller,
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (_, rest) = line.split_once(':')?;
        let (list, group) = rest.split_once(':')?;
        list.split(',').any(|name| name == listed).then_some(group)
    })?;

    // In a container, `/proc/self/cgroup` may show the cgroup's full path on the host, although
    // only the container's own cgroup is mounted. Make the path relative to the mounted cgroup.
    Some((mount_point, Path::new(group).strip_prefix(mounted_group).unwrap_or(Path::new(""))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota(files: &[(&str, &str)]) -> Option<f64> {
        let root = tempfile::tempdir().expect("a temporary directory");
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("a file is in a directory")).expect("created");
            fs::write(path, text).expect("written");
        }
        cpu_quota(root.path())
    }

    #[test]
    fn lowest_cpu_quota_applies_in_both_cgroup_versions() {
        let mut v2 = vec![
            ("proc/self/cgroup", "0::/pod/node\n"),
            ("proc/self/mountinfo", "9 8 0:26 / /cg ro - cgroup2 cgroup rw\n"),
            ("cg/cpu.max", "max 100000\n"),
        ];
        assert_eq!(quota(&v2), None);
        v2.push(("cg/pod/node/cpu.max", "200000 100000\n"));
        v2.push(("cg/pod/cpu.max", "50000 100000\n"));
        assert_eq!(quota(&v2), Some(0.5));

        let mut v1 = vec![
            ("proc/self/cgroup", "6:cpuset:/other\n5:cpu,cpuacct:/docker/7f\n"),
            ("proc/self/mountinfo", "7 6 0:32 /docker/7f /cg ro - cgroup cgroup rw,cpu,cpuacct\n"),
            ("cg/cpu.cfs_period_us", "100000\n"),
            ("cg/cpu.cfs_quota_us", "-1\n"),
        ];
        assert_eq!(quota(&v1), None);
        v1.push(("cg/cpu.cfs_quota_us", "150000\n"));
        assert_eq!(quota(&v1), Some(1.5));
    }
}
