//! Temporary files. Their keys exist only in memory, so they need no configuration, and whatever a
//! crash leaves on the disk is unreadable.

use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use kvstore_storage::util::fs::{File, FileSystem, RealFileSystem};

use crate::fs::{EncryptedFileSystem, Exemptions, Keyring, Keystream};

/// Returns a file system whose new files only this process can read. It also reads plaintext.
pub fn scratch_file_system() -> Arc<dyn FileSystem> {
    static SCRATCH: LazyLock<Arc<dyn FileSystem>> = LazyLock::new(|| {
        let stored = Arc::new(RealFileSystem);
        Arc::new(EncryptedFileSystem::new(stored, Keyring::ephemeral(), Exemptions::default()))
    });
    Arc::clone(&SCRATCH)
}

/// Reads or writes a [`File`] sequentially from its start.
#[derive(Debug)]
pub struct FileCursor {
    file: Arc<dyn File>,
    offset: u64,
}

impl FileCursor {
    /// Creates a cursor at offset 0.
    pub fn new(file: Arc<dyn File>) -> Self {
        Self { file, offset: 0 }
    }
}

impl Read for FileCursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

impl Write for FileCursor {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(bytes, self.offset)?;
        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An encrypted, append-only temporary file without a name. Reading starts at its beginning.
#[derive(Debug)]
pub struct UnnamedFile {
    file: std::fs::File,
    keystream: Keystream,
    size: u64,
    read_offset: u64,
}

impl UnnamedFile {
    /// Creates an empty file on the volume of `directory`.
    pub fn create_in(directory: &Path) -> io::Result<Self> {
        let file = tempfile::tempfile_in(directory)?;
        Ok(Self { file, keystream: Keystream::random(), size: 0, read_offset: 0 })
    }

    /// Returns the number of bytes written.
    pub const fn size(&self) -> u64 {
        self.size
    }

    /// Fills `buffer`, starting at `offset`.
    pub fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)?;
        self.keystream.apply(buffer, offset);
        Ok(())
    }
}

impl Read for UnnamedFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.read_offset)?;
        self.keystream.apply(&mut buffer[..count], self.read_offset);
        self.read_offset += count as u64;
        Ok(count)
    }
}

impl Write for UnnamedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // Advance even if the write fails, so that no offset is encrypted twice.
        let offset = self.size;
        self.size += bytes.len() as u64;

        self.keystream.encrypt_to(bytes, offset, |chunk, at| self.file.write_all_at(chunk, at))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
