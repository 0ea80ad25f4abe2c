//! `backup schedule`: shows or changes scheduled and continuous backups.

use std::collections::BTreeMap;
use std::time::Duration;

use kvstore_backup::continuous_status;
use kvstore_core::cluster;
use kvstore_net::Client;
use kvstore_net::proto::admin::{
    BackupSchedule, ContinuousBackup, GetClusterSettingsRequest, ListBackupsRequest, RunningBackup,
    SetContinuousBackupRequest, StartBackupRequest, UpdateClusterSettingsRequest,
};
use kvstore_tools::args::{Connection, OutputArgs, period, period_or_zero};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, age, print_message};
use serde_json::json;

use super::retention::RetentionLoss;
use super::{KeepArgs, is_interactive};
use crate::confirmation::{ConfirmationArgs, if_unchanged, print_dry_run};

/// The default interval between restore points, in seconds.
const POINT_INTERVAL_SECONDS: u32 = 10;

/// The interval between checks of a running backup.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) const SCHEDULE_HELP: &str =
    "Without options, shows the current schedule. One node backs up the whole cluster to its
kvstore.backup.url, which is checked on every running node before the schedule changes.

Retention rules that you do not name stay as they are, and the value 0 removes a rule. Without any
rule, all backups are kept. The rules never delete manual backups. On a terminal, a change that lets the
nodes delete existing backups or restore points asks for confirmation.";

/// `kvstore backup schedule`.
#[derive(clap::Args)]
pub(crate) struct Schedule {
    /// Interval between backups, aligned to midnight UTC, such as 15m, 1h or 7d; 0 disables
    /// scheduled and continuous backups
    #[arg(long, value_name = "TIME", value_parser = period_or_zero)]
    every: Option<u32>,
    /// Also write restore points for `restore --at`, and keep them for this long, such as 7d; 0
    /// stops writing them
    #[arg(long, value_name = "TIME", value_parser = period_or_zero)]
    continuous: Option<u32>,
    /// Interval between restore points, from 1s to 5m; initially 10s
    #[arg(long, value_name = "TIME", value_parser = period)]
    point_every: Option<u32>,
    /// Make the nodes create a backup now, and wait for it; later restore points are based on it
    #[arg(long, conflicts_with = "dry_run")]
    now: bool,
    #[command(flatten)]
    keep: KeepArgs,
    #[command(flatten)]
    confirmation: ConfirmationArgs,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

impl Schedule {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let client = self.connection.client();
        let current = client.get_cluster_settings(GetClusterSettingsRequest {}).await?;
        let continuous = self.continuous_change(&client).await?;

        let mut writer = if_unchanged(&client, Some(current.revision))?;
        let mut schedule = current.settings.unwrap_or_default().backups.unwrap_or_default();
        let changed = self.every.map(|every_seconds| {
            let KeepArgs { last, hourly, daily, weekly } = self.keep;
            BackupSchedule {
                every_seconds,
                keep_last: last.unwrap_or(schedule.keep_last),
                keep_hourly: hourly.unwrap_or(schedule.keep_hourly),
                keep_daily: daily.unwrap_or(schedule.keep_daily),
                keep_weekly: weekly.unwrap_or(schedule.keep_weekly),
            }
        });

        if self.confirmation.dry_run || is_interactive(&self.confirmation) {
            let loss =
                RetentionLoss::preview(&client, &schedule, changed.as_ref(), self.continuous)
                    .await?;
            if self.confirmation.dry_run {
                let action = loss
                    .action()
                    .unwrap_or_else(|| "delete no existing backups or restore points".to_owned());
                return print_dry_run(&action, loss.to_json(), &self.form, output);
            }
            if let Some(action) = loss.action() {
                self.confirmation.confirm(&action)?;
            }
        }

        if let Some(changed) = changed {
            let request =
                UpdateClusterSettingsRequest { backups: Some(changed), ..Default::default() };
            let updated = writer.update_cluster_settings(request).await?;
            writer = if_unchanged(&client, Some(updated.revision))?;
            schedule = updated.settings.unwrap_or_default().backups.unwrap_or_default();
        }

        if let Some(request) = continuous
            && let Err(failure) = writer.set_continuous_backup(request).await
        {
            if self.every.is_some() {
                print_message("the schedule was changed, but continuous backup was not");
            }
            return Err(failure.into());
        }

