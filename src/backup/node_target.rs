//! A node's access to its configured backup target.

use std::path::PathBuf;

use futures::future::LocalBoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::raft::ReserveGuard;
use kvstore_db::tasks::{ErasedResult, downcast};
use tokio::sync::oneshot;

use super::cipher::Key;
use super::target::{BackupTarget, Retries};

/// A node's `kvstore.backup.url` and `kvstore.backup.key-file`.
#[derive(Debug, Clone)]
pub(super) struct TargetSettings {
    pub(super) url: Option<String>,
    pub(super) key_file: Option<PathBuf>,
    /// True if the node must not write its data to the target without a key.
    pub(super) requires_key: bool,
    /// Protects the node's disk reserve, in case the target shares the node's volume.
    pub(super) reserve: Option<ReserveGuard>,
}

impl TargetSettings {
    pub(super) fn key(&self) -> Result<Option<Key>> {
        self.key_file.as_deref().map(Key::read).transpose()
    }

    /// Like [`Self::open`], for writing backups or restore points.
    pub(super) async fn open_for_writing(&self, retries: Retries) -> Result<BackupTarget> {
        if self.requires_key && self.url.is_some() && self.key_file.is_none() {
            return Err(unusable(
                "the node encrypts its data, but its backups would be plaintext; set kvstore.backup.key-file and a new kvstore.backup.url, or set kvstore.backup.allow-plaintext: true",
            ));
        }
        self.open(retries).await
    }

    /// Opens the target. May block, so call it within [`on_thread`].
    pub(super) async fn open(&self, retries: Retries) -> Result<BackupTarget> {
        let url = self.url.as_deref();
        let url =
            url.ok_or_else(|| unusable("kvstore.backup.url is not set; set it on every node"))?;
        // Such credentials would not be used, and error messages would repeat them.
        if without_credentials(url) != url {
            return Err(unusable(
                "kvstore.backup.url contains credentials; pass them in environment variables",
            ));
        }
        Ok(BackupTarget::open_with(url, self.key()?, retries)
            .await?
            .guarded_by(self.reserve.clone()))
    }
}

/// Removes the user and password from a bucket URL. A `?` is part of the path.
pub(super) fn without_credentials(url: &str) -> String {
    let Some((scheme, mut rest)) = url.split_once("://") else { return url.to_owned() };
    // A secret key may contain slashes, so the `@` need not be in the first segment.
    if rest.split('/').next().is_some_and(|first| first.contains([':', '@'])) {
        rest = rest.rsplit('@').next().unwrap_or_default();
    }
    format!("{scheme}://{rest}")
}

/// Runs `work` on a dedicated thread, because a target blocks on its file system and on encryption.
/// Dropping the future cancels `work`. Everything that `work` owns is dropped before this returns.
pub(super) async fn on_thread<T, F>(
    name: &str,
    work: impl FnOnce() -> F + Send + 'static,
) -> Result<T>
where
    T: Send + 'static,
    F: Future<Output = Result<T>> + 'static,
{
    let erased = || work().map_ok(|value| Box::new(value) as ErasedResult).boxed_local();
    run_on_thread(name, Box::new(erased)).await.map(downcast)
}

type ThreadWork = Box<dyn FnOnce() -> LocalBoxFuture<'static, Result<ErasedResult>> + Send>;

/// Not generic, so that the thread and its runtime are compiled once instead of for each caller.
async fn run_on_thread(name: &str, work: ThreadWork) -> Result<ErasedResult> {
    let (mut sender, receiver) = oneshot::channel();
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let result = runtime.map_err(|error| unusable(error.to_string())).and_then(|runtime| {
            runtime.block_on(async {
                tokio::select! {
                    result = work() => result,
                    () = sender.closed() => Err(unusable("cancelled")),
                }
            })
        });
        let _ = sender.send(result);
    };

    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(run);
    thread.map_err(|error| unusable(format!("cannot start the {name} thread: {error}")))?;
    receiver.await.unwrap_or_else(|_| Err(unusable(format!("the {name} thread panicked"))))
}

pub(super) fn unusable(message: impl Into<String>) -> Error {
    Error::new(Reason::FailedPrecondition, message.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_credentials_are_removed_from_a_url() {
        for url in ["s3://id:secret@b/p", "s3://id:se/cr@et@b/p"] {
            assert_eq!(without_credentials(url), "s3://b/p");
        }
        for url in ["/mnt/a:b@c?d=e", "s3://b/ops@example", "s3://tenant:b/p", "gs://b/p?a=b"] {
            assert_eq!(without_credentials(url), url);
        }
    }
}
