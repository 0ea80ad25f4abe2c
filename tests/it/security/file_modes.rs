//! Tests that data, backup and audit files are created for their owner only, that existing files
//! keep their modes, and that `doctor` reports those files.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use kvstore_storage::util::fs::visit_usage;

use crate::support::cli::{Ended, program, run};
use crate::support::process::Program;

const AUDIT: &str = "kvstore.audit.file=audit/log";

fn mode(path: &Path) -> u32 {
    fs::metadata(path).map_or(0, |metadata| metadata.permissions().mode() & 0o777)
}

/// Returns the files and directories below `root` that other users can access.
fn exposed(root: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    visit_usage(root, &mut |path, _| {
        // sled chooses the modes of the files within its private directory.
        let is_checked = path.parent().is_some_and(|parent| !parent.starts_with("data/sled/sled"));
        if is_checked && mode(&root.join(path)) & 0o077 != 0 {
            found.push(path.to_owned());
        }
    });
    found
}

fn cli(node: &Program, directory: &Path, args: &[&str]) -> Ended {
    run(program().args(args).env("KVSTORE_ENDPOINTS", &node.grpc).current_dir(directory), b"")
}

fn doctor_reports_modes(node: &Program, directory: &Path) -> bool {
    let ended = cli(node, directory, &["doctor", "--output", "json", "--set", AUDIT]);
    assert_eq!(ended.err, "");
    String::from_utf8_lossy(&ended.out).contains("\"file_modes\"")
}

#[test]
fn new_files_are_private() {
    for engine in ["kvstore.storage.engine=lsm", "kvstore.storage.engine=sled"] {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let root = directory.path();
        fs::write(root.join("key"), [7; 32]).expect("written");
        let node = Program::start(root, &[engine, AUDIT, "kvstore.hash-ring.shards=1"]);
        for args in [
            &["put", "a", "1"][..],
            &["backup", "create"],
            &["backup", "create", "plain"],
            &["backup", "create", "encrypted", "--key-file", "key"],
        ] {
            let ended = cli(&node, root, args);
            assert_eq!(ended.code, 0, "{args:?}: {}", ended.err);
        }
        fs::remove_file(root.join("key")).expect("removed");
        for name in ["data", "audit", "backups", "plain", "encrypted"] {
            assert_eq!(mode(&root.join(name)), 0o700, "{engine}: {name}");
        }
        assert_eq!(exposed(root), Vec::<PathBuf>::new(), "{engine}");
        assert!(!doctor_reports_modes(&node, root), "{engine}");
    }
}

#[test]
fn existing_files_keep_their_modes_and_doctor_reports_them() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let root = directory.path();
    drop(Program::start(root, &[AUDIT]));
    let widened = [("audit/log", 0o644), ("data", 0o755), ("data/LOCK", 0o644)];
    for (name, mode) in widened {
        fs::set_permissions(root.join(name), fs::Permissions::from_mode(mode)).expect("it exists");
    }
    let node = Program::start(root, &[AUDIT]);
    assert_eq!(widened.map(|(name, _)| (name, mode(&root.join(name)))), widened);
    assert!(doctor_reports_modes(&node, root));
}
