//! The encrypting file system. Each file's header names its key, so there is no registry of files
//! that could diverge from the disk.
//!
//! The storage crate compiles this module into its crash tests, so it takes the storage types from
//! its parent, and must not use `crate::`.

mod audit;
mod file;
mod header;
mod keys;
mod keystream;
mod stale;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};

pub use self::audit::KeystreamAudit;
use self::file::EncryptedFile;
pub use self::header::Header;
pub use self::keys::{KEY_BYTES, KeyId, Keyring, PLAINTEXT, key_file_weakness, read_key_file};
pub(crate) use self::keystream::Keystream;
pub(crate) use self::stale::StaleFile;
use super::{DirLock, File, FileSystem, Space};

/// The open handles of stale files, by their current path.
type StaleHandles = BTreeMap<PathBuf, Vec<Weak<StaleFile>>>;

/// Exceptions to the rule that every new name refers to a file with the active key.
#[derive(Debug, Clone, Default)]
pub struct Exemptions {
    /// Files whose names start with this prefix are never encrypted.
    pub plaintext_prefix: Option<&'static str>,
    /// Directories that may get hard links to stale files, because every start empties them.
    pub staging: Vec<PathBuf>,
}

/// Encrypts new files with the active key, and reads files with any known key or with none.
#[derive(Debug)]
pub struct EncryptedFileSystem {
    stored: Arc<dyn FileSystem>,
    keyring: Keyring,
    exemptions: Exemptions,
    audit: Option<Arc<KeystreamAudit>>,
    is_converting: AtomicBool,
    /// During a conversion, this lock is held while a name is resolved or changed. Otherwise a
    /// converted copy could resurrect a removed file, or overwrite a newer one.
    handles: Mutex<StaleHandles>,
}

impl EncryptedFileSystem {
    /// Wraps `stored`, the file system that holds the ciphertext.
    pub fn new(stored: Arc<dyn FileSystem>, keyring: Keyring, exemptions: Exemptions) -> Self {
        Self {
            stored,
            keyring,
            exemptions,
            audit: None,
            is_converting: AtomicBool::new(false),
            handles: Mutex::default(),
        }
    }

    /// Checks every write for keystream reuse. Only for tests, because salts become predictable.
    #[must_use]
    pub fn audited_by(self, audit: Arc<KeystreamAudit>) -> Self {
        Self { audit: Some(audit), ..self }
    }

    /// Returns the keys.
    pub const fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    pub(crate) fn stored(&self) -> &dyn FileSystem {
        &*self.stored
    }

    pub(crate) fn set_converting(&self, is_converting: bool) {
        self.is_converting.store(is_converting, Ordering::SeqCst);
    }

    /// Opens the file at `path` for conversion. Returns `None` if it has the active key.
    pub(crate) fn open_stale(&self, path: &Path) -> io::Result<Option<Arc<StaleFile>>> {
        let mut handles = self.handles.lock();
        let (file, is_stale) = self.decrypt(self.stored.open(path)?, path)?;
        Ok(is_stale.then(|| register(&mut handles, path, file)))
    }

    /// Renames the synced file `copy` over `path`, and switches the open handles to the copy.
    /// Returns false if `path` has stopped referring to `original`.
    pub(crate) fn replace_stale(
        &self,
        path: &Path,
        original: &Arc<StaleFile>,
        copy: &Path,
    ) -> io::Result<bool> {
        let replacement = self.open(copy)?;
        let original = Arc::downgrade(original);

        let mut handles = self.handles.lock();
        if !handles.get(path).is_some_and(|open| open.iter().any(|it| it.ptr_eq(&original))) {
            return Ok(false);
        }
        self.stored.rename(copy, path)?;
        let open = handles.remove(path).unwrap_or_default();
        drop(handles);

        // Closing the last handle frees the original's blocks, which is too slow for the lock.
        for handle in open.iter().filter_map(Weak::upgrade) {
            handle.switch_to(&replacement);
        }
        Ok(true)
    }

