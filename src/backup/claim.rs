//! Lease files that keep backups and prunes from racing, even when they run on different machines.
//!
//! A new backup reuses SSTables that are already in the target, while a prune may be about to
//! delete them because no existing backup needs them. Each operation therefore first writes a claim
//! file into `running/` and then lists the other claims, so at least one of the two sees the other:
//!
//! * A prune that sees a backup deletes no SSTables, and leaves them to the next prune.
//! * A backup that sees a prune waits for it to finish.
//! * A backup that sees another cluster's claim on its name fails.
//!
//! Claims are renewed periodically. A claim that is old by the target's clock was left by a crash,
//! and is ignored.
//!
//! In a bucket that forbids overwrites and deletes, further files renew a claim (`CLAIM.ID`) and
//! release it (`CLAIM.ended`).

use std::time::Duration;

use kvstore_core::cluster::key_hash;
use kvstore_core::error::{Error, Reason, Result};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::manifest::path_of;
use super::target::{BackupTarget, Fault};

const FOLDER: &str = "running";

/// The suffix of the file that releases a claim which cannot be deleted.
const ENDED: &str = ".ended";

/// The interval at which a running backup or prune renews its claim file.
const RENEW_AFTER: Duration = Duration::from_secs(30);

/// Maximum time that a backup waits for a prune.
const PRUNE_MAX: Duration = Duration::from_mins(10);

/// Poll interval while waiting for a prune.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The operation that holds a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClaimKind {
    /// Creating a backup.
    Create,
    /// Pruning old backups.
    Prune,
}

impl ClaimKind {
    /// The age at which a claim (lease) file expires. A prune's claim expires sooner than a waiting
    /// backup times out, so that a killed prune does not make the backup fail.
    const fn expires_after(self) -> Duration {
        match self {
            Self::Create => Duration::from_mins(30),
            Self::Prune => Duration::from_mins(4),
        }
    }
}

/// A claim file in a backup target: its path and its kind.
#[derive(Debug)]
pub(super) struct Claim(String, ClaimKind);

impl Claim {
    /// Writes a new claim file.
    pub(super) async fn new(place: &BackupTarget, work: ClaimKind) -> Result<Self> {
        let claim = Self(format!("{}{}", prefix(work), Uuid::new_v4()), work);
        place.touch(&claim.0).await?;
        Ok(claim)
    }

    /// Reserves the name of a new backup, because two backups of one name would overwrite each
    /// other's files. A cluster takes over its own claim, so that it can retry an interrupted backup.
    pub(super) async fn reserve_name(
        place: &BackupTarget,
        name: &str,
        cluster: Uuid,
    ) -> Result<Self> {
        let prefix = format!("{FOLDER}/name-{:016x}-", key_hash(name.as_bytes()));
        let claim = Self(format!("{prefix}{cluster}"), ClaimKind::Create);
        place.touch(&claim.0).await?;

        let check = async {
            let is_taken = claim.sees_prefix(place, &prefix, ClaimKind::Create).await?
                || place.read(&path_of(name)).await?.is_some();
            if is_taken {
                let message =
                    format!("a concurrent backup has the name {name:?}; choose another name");
                return Err(Error::new(Reason::FailedPrecondition, message));
            }
            Ok(())
        };
        if let Err(error) = check.await {
            claim.end(place).await;
            return Err(error);
        }
        Ok(claim)
    }

    /// Returns true if another process holds an unexpired claim of kind `work`.
    pub(super) async fn sees(&self, place: &BackupTarget, work: ClaimKind) -> Result<bool> {
        self.sees_prefix(place, &prefix(work), work).await
    }

    async fn sees_prefix(
        &self,
        place: &BackupTarget,
        prefix: &str,
        work: ClaimKind,
    ) -> Result<bool> {
        let there = place.list(FOLDER).await?;
        let Some(own) = there.get(&self.0) else {
            let message = format!(
                "the claim file {} was removed; run the command again",
                place.show(&self.0)
            );
            return Err(Error::new(Reason::FailedPrecondition, message));
        };
        Ok(there.iter().any(|(path, other)| {
            let age = own.changed.duration_since(other.changed).unwrap_or_default();
            let claim = path.split('.').next().unwrap_or(path);
            let has_ended = there
                .get(&format!("{claim}{ENDED}"))
                .is_some_and(|end| end.changed >= other.changed);
            claim != self.0 && path.starts_with(prefix) && age < work.expires_after() && !has_ended
        }))
    }

    /// Waits until no prune is running.
    pub(super) async fn wait_for_prune(&self, place: &BackupTarget) -> Result<()> {
        let begun = Instant::now();
        while self.sees(place, ClaimKind::Prune).await? {
            if begun.elapsed() > PRUNE_MAX {
                let message =
                    format!("timed out waiting for a prune of {}; try again later", place.show(""));
                return Err(Error::new(Reason::FailedPrecondition, message));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Runs `work` while renewing the claim.
    pub(super) async fn keep<T, E: From<Error>>(
        &self,
        place: &BackupTarget,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let renew = async {
            let mut renewed = Instant::now();
            loop {
                sleep(RENEW_AFTER).await;
                match self.renew(place).await {
                    Ok(()) => renewed = Instant::now(),
                    // Renewals keep failing, so abort the work well before other processes consider
                    // the claim expired.
                    Err(error) if renewed.elapsed() > self.1.expires_after() / 2 => return error,
                    Err(_) => {}
                }
            }
        };
        tokio::select! {
            biased;
            done = work => done,
            error = renew => Err(error.into()),
        }
    }

    async fn renew(&self, place: &BackupTarget) -> Result<()> {
        match place.touch(&self.0).await {
            Err(error) if Fault::Locked.caused(&error) => {
                place.touch(&format!("{}.{}", self.0, Uuid::new_v4())).await
            }
            result => result,
        }
    }

    /// Releases the claim. If that fails, the claim expires on its own.
    pub(super) async fn end(self, place: &BackupTarget) {
        if place.remove([&self.0]).await.is_err_and(|error| Fault::Locked.caused(&error)) {
            let _ = place.touch(&format!("{}{ENDED}", self.0)).await;
        }
    }
}

fn prefix(work: ClaimKind) -> String {
    let work = match work {
        ClaimKind::Create => "create",
        ClaimKind::Prune => "prune",
    };
    format!("{FOLDER}/{work}-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn claim_of_a_killed_prune_expires_before_a_backup_times_out() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let place = BackupTarget::open(directory.path().to_str().expect("text"), None).await;
        let place = place.expect("it opens");
        let killed = Claim::new(&place, ClaimKind::Prune).await.expect("it is written");
        let creates = Claim::new(&place, ClaimKind::Create).await.expect("it is written");
        let file = std::fs::File::open(directory.path().join(&killed.0)).expect("it is there");
        let written = file.metadata().and_then(|facts| facts.modified()).expect("it has a time");
        for (age, counts) in [(RENEW_AFTER * 2, true), (PRUNE_MAX / 2, false)] {
            file.set_modified(written - age).expect("it is ours");
            assert_eq!(creates.sees(&place, ClaimKind::Prune).await.expect("it is listed"), counts);
        }
    }
}
