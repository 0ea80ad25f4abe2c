//! The RPCs that load a backup or a live etcd into a cluster in etcd mode.

use super::handlers::Handler;
use super::{AdminApi, CLUSTER, backups, changes};
use crate::command::etcd::{Record, RecordMeta};
use crate::error::{Error, Reason, Result};
use crate::proto::admin::{
    EndMigrationRequest, EndMigrationResponse, GetEtcdModeResponse, LoadEtcdRowsRequest,
    LoadEtcdRowsResponse, LoadedEtcdHistory, LoadedEtcdRow, VerifyMigrationRequest,
    VerifyMigrationResponse,
};
use crate::state_machine::etcd::replay::ReplayedWrite;
use crate::types::Key;

impl AdminApi {
    pub(super) async fn describe_etcd_mode(&self) -> Result<GetEtcdModeResponse> {
        let mut response = GetEtcdModeResponse::default();
        if !self.api.is_etcd_mode() {
            return Ok(response);
        }
        let Some(target) = self.operations.agent.etcd_target().await? else { return Ok(response) };

        response.enabled = true;
        response.revision = target.revision;
        response.empty = target.is_empty;
        response.restoring = target.is_restoring;
        response.key_bytes_max = self.api.limits().key_bytes as u64;
        response.value_bytes_max = self.api.limits().value_bytes as u64;
        if target.can_replay {
            response.history_bytes_max = self.operations.agent.etcd_history_bytes();
        }
        Ok(response)
    }

    pub(super) async fn load_etcd_part(
        &self,
        request: LoadEtcdRowsRequest,
    ) -> Result<LoadEtcdRowsResponse> {
        let LoadEtcdRowsRequest { run, number, rows, deleted_keys, history, .. } = request;
        if let Some(history) = history {
            if !rows.is_empty() || !deleted_keys.is_empty() {
                let message = "a batch with history cannot also have rows or deleted keys";
                return Err(Error::new(Reason::InvalidRequest, message));
            }
            return self.replay_history(run, number, history).await;
        }

        let records = rows.into_iter().map(record).collect::<Result<_>>()?;
        let deleted = deleted_keys.into_iter().map(deleted_key).collect::<Result<_>>()?;

        self.operations.agent.load_etcd(run, number, records, deleted).await?;
        Ok(LoadEtcdRowsResponse::default())
    }

    async fn replay_history(
        &self,
        run: u64,
        number: u64,
        history: LoadedEtcdHistory,
    ) -> Result<LoadEtcdRowsResponse> {
        let LoadedEtcdHistory { events, retained_bytes, .. } = history;
        let writes: Vec<_> = events.into_iter().map(replayed_write).collect::<Result<_>>()?;
        let staged =
            self.operations.agent.replay_etcd(run, number, &writes, retained_bytes).await?;

        let mut response = LoadEtcdRowsResponse::default();
        (response.first_revision, response.last_revision) = staged.unwrap_or_default();
        Ok(response)
    }

    pub(super) async fn compare_migration(
        &self,
        request: VerifyMigrationRequest,
    ) -> Result<VerifyMigrationResponse> {
        let VerifyMigrationRequest { run, revision, keys, .. } = request;
        let census = self.operations.agent.migration_census(run).await?;

        let mut response = VerifyMigrationResponse::default();
        response.difference = census.difference(revision, keys).unwrap_or_default();
        response.digest = census.digest;
        Ok(response)
    }
}

impl Handler<'_> {
    pub(super) async fn end_migration(
        &self,
        request: EndMigrationRequest,
    ) -> Result<EndMigrationResponse> {
        self.begin(CLUSTER, &changes::of_fields(None, &request)).map(drop)?;
        backups::check_last_version(request.revision)?;

        let agent = &self.admin.operations.agent;
        if request.give_up {
            agent.abort_migration(request.run).await?;
            self.record_restore_step("aborted", "the migration from etcd was aborted");
        } else {
            agent.finish_migration(request.run, request.revision, request.skip_revisions).await?;
            let text = format!("the migration from etcd ended at revision {}", request.revision);
            self.record_restore_step("done", &text);
        }
        Ok(EndMigrationResponse::default())
    }
}

fn deleted_key(key: String) -> Result<Key> {
    Key::new(key).map_err(|_| Error::new(Reason::InvalidKey, "a deleted key is invalid"))
}

fn replayed_write(event: LoadedEtcdRow) -> Result<ReplayedWrite> {
    if event.writes > 0 {
        return record(event).map(ReplayedWrite::Put);
    }

    let row = event.row.unwrap_or_default();
    backups::check_last_version(row.version)?;
    Ok(ReplayedWrite::Delete(deleted_key(row.key)?, row.version))
}

fn record(loaded: LoadedEtcdRow) -> Result<Record> {
    let LoadedEtcdRow { row, create_revision, writes, .. } = loaded;
    let (row, lease) = backups::row(row.unwrap_or_default())?;
    let mod_revision = row.version.0;

    backups::check_last_version(mod_revision)?;
    if !(1..=mod_revision).contains(&create_revision) || writes == 0 || row.lives_ms.is_some() {
        let message = "an etcd record needs a create revision from 1 to its version and at least one write, and cannot have a lifetime";
        return Err(Error::new(Reason::InvalidRequest, message));
    }

    let meta = RecordMeta { create_revision, mod_revision, writes, lease };
    Ok(Record { key: row.key, value: row.value, meta })
}
