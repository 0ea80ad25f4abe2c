//! The parts of a backup other than keys: restores the requested parts, and reports the rest.

use clap::ValueEnum;
use kvstore_backup::points::{LatestUsers, latest_users};
use kvstore_backup::{BackupManifest, BackupTarget, SavedSettings};
use kvstore_core::access::Document;
use kvstore_core::error::Reason;
use kvstore_net::proto::admin::{
    BackupRevocations, ContinuousBackup, EndRestoreRequest, RestoreMetadataRequest,
    RestoreMetadataResponse, SetContinuousBackupRequest, WhoAmIRequest,
};
use kvstore_net::{Client, Failure};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{count, print_message};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::access::warn_pending_nodes;
use crate::confirmation::ConfirmationArgs;

/// A value of `--with` and `--only`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Part {
    /// Users, roles and tokens, which replace those of the cluster
    Users,
    /// The backup schedule and its retention rules
    Schedule,
}

/// The credentials that the backed-up cluster has revoked or disabled.
pub(super) struct Revocations {
    cluster: Uuid,
    /// That cluster's newest known users.
    latest: Document,
    /// False if the target has newer users that cannot be read.
    is_complete: bool,
}

impl Revocations {
    /// Reads them from the newest data in `target`, which may be newer than `restored`.
    pub(super) async fn read(
        target: &BackupTarget,
        restored: &BackupManifest,
        history: Option<&str>,
    ) -> Result<Self> {
        let LatestUsers { document, is_complete } = latest_users(target, restored, history).await?;
        Ok(Self { cluster: restored.cluster, latest: document, is_complete })
    }

    /// Asks before a restore that could revive credentials in a cluster that authenticates clients.
    pub(super) async fn confirm(
        &self,
        client: &Client,
        confirmation: &ConfirmationArgs,
    ) -> Result<()> {
        if self.is_complete || client.who_am_i(WhoAmIRequest {}).await?.user.is_empty() {
            return Ok(());
        }

        let action = "restore without the revocations that followed this data, because a later backup or restore point is unreadable or the target has several histories";
        if confirmation.dry_run {
            print_message(&format!("this would {action}"));
            return Ok(());
        }
        confirmation.confirm(action)
    }

    /// Applies them before a restore of selected keys, if the cluster is new. A cluster that is in use
    /// has its own access rules, which such a restore never changes.
    pub(super) async fn apply_to_new_cluster(self, client: &Client) -> Result<()> {
        if !self.latest.has_revocations() {
            return Ok(());
        }

        let revocations = Some(self.encode(true));
        match send(client, &RestoreMetadataRequest { revocations, ..Default::default() }).await {
            Ok(response) => warn_pending_nodes(&response.pending),
            // A new cluster has only an admin.
            Err(failure) if failure.reason == Reason::NotAllowed.as_str() => {}
            Err(failure) => return Err(failure.into()),
        }
        Ok(())
    }

    fn encode(&self, live: bool) -> BackupRevocations {
        BackupRevocations { access: self.latest.to_json(), cluster: self.cluster.to_string(), live }
    }
}

