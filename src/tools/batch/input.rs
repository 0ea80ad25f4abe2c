//! Opens the input file or pipe, and makes it readable more than once if necessary.

use std::fs::File;
use std::io::{self, Read, Seek as _};
use std::path::Path;

use indicatif::{ProgressBar, ProgressStyle};

use crate::error::{Error, Result};

pub(super) struct Input {
    /// The name for messages.
    pub(super) name: String,
    /// `None` for standard input.
    file: Option<File>,
}

impl Input {
    pub(super) fn open(path: &Path) -> Result<Self> {
        if path.as_os_str() == "-" {
            return Ok(Self { name: "standard input".to_owned(), file: None });
        }
        let name = path.display().to_string();
        let file = File::open(path).map_err(|error| unreadable(&name, &error))?;
        if path.is_dir() {
            return Err(unreadable(&name, &io::ErrorKind::IsADirectory.into()));
        }
        Ok(Self { name, file: Some(file) })
    }

    /// Returns the size of a regular file.
    fn size(&self) -> Option<u64> {
        let metadata = self.file.as_ref()?.metadata().ok()?;
        metadata.is_file().then_some(metadata.len())
    }

    /// Returns the input as a regular file, positioned at its start. A pipe is first copied to an
    /// unnamed temporary file.
    pub(super) fn seekable(&mut self) -> Result<&mut File> {
        if self.size().is_none() {
            let copy =
                tempfile::tempfile().and_then(|mut copy| io::copy(self, &mut copy).map(|_| copy));
            self.file = Some(copy.map_err(|error| {
                Error::Failed(format!("cannot copy {} to a temporary file: {error}; import a regular file, or set TMPDIR", self.name))
            })?);
        }
        let file = self.file.as_mut().expect("standard input was copied above");
        file.rewind().map_err(|error| unreadable(&self.name, &error))?;
        Ok(file)
    }

    /// Creates a progress bar on standard error, shown only on a terminal.
    pub(super) fn progress_bar(&self) -> ProgressBar {
        let (bar, form) = match self.size() {
            Some(bytes) => (
                ProgressBar::new(bytes),
                "{bar:32} {bytes}/{total_bytes} {msg} {bytes_per_sec} {eta} left",
            ),
            None => (ProgressBar::no_length(), "{spinner} {bytes} {msg} {bytes_per_sec}"),
        };
        bar.with_style(
            ProgressStyle::with_template(form).expect("the templates above are well formed"),
        )
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.file {
            Some(file) => file.read(buffer),
            None => io::stdin().read(buffer),
        }
    }
}

fn unreadable(name: &str, error: &io::Error) -> Error {
    Error::Failed(format!("cannot read {name}: {error}"))
}
