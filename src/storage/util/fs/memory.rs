//! An in-memory file system, used with the memory engine. Its files are lost when the process
//! exits.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use super::{DirLock, File, FileSystem, Space};

/// The capacity reported by a diskless node.
const SPACE: Space = Space { total: u64::MAX, available: u64::MAX };

/// A `FileSystem` that keeps all files in memory.
#[derive(Default)]
pub struct MemoryFileSystem(Mutex<BTreeMap<PathBuf, Entry>>);

#[derive(Clone)]
enum Entry {
    Directory,
    File(Arc<MemoryFile>),
}

/// A file's contents, shared by its directory entries and open handles.
#[derive(Default)]
struct MemoryFile(RwLock<Vec<u8>>);

impl MemoryFileSystem {
    /// Creates an empty file system.
    pub fn new() -> Self {
        Self::default()
    }

    fn find(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        match self.0.lock().get(path) {
            Some(Entry::File(file)) => Ok(Arc::clone(file) as Arc<dyn File>),
            Some(Entry::Directory) => Err(ErrorKind::IsADirectory.into()),
            None => Err(ErrorKind::NotFound.into()),
        }
    }
}

impl fmt::Debug for MemoryFileSystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MemoryFileSystem").field(&self.0.lock().len()).finish()
    }
}

impl FileSystem for MemoryFileSystem {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut entries = self.0.lock();
        if entries.contains_key(path) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        let file = Arc::<MemoryFile>::default();
        entries.insert(path.to_owned(), Entry::File(Arc::clone(&file)));
        Ok(file)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.find(path)
    }

    fn open_write(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.find(path)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.find(path)?;
        self.0.lock().remove(path);
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut entries = self.0.lock();
        if !entries.contains_key(from) {
            return Err(ErrorKind::NotFound.into());
        }
        let inside = |path: &Path, of: &Path| path != of && path.starts_with(of);
        if entries.keys().any(|path| inside(path, to)) {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        let moved: Vec<_> = entries.keys().filter(|path| path.starts_with(from)).cloned().collect();
        for path in moved {
            let Some(entry) = entries.remove(&path) else { continue };
            let rest = path.strip_prefix(from).expect("paths were filtered by this prefix");
            let target = if rest.as_os_str().is_empty() { to.to_owned() } else { to.join(rest) };
            entries.insert(target, entry);
        }
        Ok(())
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut entries = self.0.lock();
        match (entries.get(from).cloned(), entries.contains_key(to)) {
            (Some(file @ Entry::File(_)), false) => {
                entries.insert(to.to_owned(), file);
                Ok(())
            }
            (Some(_), true) => Err(ErrorKind::AlreadyExists.into()),
            (Some(Entry::Directory), false) => Err(ErrorKind::IsADirectory.into()),
            (None, _) => Err(ErrorKind::NotFound.into()),
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let entries = self.0.lock();
        if !matches!(entries.get(dir), Some(Entry::Directory)) {
            return Err(ErrorKind::NotFound.into());
        }
        let inside = entries.keys().filter(|path| path.parent() == Some(dir));
        let names = inside.filter_map(|path| path.file_name());
        Ok(names.map(|name| name.to_string_lossy().into_owned()).collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.0.lock().contains_key(path))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut entries = self.0.lock();
        for path in dir.ancestors().filter(|path| !path.as_os_str().is_empty()) {
            match entries.get(path) {
                Some(Entry::File(_)) => return Err(ErrorKind::NotADirectory.into()),
                Some(Entry::Directory) => {}
                None => _ = entries.insert(path.to_owned(), Entry::Directory),
            }
        }
        Ok(())
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        if !self.list(dir)?.is_empty() {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        self.0.lock().remove(dir);
        Ok(())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn space(&self, _: &Path) -> io::Result<Space> {
        Ok(SPACE)
    }

    /// Always succeeds, because no other process can access the files.
    fn lock(&self, _: &Path) -> io::Result<DirLock> {
        Ok(DirLock::new(()))
    }

    fn lock_to_read(&self, _: &Path) -> io::Result<Option<DirLock>> {
        Ok(None)
    }
}

impl fmt::Debug for MemoryFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MemoryFile").field(&self.0.read().len()).finish()
    }
}

/// Converts a file offset to an index, saturating because no in-memory file can be that large.
fn index(offset: u64) -> usize {
    usize::try_from(offset).unwrap_or(usize::MAX)
}

impl File for MemoryFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let content = self.0.read();
        let there = content.get(index(offset)..).unwrap_or_default();
        let count = there.len().min(buffer.len());
        buffer[..count].copy_from_slice(&there[..count]);
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut content = self.0.write();
        let (start, end) = (index(offset), index(offset).saturating_add(bytes.len()));
        if content.len() < end {
            content.resize(end, 0);
        }
        content[start..end].copy_from_slice(bytes);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let mut content = self.0.write();
        let len = index(len).max(content.len());
        content.resize(len, 0);
        Ok(())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.0.write().resize(index(len), 0);
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.0.read().len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::fs::{read_file, replace_file};

    #[test]
    fn files_are_written_named_and_read_as_on_a_disk() {
        let fs = MemoryFileSystem::new();
        let [root, other] = ["/data/a", "/data/b"].map(Path::new);
        assert_eq!(fs.list(root).expect_err("not made yet").kind(), ErrorKind::NotFound);
        fs.create_dir_all(root).expect("a directory");
        for text in [&b"first"[..], b"second"] {
            replace_file(&fs, root, "file", text).expect("is written");
            assert_eq!(read_file(&fs, &root.join("file"), 10).expect("is read"), text);
        }
        assert_eq!(
            fs.create(&root.join("file")).expect_err("taken").kind(),
            ErrorKind::AlreadyExists
        );
        fs.rename(root, other).expect("a free name");
        assert_eq!(fs.list(other).expect("it is there"), ["file"]);
        assert!(!fs.exists(root).expect("an answer"));
        assert_eq!(
            fs.remove_dir(other).expect_err("not empty").kind(),
            ErrorKind::DirectoryNotEmpty
        );
    }

    #[test]
    fn file_grows_with_zeros_and_ends_where_it_is_cut() {
        let file = MemoryFile::default();
        file.write_at(b"xy", 3).expect("is written");
        file.allocate(2).expect("nothing to do");
        let mut buffer = [9; 8];
        assert_eq!(file.read_at(&mut buffer, 1).expect("is read"), 4);
        assert_eq!(buffer, *b"\0\0xy\x09\x09\x09\x09");
        file.truncate(4).expect("is cut");
        assert_eq!(file.read_at(&mut buffer, 4).expect("the end"), 0);
    }
}
