//! Validates the rows of a restore or a migration, and passes them to the backup [`Agent`].

use kvstore_backup::{Agent, LoadRow};
use kvstore_core::command::etcd::{Record, RecordMeta};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, LeaseId, Value, Version};
use kvstore_db::state_machine::etcd::replay::ReplayedWrite;
use kvstore_net::proto::admin::loaded_row::Value as LoadedValue;
use kvstore_net::proto::admin::{
    LoadEtcdRowsRequest, LoadEtcdRowsResponse, LoadHistoryRequest, LoadHistoryResponse,
    LoadRequestIdsRequest, LoadRequestIdsResponse, LoadRowsRequest, LoadRowsResponse,
    LoadedEtcdHistory, LoadedEtcdRow, LoadedRow,
};

use crate::kv::validate;

/// Largest version that a restore accepts. Above it, the version counter could overflow.
const RESTORED_VERSION_MAX: u64 = 1 << 63;

pub async fn rows(agent: &Agent, request: LoadRowsRequest) -> Result<LoadRowsResponse> {
    let LoadRowsRequest { run, slice, number, rows, leases } = request;
    let rows = rows.into_iter().map(row).collect::<Result<_>>()?;
    agent.load_with_leases(run, slice, number, rows, leases).await?;
    Ok(LoadRowsResponse {})
}

pub async fn request_ids(
    agent: &Agent,
    request: LoadRequestIdsRequest,
) -> Result<LoadRequestIdsResponse> {
    let LoadRequestIdsRequest { run, slice, number, ids } = request;
    agent.load_request_ids(run, slice, number, ids).await?;
    Ok(LoadRequestIdsResponse {})
}

pub async fn history(agent: &Agent, request: LoadHistoryRequest) -> Result<LoadHistoryResponse> {
    agent.load_history(request.run, request.slice, request.number, request.records).await?;
    Ok(LoadHistoryResponse::default())
}

pub async fn etcd_rows(
    agent: &Agent,
    request: LoadEtcdRowsRequest,
) -> Result<LoadEtcdRowsResponse> {
    let LoadEtcdRowsRequest { run, number, rows, deleted_keys, history, .. } = request;
    if let Some(history) = history {
        if !rows.is_empty() || !deleted_keys.is_empty() {
            let message = "a batch with history cannot also have rows or deleted keys";
            return Err(Error::new(Reason::InvalidRequest, message));
        }
        return replay_history(agent, run, number, history).await;
    }

    let records = rows.into_iter().map(record).collect::<Result<_>>()?;
    let deleted = deleted_keys.into_iter().map(deleted_key).collect::<Result<_>>()?;

    agent.load_etcd(run, number, records, deleted).await?;
    Ok(LoadEtcdRowsResponse::default())
}

async fn replay_history(
    agent: &Agent,
    run: u64,
    number: u64,
    history: LoadedEtcdHistory,
) -> Result<LoadEtcdRowsResponse> {
    let LoadedEtcdHistory { events, retained_bytes, .. } = history;
    let writes: Vec<_> = events.into_iter().map(replayed_write).collect::<Result<_>>()?;
    let staged = agent.replay_etcd(run, number, &writes, retained_bytes).await?;

    let mut response = LoadEtcdRowsResponse::default();
    (response.first_revision, response.last_revision) = staged.unwrap_or_default();
    Ok(response)
}

/// Validates a restored row. Configured size limits are not applied, because they may have been
/// lowered since the backup.
fn row(row: LoadedRow) -> Result<(LoadRow, Option<LeaseId>)> {
    let LoadedRow { key, value, version, lives_ms, lease } = row;
    let key = Key::new(key)
        .map_err(|_| Error::new(Reason::InvalidKey, "a backup record has an invalid key"))?;

    let value = match value {
        Some(LoadedValue::Json(text)) => {
            let text = std::str::from_utf8(&text).ok();
            let text = text.ok_or_else(|| {
                Error::new(
                    Reason::InvalidJson,
                    "the JSON value of a backup record is not valid UTF-8",
                )
            })?;
            validate::json_text(text)?;
            Value::Json(bytes::Bytes::copy_from_slice(text.as_bytes()))
        }
        Some(LoadedValue::Raw(bytes)) => Value::Raw(bytes),
        None => return Err(Error::new(Reason::InvalidValue, "a backup record has no value")),
    };

    if version == 0 || lives_ms == Some(0) {
        let message = "a backup record's version and lifetime must be at least 1";
        return Err(Error::new(Reason::InvalidRequest, message));
    }
    if lease.is_some_and(|id| id == 0 || lives_ms.is_some()) {
        let message =
            "a backup record's lease must be at least 1, and cannot be combined with a lifetime";
        return Err(Error::new(Reason::InvalidRequest, message));
    }
    Ok((LoadRow { key, value, version: Version(version), lives_ms }, lease.and_then(LeaseId::new)))
}

fn deleted_key(key: String) -> Result<Key> {
    Key::new(key).map_err(|_| Error::new(Reason::InvalidKey, "a deleted key is invalid"))
}

fn replayed_write(event: LoadedEtcdRow) -> Result<ReplayedWrite> {
    if event.writes > 0 {
        return record(event).map(ReplayedWrite::Put);
    }

    let row = event.row.unwrap_or_default();
    check_last_version(row.version)?;
    Ok(ReplayedWrite::Delete(deleted_key(row.key)?, row.version))
}

fn record(loaded: LoadedEtcdRow) -> Result<Record> {
    let LoadedEtcdRow { row, create_revision, writes, .. } = loaded;
    let (row, lease) = self::row(row.unwrap_or_default())?;
    let mod_revision = row.version.0;

    check_last_version(mod_revision)?;
    if !(1..=mod_revision).contains(&create_revision) || writes == 0 || row.lives_ms.is_some() {
        let message = "an etcd record needs a create revision from 1 to its version and at least one write, and cannot have a lifetime";
        return Err(Error::new(Reason::InvalidRequest, message));
    }

    let meta = RecordMeta { create_revision, mod_revision, writes, lease };
    Ok(Record { key: row.key, value: row.value, meta })
}

pub fn check_last_version(last_version: u64) -> Result<()> {
    if last_version > RESTORED_VERSION_MAX {
        let message =
            format!("last_version is {last_version}; it must be at most {RESTORED_VERSION_MAX}");
        return Err(Error::new(Reason::InvalidRequest, message));
    }
    Ok(())
}