/// What a restore does with the metadata of a backup.
#[derive(Default)]
pub(super) struct MetadataPlan {
    request: RestoreMetadataRequest,
    /// The settings of continuous backup, which are a part of the schedule.
    continuous: Option<ContinuousBackup>,
    /// The name and description of each part to restore.
    restored: Vec<(&'static str, String)>,
    /// The name of each part that is left out, and a warning about it.
    left_out: Vec<(&'static str, String)>,
}

impl MetadataPlan {
    /// Plans to restore `parts` of a backup, and checks that the cluster accepts them. `source` has
    /// the options that select the backup or restore point, for hints.
    pub(super) async fn new(
        client: &Client,
        source: &str,
        manifest: &BackupManifest,
        parts: &[Part],
        revocations: Option<Revocations>,
    ) -> Result<Self> {
        let current = SavedSettings::of_cluster(client).await?;
        let mut plan = Self::default();
        plan.add_users(source, manifest.users.as_ref(), parts.contains(&Part::Users));
        plan.add_settings(source, manifest.settings(), &current, parts.contains(&Part::Schedule));
        plan.request.revocations = revocations
            .filter(|it| plan.request.access.is_some() || it.latest.has_revocations())
            .map(|it| it.encode(false));
        if plan.is_empty() {
            return Ok(plan);
        }

        let check = RestoreMetadataRequest { validate_only: true, ..plan.request.clone() };
        match send(client, &check).await {
            Ok(response) if check.revocations.is_some() && !response.supports_revocations => Err(Error::Failed(
                "the node runs an earlier release, which cannot keep credentials revoked; upgrade it first, or add --ignore-revocations".to_owned(),
            )),
            Ok(_) => Ok(plan),
            Err(failure) => Err(failure.into()),
        }
    }

    fn is_empty(&self) -> bool {
        self.restored.is_empty() && self.request.revocations.is_none()
    }

    fn add_users(&mut self, source: &str, saved: Option<&Document>, is_requested: bool) {
        let Some(saved) = saved else {
            if is_requested {
                print_message("the backup has no users, so the cluster keeps its own");
            }
            return;
        };
        let description = [
            count(saved.users.len() as u64, "user", "users"),
            count(saved.roles.len() as u64, "role", "roles"),
            count(saved.tokens.len() as u64, "token", "tokens"),
        ]
        .join(", ");
        if is_requested {
            self.request.access = Some(saved.to_json());
            self.restored.push(("users", description));
        } else {
            let warning = format!(
                "{description}; to restore the users, run `kvstore backup restore TARGET {source} --only users`"
            );
            self.left_out.push(("users", warning));
        }
    }

    fn add_settings(
        &mut self,
        source: &str,
        saved: Option<&SavedSettings>,
        current: &SavedSettings,
        is_requested: bool,
    ) {
        let continuous = saved.and_then(SavedSettings::continuous);
        match saved.and_then(SavedSettings::schedule) {
            Some(schedule) if is_requested => {
                self.request.schedule = Some(schedule);
                self.continuous = continuous;
                self.restored.push(("schedule", "the backup schedule".to_owned()));
            }
            Some(schedule)
                if (current.schedule(), current.continuous()) != (Some(schedule), continuous) =>
            {
                let warning = format!(
                    "the backup schedule; to restore it, run `kvstore backup restore TARGET {source} --only schedule`"
                );
                self.left_out.push(("schedule", warning));
            }
            None if is_requested => {
                print_message(
                    "the backup has no schedule; set one, for example with `kvstore backup schedule --every 6h`",
                );
            }
            _ => {}
        }

        let warning = match saved.map(|saved| saved.differences(current).join(" ")) {
            Some(options) if options.is_empty() => return,
            Some(options) => format!("the cluster settings; to restore them, run `kvstore cluster settings {options}`"),
            None => "the backup schedule and the cluster settings, which backups of release 0.2.0 do not contain".to_owned(),
        };
        self.left_out.push(("settings", warning));
    }

    /// Restores the planned parts. With `end`, also ends the restore of the keys.
    pub(super) async fn apply(
        &self,
        client: &Client,
        end: Option<EndRestoreRequest>,
    ) -> Result<()> {
        if self.is_empty() {
            if let Some(end) = end {
                client.end_restore(end).await?;
            }
            return Ok(());
        }
        let result = send(client, &RestoreMetadataRequest { end, ..self.request.clone() }).await;
        // Check even after a failure, because the users may have been replaced before it.
        let changes_users = self.request.access.is_some() || self.request.revocations.is_some();
        if changes_users && is_locked_out(client).await {
            print_message(
                "your credential has no admin rights after the restore; use another admin's credential, or operator access",
            );
        }
        warn_pending_nodes(&result?.pending);

        if let Some(settings) = self.continuous {
            let request = SetContinuousBackupRequest { settings: Some(settings) };
            if let Err(failure) = client.set_continuous_backup(request).await {
                print_message(&format!(
                    "not restored: continuous backup ({failure}); to restore it, run `kvstore backup schedule --continuous {}s --point-every {}s`",
                    settings.retention_seconds, settings.interval_seconds
                ));
            }
        }
        Ok(())
    }

    /// Returns descriptions of the restored parts, and adds their names to the JSON output.
    pub(super) fn describe(&self, object: &mut Value) -> Vec<String> {
        let (names, descriptions): (Vec<_>, Vec<_>) = self.restored.iter().cloned().unzip();
        object["restored"] = json!(names);
        descriptions
    }

    /// Warns about the parts that were left out, and adds their names to the JSON output.
    /// `rejected` counts the definitions that the cluster rejected, which the restore has already reported.
    pub(super) fn report_left_out(&self, object: &mut Value, rejected: &[(&str, u64)]) {
        let names = self.left_out.iter().map(|(name, _)| *name);
        let rejected = rejected.iter().filter(|(_, count)| *count > 0).map(|(name, _)| *name);
        object["leftOut"] = names.chain(rejected).collect();
        for (_, warning) in &self.left_out {
            print_message(&format!("not restored: {warning}"));
        }
    }
}

async fn send(
    client: &Client,
    request: &RestoreMetadataRequest,
) -> std::result::Result<RestoreMetadataResponse, Failure> {
    client.restore_metadata(request.clone()).await
}

async fn is_locked_out(client: &Client) -> bool {
    use tonic::Code::{PermissionDenied, Unauthenticated};
    match client.who_am_i(WhoAmIRequest {}).await {
        Ok(identity) => !identity.admin,
        Err(failure) => matches!(failure.code, Unauthenticated | PermissionDenied),
    }
}
