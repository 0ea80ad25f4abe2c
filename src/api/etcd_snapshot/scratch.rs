//! Temporary files. They are encrypted and have no names, so that even a crash leaves nothing behind.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvstore_encryption::UnnamedFile;

const WRITE_BUFFER_BYTES: usize = 256 << 10;

/// Creates temporary files in one directory.
#[derive(Clone)]
pub(crate) struct Scratch {
    directory: PathBuf,
    /// Receives the size of each write, and rejects the write by returning an error.
    admit: Arc<dyn Fn(u64) -> io::Result<()> + Send + Sync>,
}

impl Scratch {
    pub(crate) fn new(
        directory: &Path,
        admit: impl Fn(u64) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        Self { directory: directory.to_owned(), admit: Arc::new(admit) }
    }

    pub(crate) fn create(&self) -> io::Result<ScratchFile> {
        let file = UnnamedFile::create_in(&self.directory).map_err(|error| self.explain(&error))?;
        let output = BufWriter::with_capacity(WRITE_BUFFER_BYTES, file);
        Ok(ScratchFile { output, scratch: self.clone(), admitted: 0 })
    }

    fn explain(&self, error: &io::Error) -> io::Error {
        let directory = self.directory.display();
        let message = format!("cannot write a temporary file in {directory}: {error}");
        io::Error::new(error.kind(), message)
    }
}

/// A temporary file that is being written.
pub(crate) struct ScratchFile {
    output: BufWriter<UnnamedFile>,
    scratch: Scratch,
    /// The bytes that were admitted but not written yet. Small writes are admitted in batches.
    admitted: usize,
}

impl ScratchFile {
    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.admitted < bytes.len() {
            let batch = bytes.len().max(WRITE_BUFFER_BYTES);
            (self.scratch.admit)(batch as u64)?;
            self.admitted += batch;
        }

        self.admitted -= bytes.len();
        self.output.write_all(bytes).map_err(|error| self.scratch.explain(&error))
    }

    /// Returns the file, positioned at its start.
    pub(crate) fn finish(self) -> io::Result<UnnamedFile> {
        let flushed = self.output.into_inner();
        flushed.map_err(|failure| self.scratch.explain(failure.error()))
    }
}
