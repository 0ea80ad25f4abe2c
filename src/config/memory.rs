//! Detects the available memory and derives the node's memory budgets from it.
//!
//! A node uses [`Memory::USUAL`], or the limit of its machine, service or container if that is
//! lower. `kvstore.memory` overrides both. Budgets that are not set explicitly are scaled to
//! this amount.

use std::fs;
use std::path::Path;

use super::cgroups;
use super::keys::show_size;
use super::problem::Origin;
use super::settings::Config;

/// The amount of memory that a node may use, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory(pub u64);

/// The memory available to this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DetectedMemory {
    /// The amount, in bytes.
    pub bytes: u64,
    /// True if a container or service (cgroup) limit is lower than the machine's memory.
    pub is_limited: bool,
}

/// The key that overrides the detected amount.
const KEY: &str = "kvstore.memory";

const MEMTABLE: &str = "kvstore.storage.memtable.max-size";
const CACHE: &str = "kvstore.storage.block-cache.max-size";
const IN_FLIGHT: &str = "kvstore.limits.in-flight-size";
const CONNECTIONS: &str = "kvstore.http2.connections-max";

/// Baseline memory use of an empty node, including headroom for connections.
const BASE: u64 = 96 << 20;

const MIB: u64 = 1 << 20;

impl Memory {
    /// The minimum that a node needs.
    pub const LEAST: u64 = 128 << 20;

    /// The amount of memory for which the default memtable, cache and request budgets are sized.
    pub const USUAL: u64 = 2 << 30;

    /// Scales a default memory budget down to fit this node's memory, rounding to whole MiB. The
    /// `usual` argument is the unscaled budget, which a node with at least `Memory::USUAL` bytes
    /// gets.
    pub fn share(self, usual: usize) -> usize {
        let room = u128::from(self.0.clamp(Self::LEAST, Self::USUAL) - BASE);
        let share = usual as u128 * room / u128::from(Self::USUAL - BASE);
        let share = usize::try_from(share).expect("a scaled budget is at most the default budget");
        if share == usual { usual } else { usual.min((share >> 20).max(1) << 20) }
    }

    /// Returns the block cache budget. The cache also gets half of any memory above
    /// `Memory::USUAL`, because all other budgets stop growing at that amount.
    fn cache(self, usual: usize) -> usize {
        let more = self.0.saturating_sub(Self::USUAL) / 2 / MIB * MIB;
        self.share(usual).saturating_add(usize::try_from(more).unwrap_or(usize::MAX))
    }
}

/// A setting whose default is derived from the machine or from another setting.
pub(super) struct DerivedSetting {
    pub(super) key: &'static str,
    pub(super) text: String,
    pub(super) origin: Origin,
}

