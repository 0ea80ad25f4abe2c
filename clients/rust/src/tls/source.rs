//! Supplies a client's current credential and certificates, and reloads them when their files
//! change. Calls trigger the reload, so an idle client runs no task.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use super::files::CommonFiles;
use super::{CallerSecurity, SecurityDirError};

/// The age at which the files are read again.
const RELOAD_INTERVAL: Duration = Duration::from_millis(500);

/// The origin of a client's security configuration.
pub(crate) enum SecuritySource {
    Fixed(Option<Arc<CallerSecurity>>),
    Directory(Arc<Mutex<Directory>>),
}

/// The last valid content of a security directory.
pub(crate) struct Directory {
    files: CommonFiles,
    /// A token that replaces the directory's credential.
    token: Option<String>,
    security: Arc<CallerSecurity>,
    read_at: Instant,
}

impl SecuritySource {
    /// Reads a security directory, and also returns its initial content. Performs blocking I/O.
    pub(crate) fn open(
        path: &Path,
        token: Option<String>,
    ) -> Result<(Self, Arc<CallerSecurity>), SecurityDirError> {
        let files = read(path, token.as_deref())?;
        let security = Arc::new(CallerSecurity::parse(&files)?);
        let directory =
            Directory { files, token, security: Arc::clone(&security), read_at: Instant::now() };
        Ok((Self::Directory(Arc::new(Mutex::new(directory))), security))
    }

    /// Starts with `security`, and reloads the directory from which it was read, if any.
    pub(crate) fn reloading(security: Arc<CallerSecurity>) -> Self {
        let Some(loaded) = security.loaded.clone() else { return Self::Fixed(Some(security)) };
        let directory = Directory {
            files: loaded.files.clone(),
            token: None,
            security,
            read_at: loaded.read_at,
        };
        Self::Directory(Arc::new(Mutex::new(directory)))
    }

    /// Returns the current configuration, which is the same `Arc` until the files change.
    pub(crate) async fn current(&self) -> Option<Arc<CallerSecurity>> {
        let mut directory = match self {
            Self::Fixed(security) => return security.clone(),
            Self::Directory(directory) => Arc::clone(directory).lock_owned().await,
        };
        let last = Arc::clone(&directory.security);
        if directory.read_at.elapsed() < RELOAD_INTERVAL {
            return Some(last);
        }
        // The task keeps the lock, so a hanging file system blocks at most one thread.
        let reloaded = tokio::task::spawn_blocking(move || {
            directory.reload();
            directory.read_at = Instant::now();
            Arc::clone(&directory.security)
        });
        Some(reloaded.await.unwrap_or(last))
    }
}

impl Directory {
    /// Adopts the current files if they are valid.
    fn reload(&mut self) {
        let Ok(files) = read(&self.files.directory, self.token.as_deref()) else { return };
        if files != self.files
            && let Ok(security) = CallerSecurity::parse(&files)
            && security.may_replace(&self.security)
        {
            (self.files, self.security) = (files, Arc::new(security));
        }
    }
}

fn read(path: &Path, token: Option<&str>) -> Result<CommonFiles, SecurityDirError> {
    let mut files = CommonFiles::read(path)?;
    if let Some(token) = token {
        files.token = Some(token.into());
    }
    Ok(files)
}
