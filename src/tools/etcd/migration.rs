//! A migration from a running etcd: a snapshot, change data capture, and a verified cut-over.
//!
//! 1. Copy the keys, the history and the users, and compare the copy with etcd.
//! 2. Load the later changes, until the operator confirms that the applications are disconnected.
//! 3. Read the leases and then the final revision, and load the changes up to that revision. In this
//!    order, a lease that has ended has no keys left at the final revision.
//! 4. Verify the copy, and check that no application has written since.
//! 5. Open the cluster at the final revision.

use std::time::Duration;

use futures::future::try_join;
use kvstore_backup::Progress as _;
use kvstore_core::command::etcd::Revision;
use kvstore_net::proto::admin::VerifyMigrationResponse;
use kvstore_net::proto::etcd::etcdserverpb::LeaseTimeToLiveResponse;
use kvstore_net::proto::etcd::mvccpb::KeyValue;
use kvstore_net::proto::etcd::mvccpb::event::EventType;
use tokio::time::{Instant, sleep, sleep_until};

use super::cut_over::CutOver;
use super::digest::SourceDigest;
use super::feed::{Feed, revision_of};
use super::loader::Loader;
use super::source::{AttemptError, Source};
use super::summary::{Omission, Summary};
use super::survey::{Survey, WATCHED_REVISIONS_MAX};
use super::target::{Oversized, Target, left_closed};
use super::users::UserArgs;
use crate::error::{Error, Result};
use crate::output::{count, print_message};
use crate::progress::Bar;

/// Maximum number of copies that are started, if etcd compacts the revisions that they need.
const ATTEMPTS_MAX: u32 = 3;

/// The pause between two rounds of loading changes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The migration has caught up once a round takes less than this.
const ROUND_TIME_MAX: Duration = Duration::from_secs(1);

/// The lag is printed at most this often.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// For how long after the final revision etcd is checked for writes, at least. This detects a busy
/// application that is still connected.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// Loads etcd's changes after the copy.
struct Follower<'a> {
    source: &'a Source,
    loader: Loader<'a>,
    survey: Survey<'a>,
    feed: Feed<'a>,
    digest: SourceDigest,
    /// The revision of the last change that was passed to the loader.
    revision: Revision,
    reported_at: Instant,
}

/// Migrates `source` into `target`, which serves requests when this returns.
pub(super) async fn migrate(
    source: &Source,
    target: &Target,
    users: UserArgs,
    mut cut_over: CutOver,
) -> Result<Summary> {
    let mut attempt = 1;
    loop {
        // The oldest revisions are the first to be compacted, so the last attempt reads none.
        let watched_max = if attempt < ATTEMPTS_MAX { WATCHED_REVISIONS_MAX } else { 0 };
        let survey = Survey::take(source, target, users, watched_max).await?;

        let loader = Loader::begin(target, survey.filter()).await?;
        match Box::pin(load(source, survey, loader, &mut cut_over)).await {
            Ok((loader, summary)) => {
                loader.finish(summary.revision, false).await?;
                return Ok(summary);
            }
            Err(AttemptError::Compacted) if attempt < ATTEMPTS_MAX => {
                print_message(
                    "starting over, because etcd has compacted a revision that is needed",
                );
                attempt += 1;
            }
            Err(error) => return Err(left_closed(&error.into())),
        }
    }
}

/// Reads all of `source`, and calls `report` for each key that `target` would reject.
pub(super) async fn dry_run(
    source: &Source,
    target: &Target,
    users: UserArgs,
    mut report: impl FnMut(Oversized) -> Result<()>,
) -> Result<Summary> {
    let revision = source.revision().await?;
    let check = async |record: KeyValue| target.oversized(&record).map_or(Ok(()), &mut report);
    let keys = read_keys(source, revision, "checking", check).await?;

    let mut summary = summary_of(revision, keys, &source.leases().await?);
    let survey = Survey::take(source, target, users, WATCHED_REVISIONS_MAX).await?;
    survey.describe(&mut summary);
    match &survey.snapshot {
        Some(snapshot) => summary.omitted.extend(snapshot.check_history(target)?),
        None => summary.omitted.extend(survey.filter().omission()),
    }
    Ok(summary)
}

