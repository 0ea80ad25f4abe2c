//! A fencing token for the name of a running backup.
//!
//! A run takes over its cluster's claim on a name, so that an interrupted backup can be retried
//! immediately. The earlier run may still be alive, for example on a copy of the cluster's volume.
//! Each run therefore stores its id, and checks the id before it writes a file under that name.
//! Targets have no conditional writes, so an upload that has already begun is not fenced.

use kvstore_core::cluster::key_hash;
use kvstore_core::error::{Error, Reason, Result};
use uuid::Uuid;

use crate::manifest::path_of;
use crate::target::BackupTarget;

/// The right of one run to write the files of the backup `name`.
pub(super) struct NameFence<'a> {
    target: &'a BackupTarget,
    path: String,
    pub(super) name: &'a str,
    pub(super) run: Uuid,
}

impl<'a> NameFence<'a> {
    /// Takes `name` over from any earlier run.
    pub(super) async fn acquire(
        target: &'a BackupTarget,
        name: &'a str,
        run: Uuid,
    ) -> Result<Self> {
        let path = format!("running/owner-{:016x}", key_hash(name.as_bytes()));
        target.write(&path, run.as_bytes()).await?;
        Ok(Self { target, path, name, run })
    }

    /// Fails if another run has taken the name over, or has completed a backup with that name.
    pub(super) async fn check(&self) -> Result<()> {
        if self.is_held().await? && self.target.read(&path_of(self.name)).await?.is_none() {
            return Ok(());
        }
        Err(self.conflict())
    }

    /// Writes the manifest, which commits the backup.
    pub(super) async fn commit(&self, manifest: &[u8]) -> Result<()> {
        let path = path_of(self.name);
        self.check().await?;
        self.target.write(&path, manifest).await?;
        if self.is_held().await? {
            return Ok(());
        }

        // The other run may have replaced files before it could see this manifest.
        if self.target.read(&path).await?.as_deref() == Some(manifest) {
            self.target.remove([&path]).await?;
        }
        Err(self.conflict())
    }

    /// Removes the token. Errors are ignored, because a leftover token blocks no later run.
    pub(super) async fn release(self) {
        if self.is_held().await.unwrap_or(false) {
            let _ = self.target.remove([&self.path]).await;
        }
    }

    async fn is_held(&self) -> Result<bool> {
        Ok(self.target.read(&self.path).await?.is_some_and(|owner| owner == self.run.as_bytes()))
    }

    fn conflict(&self) -> Error {
        let message =
            format!("a concurrent backup has the name {:?}; choose another name", self.name);
        Error::new(Reason::FailedPrecondition, message)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn only_one_run_commits_a_name() {
        let target = BackupTarget::in_memory(Arc::default(), None).await.expect("opens");
        let acquire = |run| NameFence::acquire(&target, "nightly", Uuid::from_u128(run));

        let first = acquire(1).await.expect("writes");
        let second = acquire(2).await.expect("writes");
        first.commit(b"first").await.expect_err("the name was taken over");
        first.release().await;
        second.commit(b"second").await.expect("commits");

        let third = acquire(3).await.expect("writes");
        third.check().await.expect_err("the backup exists");
        third.release().await;
        assert!(target.list("running").await.expect("lists").is_empty());
    }
}
