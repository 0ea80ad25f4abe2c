//! Keeps those who make backups and those who remove files apart, wherever they run.
//!
//! A new backup counts on tables that are in the place already. A prune may be about to remove
//! them, as no older backup needs them. So each of both writes a file into `running/` first, and
//! looks for those of others then. At least one of the two sees the other:
//!
//! * A prune that sees a backup removes no tables. The next prune does.
//! * A backup that sees a prune waits for its end.
//!
//! The files are renewed. One that is old by the clock of the place was left by a crash.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::target::BackupTarget;
use crate::error::{Error, Reason, Result};

const FOLDER: &str = "running";

/// Time between two renewals.
const RENEW_AFTER: Duration = Duration::from_secs(30);

/// Longest time for which a backup waits for a prune.
const PRUNE_MAX: Duration = Duration::from_mins(10);

/// Time between two looks at a prune.
const LOOK_AFTER: Duration = Duration::from_secs(1);

/// The work that somebody does in a place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClaimKind {
    /// Makes a backup.
    Create,
    /// Removes files.
    Prune,
}

impl ClaimKind {
    /// Time after which its file counts no longer. A backup outwaits a prune that was killed.
    const fn left_after(self) -> Duration {
        match self {
            Self::Create => Duration::from_mins(30),
            Self::Prune => Duration::from_mins(4),
        }
    }
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Claim(String, ClaimKind);

impl Claim {
    /// Tells all others of this work.
    pub(super) async fn new(place: &BackupTarget, work: ClaimKind) -> Result<Self> {
        let claim = Self(format!("{}{}", prefix(work), Uuid::new_v4()), work);
        place.write(&claim.0, b"").await?;
        Ok(claim)
    }

    /// Returns true if somebody else does such work.
    pub(super) async fn sees(&self, place: &BackupTarget, work: ClaimKind) -> Result<bool> {
        let there = place.list(FOLDER).await?;
        let Some(own) = there.get(&self.0) else {
            let message = format!("{} was removed meanwhile; begin again", place.show(&self.0));
            return Err(Error::new(Reason::FailedPrecondition, message));
        };
        let prefix = prefix(work);
        Ok(there.iter().any(|(path, other)| {
            let age = own.changed.duration_since(other.changed).unwrap_or_default();
            *path != self.0 && path.starts_with(&prefix) && age < work.left_after()
        }))
    }

    /// Waits until nobody removes files.
    pub(super) async fn wait_for_prune(&self, place: &BackupTarget) -> Result<()> {
        let begun = Instant::now();
        while self.sees(place, ClaimKind::Prune).await? {
            if begun.elapsed() > PRUNE_MAX {
                let message =
                    format!("somebody prunes {} for long; try again later", place.show(""));
                return Err(Error::new(Reason::FailedPrecondition, message));
            }
            sleep(LOOK_AFTER).await;
        }
        Ok(())
    }

    /// Does `work`, and lets others know that it goes on.
    pub(super) async fn keep<T, E: From<Error>>(
        &self,
        place: &BackupTarget,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let renew = async {
            let mut renewed = Instant::now();
            loop {
                sleep(RENEW_AFTER).await;
                match place.write(&self.0, b"").await {
                    Ok(()) => renewed = Instant::now(),
                    // The work ends well before the others take it for ended.
                    Err(error) if renewed.elapsed() > self.1.left_after() / 2 => return error,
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

    /// Tells the others that the work is over. If that fails, they find out by the time.
    pub(super) async fn end(self, place: &BackupTarget) {
        let _ = place.remove([&self.0]).await;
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
    async fn killed_prune_is_outwaited_by_a_backup() {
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
