//! Measures the disk usage of a directory, like `du`.

use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The unit of `st_blocks`, which is independent of the file system's block size.
const BLOCK_BYTES: u64 = 512;

/// Returns the recursive disk usage of `directory` as `du` counts it: in allocated blocks, and
/// counting hard-linked files once.
///
/// Files that cannot be read count as zero, because files may be deleted concurrently.
pub fn disk_usage(directory: &Path) -> u64 {
    let mut bytes = 0;
    visit_usage(directory, &mut |_, more| bytes += more);
    bytes
}

/// Like [`disk_usage`], but calls `visit` with each path, relative to `directory`, and its usage. A
/// hard-linked file is reported once, under its first path in sort order.
pub fn visit_usage(directory: &Path, visit: &mut dyn FnMut(&Path, u64)) {
    let mut linked = HashSet::new();
    let mut rest = vec![PathBuf::new()];
    while let Some(path) = rest.pop() {
        let full = directory.join(&path);
        let Ok(found) = fs::symlink_metadata(&full) else { continue };
        if found.is_dir() {
            let Ok(entries) = fs::read_dir(&full) else { continue };
            let mut names: Vec<_> = entries.flatten().map(|entry| entry.file_name()).collect();
            names.sort_unstable_by(|one, two| two.cmp(one));
            rest.extend(names.into_iter().map(|name| path.join(name)));
        } else if found.nlink() > 1 && !linked.insert((found.dev(), found.ino())) {
            continue;
        }
        visit(&path, found.blocks() * BLOCK_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn usage_equals_that_of_du() {
        let place = tempfile::tempdir().expect("a temporary directory");
        let path = |name: &str| place.path().join(name);
        fs::create_dir_all(path("b/c")).expect("made");
        for (name, bytes) in [("a", 1), ("b/one", 100_000), ("b/c/two", 5_000), ("b/c/empty", 0)] {
            fs::write(path(name), vec![7; bytes]).expect("written");
        }
        // Neither a hard link nor a sparse file adds to the disk usage.
        fs::hard_link(path("b/one"), path("b/c/link")).expect("linked");
        fs::File::create(path("hole")).expect("made").set_len(1 << 30).expect("grown");
        std::os::unix::fs::symlink(path("b"), path("again")).expect("linked");

        let mut command = Command::new("du");
        let reported = command.args(["-s", "--block-size=1"]).arg(place.path()).output();
        let reported = String::from_utf8(reported.expect("du runs").stdout).expect("text");
        let reported = reported.split_whitespace().next().and_then(|bytes| bytes.parse().ok());
        assert_eq!(Some(disk_usage(place.path())), reported);
        let mut links = Vec::new();
        visit_usage(place.path(), &mut |path, bytes| {
            if bytes >= 100_000 {
                links.push(path.to_owned());
            }
        });
        assert_eq!(links, [Path::new("b/c/link")]);
        assert_eq!(disk_usage(&path("nowhere")), 0);
    }
}
