//! Finds the key of each file from its header. This needs no key, and changes nothing.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use kvstore_storage::util::fs::{DAMAGED, FileSystem};

use crate::converter::TEMPORARY;
use crate::fs::{Header, KeyId, Keyring};

/// More directory levels than kvstore creates. The limit ends a cycle of symbolic links.
const DEPTH_MAX: usize = 4;

/// The files under some paths. Empty files are omitted, because they need no key.
#[derive(Debug, Default)]
pub struct Inventory {
    pub(crate) files: Vec<StoredFile>,
    directories: Vec<PathBuf>,
    /// The first error, if the inventory is incomplete.
    pub error: Option<io::Error>,
}

#[derive(Debug)]
pub(crate) struct StoredFile {
    pub(crate) path: PathBuf,
    pub(crate) key: Option<KeyId>,
    bytes: u64,
    is_quarantined: bool,
}

impl Inventory {
    /// Scans the files and directories `roots`, which need not exist. `stored` must not decrypt.
    pub fn scan(stored: &dyn FileSystem, roots: &[PathBuf]) -> Self {
        let mut inventory = Self::default();
        let mut pending: Vec<_> = roots.iter().map(|root| (root.clone(), 0)).collect();

        while let Some((path, depth)) = pending.pop() {
            match inventory.visit(stored, &path, depth) {
                Ok(names) if depth < DEPTH_MAX => {
                    let is_data =
                        |name: &&String| ![TEMPORARY, "lost+found"].contains(&name.as_str());
                    pending
                        .extend(names.iter().filter(is_data).map(|it| (path.join(it), depth + 1)));
                }
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    let message = format!("cannot read {}: {error}", path.display());
                    inventory.error.get_or_insert(io::Error::new(error.kind(), message));
                }
                _ => {}
            }
        }
        inventory
    }

    /// Records a file or directory, and returns the names within it.
    fn visit(
        &mut self,
        stored: &dyn FileSystem,
        path: &Path,
        depth: usize,
    ) -> io::Result<Vec<String>> {
        match stored.list(path) {
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => {}
            names => return names.inspect(|_| self.directories.push(path.to_owned())),
        }

        let file = stored.open(path)?;
        let bytes = file.size()?;
        if bytes > 0 {
            let key = Header::read(&*file)?.map(|header| header.key);
            let mut names = path.iter().rev().take(depth + 1);
            let is_quarantined = names.any(|name| name.to_string_lossy().ends_with(DAMAGED));
            self.files.push(StoredFile { path: path.to_owned(), key, bytes, is_quarantined });
        }
        Ok(Vec::new())
    }

    /// Returns the total file size for each key, where `None` stands for plaintext.
    pub fn bytes_by_key(&self) -> BTreeMap<Option<KeyId>, u64> {
        let mut totals = BTreeMap::new();
        for file in &self.files {
            *totals.entry(file.key).or_default() += file.bytes;
        }
        totals
    }

    /// Checks that `keyring` decrypts all files except quarantined ones, which are never read.
    pub fn check_keys(&self, keyring: &Keyring) -> Result<(), String> {
        let mut needed = self.files.iter().filter(|file| !file.is_quarantined);
        needed.try_for_each(|file| file.key.map_or(Ok(()), |key| keyring.require(key, &file.path)))
    }

    /// Syncs the directories, so that a power loss cannot bring back a file that was replaced or
    /// removed before the scan, and with it the need for an old key.
    pub fn make_durable(&self, stored: &dyn FileSystem) -> io::Result<()> {
        let parents = self.files.iter().filter_map(|file| file.path.parent());
        let mut directories: Vec<_> =
            parents.chain(self.directories.iter().map(|it| &**it)).collect();
        directories.sort_unstable();
        directories.dedup();

        directories.into_iter().try_for_each(|directory| match stored.sync_dir(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            synced => synced,
        })
    }
}