/// Runs all steps but the last.
async fn load<'a>(
    source: &'a Source,
    mut survey: Survey<'a>,
    mut loader: Loader<'a>,
    cut_over: &mut CutOver,
) -> Result<(Loader<'a>, Summary), AttemptError> {
    let revision = if let Some(snapshot) = survey.snapshot.take() {
        snapshot.load(&mut loader).await?;
        snapshot.revision()
    } else {
        read_keys(source, survey.base, "copying", async |record| loader.load(record).await).await?;
        survey.base
    };

    let mut follower = Follower {
        source,
        loader,
        survey,
        feed: Feed::after(source, revision, false),
        digest: SourceDigest::default(),
        revision,
        reported_at: Instant::now(),
    };
    follower.verify_copy().await?;
    follower.survey.create_users().await?;
    loop {
        follower.follow(cut_over).await?;
        match follower.cut_over().await? {
            Ok(summary) => return Ok((follower.loader, summary)),
            Err(problem) if cut_over.is_interactive() => print_message(&problem),
            Err(problem) => return Err(Error::Failed(problem).into()),
        }
    }
}

/// Visits the keys at `revision` with a progress bar, and returns their number.
async fn read_keys(
    source: &Source,
    revision: Revision,
    activity: &'static str,
    mut visit: impl AsyncFnMut(KeyValue) -> Result<()>,
) -> Result<u64, AttemptError> {
    let mut pages = source.pages(revision);
    let mut page = pages.next().await?;

    let bar = Bar::of_keys();
    bar.0.set_message(activity);
    bar.begin(page.as_ref().map_or(0, |page| page.count.cast_unsigned()));

    let mut keys = 0;
    while let Some(current) = page {
        let size = current.kvs.len() as u64;
        let visit_page = async {
            for record in current.kvs {
                visit(record).await?;
            }
            Ok(())
        };
        (page, ()) = try_join(pages.next(), visit_page).await?;

        keys += size;
        bar.advance(size);
    }
    Ok(keys)
}