    fn lock_names(&self) -> Option<MutexGuard<'_, StaleHandles>> {
        self.is_converting.load(Ordering::SeqCst).then(|| self.handles.lock())
    }

    /// Returns the key that a new file at `path` gets.
    fn key_for(&self, path: &Path) -> Option<KeyId> {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let is_exempt = self.exemptions.plaintext_prefix.is_some_and(|it| name.starts_with(it));
        self.keyring.active().filter(|_| !is_exempt)
    }

    fn open_with(
        &self,
        path: &Path,
        open: impl FnOnce() -> io::Result<Arc<dyn File>>,
    ) -> io::Result<Arc<dyn File>> {
        let handles = self.lock_names();
        let (file, is_stale) = self.decrypt(open()?, path)?;

        Ok(match handles {
            _ if !is_stale => file,
            Some(mut handles) => register(&mut handles, path, file),
            None => StaleFile::new(file),
        })
    }

    /// Returns a view of the file's content, and whether the file is stale.
    fn decrypt(&self, stored: Arc<dyn File>, path: &Path) -> io::Result<(Arc<dyn File>, bool)> {
        let header = Header::read(&*stored)?;
        let is_stale = header.map(|header| header.key) != self.key_for(path);
        let Some(header) = header else { return Ok((stored, is_stale)) };

        // Callers would treat `InvalidData` and `NotFound` as corruption.
        let denied = |message| io::Error::new(io::ErrorKind::PermissionDenied, message);
        self.keyring.require(header.key, path).map_err(denied)?;
        Ok((self.with_header(stored, &header), is_stale))
    }

    fn with_header(&self, stored: Arc<dyn File>, header: &Header) -> Arc<dyn File> {
        let key = self.keyring.find(header.key).expect("the caller has checked the key");
        let audit = self.audit.as_ref().map(|audit| audit.file(&header.salt));
        Arc::new(EncryptedFile { stored, keystream: key.keystream(&header.salt), audit })
    }
}

fn register(handles: &mut StaleHandles, path: &Path, file: Arc<dyn File>) -> Arc<StaleFile> {
    let handle = StaleFile::new(file);
    let open = handles.entry(path.to_owned()).or_default();
    open.retain(|other| other.strong_count() > 0);
    open.push(Arc::downgrade(&handle));
    handle
}

impl FileSystem for EncryptedFileSystem {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        // Without its header, the new file would look like stale plaintext.
        let _names = self.lock_names();
        let stored = self.stored.create(path)?;
        let Some(key) = self.key_for(path) else { return Ok(stored) };

        let salt = self.audit.as_ref().map_or_else(keys::random_bytes, |it| it.new_salt(path));
        let header = Header { key, salt };
        if let Err(error) = stored.write_at(&header.encode(), 0) {
            // If this fails too, the next start removes the file as an orphan.
            let _ = self.stored.remove(path);
            return Err(error);
        }
        Ok(self.with_header(stored, &header))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open_with(path, || self.stored.open(path))
    }

    fn open_write(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open_with(path, || self.stored.open_write(path))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let handles = self.lock_names();
        self.stored.remove(path)?;

        if let Some(mut handles) = handles {
            handles.remove(path);
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let handles = self.lock_names();
        self.stored.rename(from, to)?;

        if let Some(mut handles) = handles {
            handles.retain(|path, _| path != to && !path.starts_with(from));
        }
        Ok(())
    }

    /// Fails with `CrossesDevices` for a stale file, so that the caller copies it instead.
    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        // Linux cannot link a file that a concurrent rename has just replaced.
        let _names = self.lock_names();
        let is_staged = self.exemptions.staging.iter().any(|directory| to.starts_with(directory));
        if !is_staged && self.decrypt(self.stored.open(from)?, from)?.1 {
            return Err(io::ErrorKind::CrossesDevices.into());
        }

        self.stored.hard_link(from, to)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        // A listing may omit a name while a rename replaces its file.
        let _names = self.lock_names();
        self.stored.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.stored.exists(path)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.stored.create_dir_all(dir)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.stored.remove_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.stored.sync_dir(dir)
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.stored.space(dir)
    }

    fn lock(&self, dir: &Path) -> io::Result<DirLock> {
        self.stored.lock(dir)
    }

    fn lock_to_read(&self, dir: &Path) -> io::Result<Option<DirLock>> {
        self.stored.lock_to_read(dir)
    }

    fn is_write_once(&self) -> bool {
        true
    }
}
