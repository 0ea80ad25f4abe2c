//! Checks the cluster that receives a migration, and closes it to clients.

use std::fmt;

use kvstore_backup::etcd_mode_of;
use kvstore_core::command::etcd::Revision;
use kvstore_net::Client;
use kvstore_net::proto::admin::{
    BeginRestoreRequest, ConfigValue, EndMigrationRequest, GetConfigRequest, GetEtcdModeResponse,
};
use kvstore_net::proto::etcd::mvccpb::KeyValue;
use serde::Serialize;

use super::loader::PART_BYTES;
use crate::error::{Error, Result};

/// A cluster in etcd mode.
pub(super) struct Target {
    client: Client,
    /// The cluster's state when the command started.
    state: GetEtcdModeResponse,
    /// The settings of one node.
    settings: Vec<ConfigValue>,
}

/// A key or value that exceeds a limit of the cluster.
#[derive(Debug, Serialize)]
pub(super) struct Oversized {
    /// The key, in which bytes other than printable ASCII are escaped.
    key: String,
    /// Either "key" or "value".
    part: &'static str,
    bytes: u64,
    limit: u64,
}

impl Target {
    /// Fails unless the cluster is in etcd mode.
    pub(super) async fn open(client: Client) -> Result<Self> {
        let state = etcd_mode_of(&client).await?;
        if !state.enabled {
            return Err(precondition(
                "the cluster is not in etcd mode, which is chosen when a cluster is created; start a new one with `kvstore serve --etcd`",
            ));
        }

        let settings = client.get_config(GetConfigRequest {}).await?.values;
        Ok(Self { client, state, settings })
    }

    /// Returns the value of a setting, which is empty if the node lacks the setting.
    pub(super) fn setting(&self, key: &str) -> &str {
        self.settings.iter().find(|setting| setting.key == key).map_or("", |it| &it.value)
    }

    /// True if the cluster rejects clients without credentials.
    pub(super) fn is_secured(&self) -> bool {
        !self.setting("kvstore.security.dir").is_empty()
            && self.setting("kvstore.security.required") == "true"
    }

    pub(super) const fn client(&self) -> &Client {
        &self.client
    }

    pub(super) const fn revision(&self) -> Revision {
        self.state.revision
    }

    pub(super) const fn history_bytes_max(&self) -> u64 {
        self.state.history_bytes_max
    }

    /// Returns the size up to which a revision is known to fit into one request.
    pub(super) fn revision_bytes_max(&self) -> usize {
        let record = self.state.key_bytes_max + self.state.value_bytes_max;
        usize::try_from(record).unwrap_or(usize::MAX).max(PART_BYTES)
    }

    pub(super) fn check_empty(&self) -> Result<()> {
        if !self.state.empty && !self.state.restoring {
            return Err(precondition(
                "the cluster holds keys or leases; a migration needs an empty cluster",
            ));
        }
        Ok(())
    }

    /// Fails unless the cluster can continue from a source that is at `revision`.
    pub(super) fn check_revision(&self, revision: Revision) -> Result<()> {
        if revision == 1 {
            return Err(precondition(
                "etcd has never stored a key, so there is nothing to migrate",
            ));
        }
        if self.state.revision >= revision {
            return Err(precondition(&format!(
                "the cluster has reached revision {}, so it cannot continue from etcd's revision {revision}; migrate into a new cluster",
                self.state.revision
            )));
        }
        Ok(())
    }

    /// Describes the limit that `record` exceeds, if any.
    pub(super) fn oversized(&self, record: &KeyValue) -> Option<Oversized> {
        let key_bytes = record.key.iter().map(|byte| char::from(*byte).len_utf8()).sum();
        let sizes = [
            ("key", key_bytes, self.state.key_bytes_max),
            ("value", record.value.len(), self.state.value_bytes_max),
        ];

        let (part, bytes, limit) = sizes.into_iter().find(|(_, size, max)| *size as u64 > *max)?;
        let key = record.key.escape_ascii().to_string();
        Some(Oversized { key, part, bytes: bytes as u64, limit })
    }

    /// Closes the cluster to clients, and discards the rows of an earlier attempt. Returns the id
    /// of the new attempt.
    pub(super) async fn begin(&self) -> Result<u64> {
        // A restore with the same fingerprint would be resumed.
        let request =
            BeginRestoreRequest { fingerprint: rand::random(), supports_key_groups: true };
        Ok(self.client.begin_restore(request).await?.run)
    }

    /// Aborts an interrupted migration.
    pub(super) async fn give_up(&self) -> Result<()> {
        if !self.state.restoring {
            return Err(precondition("no migration is in progress"));
        }

        let request =
            EndMigrationRequest { run: self.begin().await?, give_up: true, ..Default::default() };
        self.client.end_migration(request).await?;
        Ok(())
    }
}

impl Oversized {
    pub(super) fn error(&self) -> Error {
        Error::Failed(format!("LIMIT_EXCEEDED: {self} (--dry-run lists all such keys)"))
    }
}

impl fmt::Display for Oversized {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, part, bytes, limit } = self;
        write!(
            f,
            "\"{key}\": the {part} has {bytes} bytes, but kvstore.limits.{part}-size is {limit}"
        )
    }
}

/// Adds the remedy to an error that has occurred after [`Target::begin`].
pub(super) fn left_closed(error: &Error) -> Error {
    Error::Failed(format!(
        "{error}; etcd is unchanged, and the cluster rejects requests until you run the command again, or abort with `kvstore etcd migrate --give-up`"
    ))
}

pub(super) fn precondition(problem: &str) -> Error {
    Error::Failed(format!("FAILED_PRECONDITION: {problem}"))
}
