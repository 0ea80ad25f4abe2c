//! Determines how a running etcd is copied, and reads its users.
//!
//! A snapshot is preferred, because nothing else has the password hashes, and because etcd's work
//! for a watch is quadratic in the number of old revisions. Only etcd's role `root` may take a
//! snapshot, so the fallback reads the keys in pages, and watches a bounded history.

use kvstore_core::command::etcd::Revision;

use super::history::HistoryFilter;
use super::snapshot::SourceSnapshot;
use super::source::{AttemptError, Source};
use super::summary::{Omission, Summary};
use super::target::Target;
use super::users::{AccessPlan, SourceAccess, UserArgs};
use crate::error::Result;

/// Maximum number of old revisions that are read with a watch.
pub(super) const WATCHED_REVISIONS_MAX: u64 = 10_000;

/// The plan for one attempt to migrate a running etcd.
pub(super) struct Survey<'a> {
    source: &'a Source,
    target: &'a Target,
    args: UserArgs,
    /// The snapshot to load. Without one, the keys are read at `base`.
    pub(super) snapshot: Option<SourceSnapshot>,
    /// The revision after which the history starts.
    pub(super) base: Revision,
    omission: Option<Omission>,
    /// The users of the last snapshot, and the result of `Source::auth_status` before it.
    users: Option<SourceAccess>,
    auth_status: Option<(bool, u64)>,
    access: AccessPlan,
}

impl<'a> Survey<'a> {
    /// Without a snapshot, the history has at most `watched_max` old revisions.
    pub(super) async fn take(
        source: &'a Source,
        target: &'a Target,
        args: UserArgs,
        watched_max: u64,
    ) -> Result<Self, AttemptError> {
        let mut survey = Self {
            source,
            target,
            args,
            snapshot: None,
            base: source.revision().await?,
            omission: None,
            users: None,
            auth_status: None,
            access: AccessPlan::default(),
        };

        survey.auth_status = source.auth_status().await;
        match SourceSnapshot::download(source).await {
            Ok(snapshot) => {
                survey.plan_users(snapshot.access()?).await?;
                // A snapshot of kvstore lacks the history that the cluster has.
                if !source.retains(snapshot.base() - 1).await? {
                    survey.base = snapshot.base();
                    survey.snapshot = Some(snapshot);
                    return Ok(survey);
                }
            }
            Err(error) => {
                let reason = format!("they need a snapshot, and thus etcd's role root: {error}");
                survey.access = AccessPlan::omitting(&reason);
            }
        }

        survey.base = source.oldest_revision(watched_max).await?;
        if source.retains(survey.base - 1).await? {
            survey.omission = Some(Omission::of_history(survey.base, "no snapshot provides it"));
        }
        Ok(survey)
    }

    pub(super) fn filter(&self) -> HistoryFilter<'a> {
        HistoryFilter::new(self.target, self.base)
    }

    pub(super) fn describe(&self, summary: &mut Summary) {
        summary.omitted.extend(self.omission.clone());
        self.access.describe(summary);
    }

    pub(super) async fn create_users(&self) -> Result<()> {
        self.access.apply(self.target.client()).await
    }

    /// Applies the changes to etcd's users since the snapshot, so that a revoked permission or a
    /// replaced password does not return.
    pub(super) async fn update_users(&mut self) -> Result<()> {
        if self.users.is_none() || self.args.skip_users {
            return Ok(());
        }

        // Without a status, only another snapshot reveals a change.
        let status = self.source.auth_status().await;
        if status == self.auth_status && (status.is_some() || !self.access.has_users()) {
            return Ok(());
        }

        let users = SourceSnapshot::download(self.source).await?.access()?;
        if self.users.as_ref() != Some(&users) {
            self.plan_users(users).await?;
            self.create_users().await?;
        }
        self.auth_status = status;
        Ok(())
    }

    async fn plan_users(&mut self, users: SourceAccess) -> Result<()> {
        self.access = AccessPlan::new(&users, self.target, self.args).await?;
        self.users = Some(users);
        Ok(())
    }
}
