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
    Directory(Arc<SharedDirectory>),
}

pub(crate) struct SharedDirectory {
    directory: Arc<Mutex<Directory>>,
    /// A copy of the directory's `security` and `read_at`. Calls between two reloads use it, because
    /// they would queue up at the fair lock of the directory.
    latest: parking_lot::Mutex<(Arc<CallerSecurity>, Instant)>,
}

/// The last valid content of a security directory.
struct Directory {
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
        Ok((Self::of_directory(directory), security))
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
        Self::of_directory(directory)
    }

    fn of_directory(directory: Directory) -> Self {
        let latest = (Arc::clone(&directory.security), directory.read_at).into();
        Self::Directory(Arc::new(SharedDirectory { directory: Arc::new(directory.into()), latest }))
    }

    /// True if [`Self::current`] would return `security` without a reload.
    pub(crate) fn is_current(&self, security: Option<&Arc<CallerSecurity>>) -> bool {
        let security = security.map(Arc::as_ptr);
        match self {
            Self::Fixed(own) => security == own.as_ref().map(Arc::as_ptr),
            Self::Directory(shared) => {
                let (own, read_at) = {
                    let latest = shared.latest.lock();
                    (Arc::as_ptr(&latest.0), latest.1)
                };
                security == Some(own) && read_at.elapsed() < RELOAD_INTERVAL
            }
        }
    }

    /// Returns the current configuration, which is the same `Arc` until the files change.
    pub(crate) async fn current(&self) -> Option<Arc<CallerSecurity>> {
        let shared = match self {
            Self::Fixed(security) => return security.clone(),
            Self::Directory(shared) => Arc::clone(shared),
        };
        let mut directory = Arc::clone(&shared.directory).lock_owned().await;
        let last = Arc::clone(&directory.security);
        if directory.read_at.elapsed() < RELOAD_INTERVAL {
            return Some(last);
        }
        // The task keeps the lock, so a hanging file system blocks at most one thread.
        let reloaded = tokio::task::spawn_blocking(move || {
            directory.reload();
            directory.read_at = Instant::now();
            *shared.latest.lock() = (Arc::clone(&directory.security), directory.read_at);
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