        if self.now {
            back_up_now(&client).await?;
            print_message("the backup is complete");
        }
        self.show(&client, schedule, output).await
    }

    /// Returns the request for the options of continuous backup, if any is given.
    async fn continuous_change(
        &self,
        client: &Client,
    ) -> Result<Option<SetContinuousBackupRequest>> {
        let usage = |message: &str| Err(Error::Usage(message.to_owned()));
        let mut request = SetContinuousBackupRequest::default();
        match (self.continuous, self.point_every) {
            (None, None) => return Ok(None),
            (Some(0), None) => return Ok(Some(request)),
            (Some(0), Some(_)) => return usage("--point-every has no effect with --continuous 0"),
            _ if self.every == Some(0) => {
                return usage("continuous backup needs scheduled backups, which --every 0 removes");
            }
            _ => {}
        }

        let current = continuous_status(client).await?.settings;
        let Some(retention) = self.continuous.or(current.map(|it| it.retention_seconds)) else {
            return usage("--point-every needs continuous backup; add --continuous");
        };
        let interval = self.point_every.or(current.map(|it| it.interval_seconds));
        let interval = interval.unwrap_or(POINT_INTERVAL_SECONDS);
        // Reject invalid settings before the schedule changes.
        cluster::ContinuousBackup::validate(retention, interval)
            .map_err(|why| Error::Usage(why.0))?;

        let settings = request.settings.insert(ContinuousBackup::default());
        settings.retention_seconds = retention;
        settings.interval_seconds = interval;
        Ok(Some(request))
    }

    async fn show(
        &self,
        client: &Client,
        schedule: BackupSchedule,
        output: &mut Output,
    ) -> Result<()> {
        let kept = [
            ("last", schedule.keep_last),
            ("hourly", schedule.keep_hourly),
            ("daily", schedule.keep_daily),
            ("weekly", schedule.keep_weekly),
        ];
        let mut object =
            json!({ "everySeconds": schedule.every_seconds, "keep": BTreeMap::from(kept) });
        if schedule.every_seconds == 0 {
            return self.form.done(output, "no backups are scheduled", &object);
        }

        let rules = kept.iter().filter(|(_, number)| *number > 0);
        let rules: Vec<_> = rules.map(|(rule, number)| format!("{rule} {number}")).collect();
        let rules = if rules.is_empty() { "all".to_owned() } else { rules.join(", ") };
        let mut text =
            format!("a backup every {}; kept: {rules}", age(schedule.every_seconds.into()));

        let status = continuous_status(client).await?;
        if let Some(settings) = status.settings {
            object["continuous"] = json!({
                "retentionSeconds": settings.retention_seconds,
                "intervalSeconds": settings.interval_seconds,
                "error": status.archiver_error,
            });
            let interval = age(settings.interval_seconds.into());
            let retention = age(settings.retention_seconds.into());
            text = format!("{text}; a restore point every {interval}, kept for {retention}");
        }
        if !status.archiver_error.is_empty() {
            print_message(&status.archiver_error);
        }
        self.form.done(output, &text, &object)
    }
}

/// Runs a backup job that contains all writes so far.
async fn back_up_now(client: &Client) -> Result<()> {
    let mut started = client.start_backup(StartBackupRequest {}).await?;
    if started.already_running {
        print_message("waiting for the running backup, which may lack the latest writes");
        wait_for_job(client, &started.running.unwrap_or_default()).await?;
        started = client.start_backup(StartBackupRequest {}).await?;
    }

    match wait_for_job(client, &started.running.unwrap_or_default()).await? {
        None => Ok(()),
        Some(cause) => Err(Error::Failed(format!("the backup failed: {cause}"))),
    }
}

/// Waits until `job` has ended, and returns the cause if it failed.
async fn wait_for_job(client: &Client, job: &RunningBackup) -> Result<Option<String>> {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;

        let request = ListBackupsRequest { limit: 1, ..ListBackupsRequest::default() };
        let status = client.list_backups(request).await?;
        if status.running.is_none_or(|running| running.started_seconds != job.started_seconds) {
            return Ok(status.last_failure.map(|failure| failure.message));
        }
    }
}