/// Derives values for the memory-related keys that are not set explicitly. Returns only those that
/// differ from the defaults in `config`.
pub(super) fn derive_budgets(
    config: &Config,
    found: Option<DetectedMemory>,
    is_set: impl Fn(&'static str) -> bool,
) -> Vec<DerivedSetting> {
    let mut fitted = Vec::new();
    let mut memory = config.memory;
    if let Some(found) = found.filter(|found| found.bytes < memory.0 && !is_set(KEY)) {
        memory = Memory(found.bytes.max(Memory::LEAST));
        let origin =
            Origin::Found(if found.is_limited { "limit of the container" } else { "machine" });
        fitted.push(DerivedSetting { key: KEY, text: show_size(memory.0), origin });
    }
    let (storage, limits) = (&config.storage, &config.limits);
    let in_flight = memory.share(limits.in_flight_size).max(limits.request_size);
    let budgets = [
        (MEMTABLE, storage.memtable_max_size, memory.share(storage.memtable_max_size)),
        (CACHE, storage.block_cache_max_size, memory.cache(storage.block_cache_max_size)),
        (IN_FLIGHT, limits.in_flight_size, in_flight),
    ];
    let changed = budgets.into_iter().filter(|&(key, usual, now)| now != usual && !is_set(key));
    fitted.extend(changed.map(|(key, _, now)| DerivedSetting {
        key,
        text: show_size(now as u64),
        origin: Origin::Found(KEY),
    }));
    // `share` scales byte counts and rounds to whole MiB. To scale the connection limit with it,
    // multiply the limit by 1 MiB first and divide the result by 1 MiB.
    let usual = config.http2.connections_max;
    let connections = memory.share(usual.saturating_mul(1 << 20)) >> 20;
    if connections != usual && !is_set(CONNECTIONS) {
        let (text, origin) = (connections.to_string(), Origin::Found(KEY));
        fitted.push(DerivedSetting { key: CONNECTIONS, text, origin });
    }
    fitted
}

/// Returns a warning if the available memory is below the minimum or below the configured budgets.
pub(super) fn warn(config: &Config, found: Option<DetectedMemory>) -> Option<String> {
    let bytes = found?.bytes;
    let storage = &config.storage;
    let budgets = 4 * storage.memtable_max_size as u64 + storage.block_cache_max_size as u64;
    if bytes < Memory::LEAST {
        let (there, least) = (show_size(bytes), show_size(Memory::LEAST));
        return Some(format!("only {there} of memory is available; a node needs at least {least}"));
    }
    (budgets > bytes).then(|| {
        format!(
            "memtables (4 times {MEMTABLE}) and the block cache ({CACHE}) may use up to {}, but only {} of memory is available",
            show_size(budgets),
            show_size(bytes / MIB * MIB)
        )
    })
}

/// Detects the memory available to this process: the machine's memory, or the lowest limit of the
/// process's cgroups. Returns `None` if `/proc/meminfo` is unavailable.
pub fn memory() -> Option<DetectedMemory> {
    memory_below(Path::new("/"))
}

fn memory_below(root: &Path) -> Option<DetectedMemory> {
    let text = fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let machine = line.trim().strip_suffix("kB")?.trim_end().parse::<u64>().ok()? * 1024;

    // An unlimited cgroup reports `max` (v2) or a huge number (v1).
    let names = ["memory.max", "memory.high", "memory.limit_in_bytes"];
    let directories = cgroups::directories(root, "memory");
    let files = directories.iter().flat_map(|directory| names.map(|name| directory.join(name)));
    let limits = files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse::<u64>().ok());

    let bytes = limits.fold(machine, u64::min);
    Some(DetectedMemory { bytes, is_limited: bytes < machine })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: &str = "MemTotal:       24684400 kB\nMemFree:        22265292 kB\n";

    /// Returns the memory detected from these files, in MiB, and whether a cgroup limits it.
    fn found(files: &[(&str, &str)]) -> Option<(u64, bool)> {
        let root = tempfile::tempdir().expect("a temporary directory");
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("a file is in a directory")).expect("made");
            fs::write(path, text).expect("written");
        }
        memory_below(root.path()).map(|found| (found.bytes >> 20, found.is_limited))
    }

    #[test]
    fn memory_of_the_machine_counts_without_a_limit() {
        assert_eq!(found(&[]), None);
        assert_eq!(found(&[("proc/meminfo", MACHINE)]), Some((24_105, false)));
        let free = [
            ("proc/meminfo", MACHINE),
            ("proc/self/cgroup", "0::/user.slice\n"),
            (
                "proc/self/mountinfo",
                "29 23 0:26 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw\n",
            ),
            ("sys/fs/cgroup/user.slice/memory.max", "max\n"),
            ("sys/fs/cgroup/user.slice/memory.high", "max\n"),
        ];
        assert_eq!(found(&free), Some((24_105, false)));
    }

    #[test]
    fn lowest_limit_of_nested_groups_counts() {
        let mount = "29 23 0:26 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";
        let mut files = vec![
            ("proc/meminfo", MACHINE),
            ("proc/self/cgroup", "0::/system.slice/kvstore.service\n"),
            ("proc/self/mountinfo", mount),
            ("sys/fs/cgroup/system.slice/kvstore.service/memory.max", "1073741824\n"),
        ];
        assert_eq!(found(&files), Some((1024, true)));
        files.push(("sys/fs/cgroup/system.slice/memory.max", "536870912\n"));
        assert_eq!(found(&files), Some((512, true)), "the parent cgroup's limit applies");
        // Above `memory.high`, the kernel throttles the process until it releases memory.
        files.push(("sys/fs/cgroup/system.slice/kvstore.service/memory.high", "268435456\n"));
        assert_eq!(found(&files), Some((256, true)));
    }

    #[test]
    fn container_limit_is_read_from_the_mount_root() {
        let v2 = [
            ("proc/meminfo", MACHINE),
            ("proc/self/cgroup", "0::/\n"),
            ("proc/self/mountinfo", "9 8 0:26 / /sys/fs/cgroup ro,nosuid - cgroup2 cgroup rw\n"),
            ("sys/fs/cgroup/memory.max", "268435456\n"),
        ];
        assert_eq!(found(&v2), Some((256, true)));
        // cgroup v1 reports host paths, but only the container's own cgroup is mounted.
        let v1 = [
            ("proc/meminfo", MACHINE),
            ("proc/self/cgroup", "5:cpu,cpuacct:/docker/7f\n4:memory:/docker/7f\n0::/\n"),
            (
                "proc/self/mountinfo",
                "7 6 0:32 /docker/7f /sys/fs/cgroup/cpu ro - cgroup cgroup rw,cpu,cpuacct\n\
                 8 6 0:33 /docker/7f /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n",
            ),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "268435456\n"),
        ];
        assert_eq!(found(&v1), Some((256, true)));
    }

    #[test]
    fn cgroup_v1_limit_is_read_on_hybrid_hosts() {
        let mounts = "36 32 0:33 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
                      42 32 0:39 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        let mut files = vec![
            ("proc/meminfo", MACHINE),
            ("proc/self/cgroup", "4:memory:/a/b\n0::/\n"),
            ("proc/self/mountinfo", mounts),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("sys/fs/cgroup/memory/a/b/memory.limit_in_bytes", "9223372036854771712\n"),
        ];
        assert_eq!(found(&files), Some((24_105, false)), "a huge number means no limit");
        files.push(("sys/fs/cgroup/memory/a/memory.limit_in_bytes", "1073741824\n"));
        assert_eq!(found(&files), Some((1024, true)));
    }

    #[test]
    fn budgets_together_leave_room_for_the_node() {
        let usual = Config::default();
        let mut before = 0;
        for mebibytes in (128..2048).step_by(64).chain([2048, 4096, 65_536]) {
            let memory = Memory(mebibytes << 20);
            let memtables = 4 * memory.share(usual.storage.memtable_max_size);
            let cache = memory.cache(usual.storage.block_cache_max_size);
            let all = (memtables + cache) as u64;
            assert!(all >= before, "more memory, larger budgets: {mebibytes}");
            assert!(all + 64 * MIB <= memory.0, "{mebibytes} MiB: {all}");
            before = all;
        }
        assert_eq!(Memory(Memory::USUAL).share(100 << 20), 100 << 20);
        assert_eq!(Memory(u64::MAX).share(100 << 20), 100 << 20);
        assert_eq!(Memory(256 << 20).share(100 << 20), 8 << 20);
    }
}
