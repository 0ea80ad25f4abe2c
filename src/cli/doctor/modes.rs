//! Finds data, backup and audit files that other users can access.
//!
//! A node creates these files for their owner only, but never changes the mode of an existing file.
//! Directories are not reported, because they reveal only file names, and volumes are often mounted
//! with a fixed mode.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use kvstore_config::Config;
use kvstore_storage::util::fs::visit_usage;
use kvstore_tools::output::count;

use crate::findings::Finding;

/// The permission bits of a file's group.
const GROUP: u32 = 0o070;

/// The permission bits of all other users.
const OTHERS: u32 = 0o007;

/// The setgid bit, which makes new files in a directory inherit the directory's group.
const SETGID: u32 = 0o2000;

/// The directory within the data directory in which sled creates files with the default mode.
const SLED_FILES: &str = "sled/sled";

/// Returns one finding for each data, backup or audit location that has files which other users can
/// access.
pub(super) fn check(config: &Config) -> Vec<Finding> {
    let data = &config.storage.data_dir;
    let target = config.backup.url.as_deref().filter(|url| !url.contains("://")).map(Path::new);
    let locations = [
        ("data directory", Some(data.as_path())),
        ("backup directory", config.backup.dir.as_deref()),
        ("backup target", target),
        ("audit log", config.logging.audit.as_deref()),
    ];
    let mut skipped = Vec::new();
    skipped.extend(data.join(SLED_FILES).canonicalize().ok().filter(|sled| is_private(sled)));
    let mut findings = Vec::new();
    for (name, path) in locations {
        let Some(path) = path.and_then(|path| path.canonicalize().ok()) else { continue };
        findings.extend(check_location(name, &path, &skipped));
        // One checked directory may be inside another, so avoid reporting the same file twice.
        skipped.push(path);
    }
    findings
}

/// Checks the file `path`, or the files below the directory `path` that are not below `skipped`.
fn check_location(name: &str, path: &Path, skipped: &[PathBuf]) -> Option<Finding> {
    let (mut exposed, mut example) = (0, None);
    let mut visit = |file: PathBuf| {
        let is_skipped = skipped.iter().any(|skipped| file.starts_with(skipped));
        if !is_skipped && let Some(mode) = exposed_mode(&file) {
            exposed += 1;
            example.get_or_insert((file, mode));
        }
    };
    if path.is_dir() {
        visit_usage(path, &mut |relative, _| visit(path.join(relative)));
    } else {
        visit(path.to_owned());
    }
    let (file, mode) = example?;
    let files = count(exposed, "file", "files");
    let text = format!(
        "other users can access {files} of the {name}; {} has mode {mode:04o}",
        file.display()
    );
    let remedy = format!("restrict access to the owner: chmod -R go= '{}'", path.display());
    Some(Finding::warn("file_modes", &[], text, &remedy))
}

/// Returns the mode of `file` if it is a regular file that other users can access. Group access
/// is accepted in a setgid directory, because that is how Kubernetes applies a pod's `fsGroup`.
pub(super) fn exposed_mode(file: &Path) -> Option<u32> {
    let mode = fs::symlink_metadata(file).ok().filter(Metadata::is_file)?.mode() & 0o777;
    let is_for_group = || file.parent().and_then(mode_of).is_some_and(|mode| mode & SETGID != 0);
    (mode & OTHERS != 0 || mode & GROUP != 0 && !is_for_group()).then_some(mode)
}

fn is_private(directory: &Path) -> bool {
    mode_of(directory).is_some_and(|mode| mode & (GROUP | OTHERS) == 0)
}

fn mode_of(path: &Path) -> Option<u32> {
    fs::metadata(path).ok().map(|metadata| metadata.mode())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn files_that_others_can_access_are_reported_once() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let path = |name: &str| root.path().join(name);
        let chmod = |name: &str, mode| {
            fs::set_permissions(path(name), fs::Permissions::from_mode(mode)).expect("it exists");
        };
        for name in ["data/a", "data/backups/b", "data/sled/sled/db", "audit"] {
            fs::create_dir_all(path(name).parent().expect("a parent")).expect("created");
            fs::write(path(name), "").expect("written");
            chmod(name, 0o600);
        }
        let mut config = Config::default();
        config.storage.data_dir = path("data");
        config.backup.dir = Some(path("data/backups"));
        config.logging.audit = Some(path("audit"));
        let texts = || check(&config).into_iter().map(|finding| finding.text).collect::<Vec<_>>();
        chmod("data/sled/sled", 0o700);
        chmod("data/sled/sled/db", 0o644);
        chmod("data", 0o2775);
        chmod("data/a", 0o660);
        assert_eq!(texts(), [""; 0]);

        chmod("data", 0o755);
        chmod("data/sled/sled", 0o755);
        chmod("data/backups/b", 0o604);
        chmod("audit", 0o640);
        let [data, audit] = <[_; 2]>::try_from(texts()).expect("two findings");
        assert!(data.starts_with("other users can access 3 files of the data directory"), "{data}");
        assert!(audit.ends_with("/audit has mode 0640"), "{audit}");
    }
}
