//! Checks the data directory and resource limits of a node on this machine. The checks are
//! read-only, so the node may be running.

use std::path::{Path, PathBuf};

use kvstore_config::{Config, Engine};
use kvstore_server::{FILES_BESIDE_TABLES, IDENTITY, resolve_etcd_mode};
use rustix::process::{Resource, getrlimit};

use super::{ConfigArgs, key_files, modes};
use crate::findings::Finding;

/// The mounts of this process, on Linux.
const MOUNTS: &str = "/proc/self/mountinfo";

/// File systems whose contents are lost on reboot.
const IN_MEMORY: [&str; 2] = ["tmpfs", "ramfs"];

/// Network file systems.
const REMOTE: [&str; 8] = ["nfs", "nfs4", "cifs", "smb3", "9p", "ceph", "glusterfs", "fuse.sshfs"];

/// Returns the findings for this machine. Skips the checks if it has no data directory.
pub(super) fn check_machine(config: ConfigArgs) -> Vec<Finding> {
    let settings = match config.load().and_then(|settings| Ok(resolve_etcd_mode(&settings)?)) {
        Ok(settings) => settings,
        Err(error) => {
            let text = format!("kvstore serve would not start: {error}").replace('\n', "; ");
            return vec![Finding::warn(
                "configuration",
                &[],
                text,
                "fix the configuration and check it with `kvstore config`",
            )];
        }
    };

    let config = settings.config;
    let data = &config.storage.data_dir;
    if config.storage.engine == Engine::Memory {
        return modes::check(&config);
    }
    match data.join(IDENTITY).try_exists() {
        Ok(true) => {}
        Err(error) if data.is_dir() => {
            let text = format!("cannot check data directory {}: {error}", data.display());
            let remedy = "run doctor as the user that runs the node";
            return vec![Finding::warn("data_unreadable", &[], text, remedy)];
        }
        Ok(false) | Err(_) => return Vec::new(),
    }

    // Mount information is only available on Linux.
    let mounts = std::fs::read_to_string(MOUNTS).unwrap_or_default();
    let full = data.canonicalize().unwrap_or_else(|_| data.clone());
    let place = file_system(&mounts, &full).and_then(|kind| check_file_system(&full, &kind));
    let limit = getrlimit(Resource::Nofile).maximum;
    let limit = limit.and_then(|limit| few_files(&config, limit));
    let keys = key_files::check(&config.storage.encryption_key_files, &full);
    place.into_iter().chain(limit).chain(modes::check(&config)).chain(keys).collect()
}

/// Returns a finding if a file system of type `kind` is unsuitable for data.
fn check_file_system(data: &Path, kind: &str) -> Option<Finding> {
    let (why, remedy) = if IN_MEMORY.contains(&kind) {
        (
            "the data is lost when the machine restarts",
            "move the data directory to a file system that is backed by a disk",
        )
    } else if REMOTE.contains(&kind) {
        (
            "fsync and file locks may be unreliable on this file system",
            "move the data directory to a local disk",
        )
    } else if kind == "overlay" {
        ("the data is lost when the container is removed", "keep the data directory in a volume")
    } else {
        return None;
    };
    let text = format!("data directory {} is on file system {kind}: {why}", data.display());
    Some(Finding::warn("data_place", &[], text, remedy))
}

/// Returns a finding if the open file limit is too low for a node.
fn few_files(config: &Config, limit: u64) -> Option<Finding> {
    let needed = config.storage.open_files_max as u64 + FILES_BESIDE_TABLES;
    let text =
        || format!("the open file limit on this machine is {limit}, but a node needs {needed}");
    let remedy = "raise the limit: ulimit -Hn, or LimitNOFILE of systemd";
    (limit < needed).then(|| Finding::warn("file_limit", &[], text(), remedy))
}

/// Returns the type of the file system that contains `path`, given the contents of [`MOUNTS`]. In
/// each line, the mount point is the fifth field and the type follows a hyphen. Later mounts hide
/// earlier ones.
fn file_system(mounts: &str, path: &Path) -> Option<String> {
    let mount = |line: &str| {
        let (place, kind) = line.split_once(" - ")?;
        let place = place.split(' ').nth(4)?.replace("\\040", " ");
        Some((PathBuf::from(place), kind.split(' ').next()?.to_owned()))
    };
    let around = mounts.lines().filter_map(mount).filter(|(place, _)| path.starts_with(place));
    around.max_by_key(|(place, _)| place.components().count()).map(|(_, kind)| kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r"22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw
23 22 0:21 / /tmp rw shared:2 - tmpfs tmpfs rw
24 22 0:22 / /srv rw - ext4 /dev/sdb rw
25 22 0:23 / /srv rw shared:3 master:4 - nfs4 host:/srv rw
26 22 0:24 / /my\040data rw - xfs /dev/sdc rw";

    #[test]
    fn innermost_and_latest_mount_has_the_data() {
        for (path, kind) in [
            ("/var/lib/kvstore", "ext4"),
            ("/tmp/data", "tmpfs"),
            ("/tmpfiles", "ext4"),
            ("/srv/kv", "nfs4"),
            ("/my data/kv", "xfs"),
        ] {
            assert_eq!(file_system(TEXT, Path::new(path)).as_deref(), Some(kind), "{path}");
        }
        assert_eq!(file_system("", Path::new("/")), None);
    }

    #[test]
    fn volatile_and_network_file_systems_are_reported() {
        let finding_for =
            |kind: &str| check_file_system(Path::new("/data"), kind).map(|finding| finding.text);
        assert_eq!((finding_for("ext4"), finding_for("xfs")), (None, None));
        let text = "data directory /data is on file system tmpfs: the data is lost when the machine restarts";
        assert_eq!(finding_for("tmpfs").as_deref(), Some(text));
        assert!(finding_for("nfs4").is_some() && finding_for("overlay").is_some());
    }

    #[test]
    fn low_open_file_limit_is_reported() {
        let config = Config::default();
        let needed = config.storage.open_files_max as u64 + FILES_BESIDE_TABLES;
        assert_eq!(few_files(&config, needed), None);
        assert!(few_files(&config, needed - 1).is_some());
    }
}