impl Follower<'_> {
    /// Compares all values while the applications still run, and starts to maintain the digest.
    async fn verify_copy(&mut self) -> Result<(), AttemptError> {
        let revision = self.source.revision().await?;
        self.load_until(revision).await?;
        self.feed = Feed::after(self.source, revision, true);

        // Only the digest matters, because the leases are not loaded yet.
        let keys = self.read_digest(revision).await?;
        let stored = self.loader.verify(revision, keys).await?.digest;
        Ok(self.check_digest(revision, stored)?)
    }

    /// Computes the digest from all keys at `revision`, and returns their number.
    async fn read_digest(&mut self, revision: Revision) -> Result<u64, AttemptError> {
        self.digest = SourceDigest::default();
        let digest = &mut self.digest;
        let add = async |record: KeyValue| {
            digest.add(&record);
            Ok(())
        };
        read_keys(self.source, revision, "verifying", add).await
    }

    fn check_digest(&self, revision: Revision, stored: Option<u64>) -> Result<()> {
        if stored.is_none_or(|stored| stored == self.digest.sum()) {
            return Ok(());
        }
        Err(Error::Failed(format!(
            "the copy differs from etcd at revision {revision}: the checksums of the keys and values do not match; compare etcd's members with `etcdctl endpoint hashkv`"
        )))
    }

    /// Adds the users, and what does not carry over, to `summary`.
    fn describe(&self, mut summary: Summary) -> Summary {
        self.survey.describe(&mut summary);
        summary.omitted.extend(self.loader.omission());
        summary
    }

    /// Loads changes until the cut-over is confirmed.
    async fn follow(&mut self, cut_over: &mut CutOver) -> Result<(), AttemptError> {
        let mut has_caught_up = false;
        loop {
            let started = Instant::now();
            self.load_until(self.source.revision().await?).await?;

            if !has_caught_up && started.elapsed() < ROUND_TIME_MAX {
                has_caught_up = true;
                cut_over.announce(self.revision, &self.describe(Summary::default()).omitted);
            }
            // A script's confirmation also counts while a distant etcd makes every round slow.
            if (has_caught_up || !cut_over.is_interactive()) && cut_over.poll()? {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Loads the changes up to `end`, and prints the lag.
    async fn load_until(&mut self, end: Revision) -> Result<(), AttemptError> {
        while let Some(event) = self.feed.next(end).await? {
            if self.reported_at.elapsed() >= REPORT_INTERVAL {
                let lag = self.source.revision().await?.saturating_sub(self.revision);
                let lag = count(lag, "revision", "revisions");
                print_message(&format!(
                    "following etcd at revision {}, {lag} behind",
                    self.revision
                ));
                self.reported_at = Instant::now();
            }

            self.revision = revision_of(&event);
            self.digest.update(&event);

            let is_delete = event.r#type() == EventType::Delete;
            let change = event.kv.unwrap_or_default();
            let version = if is_delete { 0 } else { change.version };
            self.loader.load(KeyValue { version, ..change }).await?;
        }
        Ok(self.loader.catch_up().await?)
    }

    /// Loads etcd's final state and verifies it. The inner error describes a failed check.
    async fn cut_over(&mut self) -> Result<Result<Summary, String>, AttemptError> {
        self.survey.update_users().await?;

        let leases = self.source.leases().await?;
        let revision = self.source.revision().await?;
        let quiet_until = Instant::now() + QUIET_TIME;

        self.load_until(revision).await?;
        self.loader.put_leases(&leases).await?;
        let keys = self.source.count(revision).await?;
        let VerifyMigrationResponse { difference, digest, .. } =
            self.loader.verify(revision, keys).await?;

        // An event lacks its previous value if a compaction has overtaken the watch.
        if self.check_digest(revision, digest).is_err() {
            print_message("reading all keys of etcd again, to verify the copy");
            self.read_digest(revision).await?;
            self.check_digest(revision, digest)?;
        }

        sleep_until(quiet_until).await;
        if let Some(key) = self.first_write_after(revision).await? {
            return Ok(Err(format!(
                "an application is still connected to etcd: it wrote \"{key}\" after the final revision {revision}"
            )));
        }
        if !difference.is_empty() {
            return Ok(Err(format!(
                "the copy differs from etcd at revision {revision}: {difference}"
            )));
        }
        Ok(Ok(self.describe(summary_of(revision, keys, &leases))))
    }

    /// Returns the first key that a client has changed after `revision`. The end of a lease does not
    /// count, because leases keep expiring, and the cluster expires its copy of the lease too.
    async fn first_write_after(&self, revision: Revision) -> Result<Option<String>, AttemptError> {
        let end = self.source.revision().await?;
        let mut feed = Feed::after(self.source, revision, true);

        let mut ended_lease = None;
        while let Some(event) = feed.next(end).await? {
            let deleted = event.prev_kv.as_ref().filter(|_| event.r#type() == EventType::Delete);
            let lease = deleted.map(|record| record.lease).filter(|lease| *lease != 0);

            match lease {
                Some(id) if lease == ended_lease || self.source.lease(id).await?.is_none() => {
                    ended_lease = lease;
                }
                _ => return Ok(Some(event.kv.unwrap_or_default().key.escape_ascii().to_string())),
            }
        }
        Ok(None)
    }
}

fn summary_of(revision: Revision, keys: u64, leases: &[LeaseTimeToLiveResponse]) -> Summary {
    let omitted = leases.iter().filter_map(Omission::of_lease).collect();
    Summary { revision, keys, leases: leases.len() as u64, omitted, ..Summary::default() }
}
