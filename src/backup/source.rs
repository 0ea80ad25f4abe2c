//! Access to the cluster being backed up, either through a client or from one of its nodes, so that
//! the command line and the scheduler share the same backup code.

use std::collections::BTreeMap;
use std::convert::Infallible;

use bytes::Bytes;
use futures::future::join_all;
use kvstore_core::access::Document;
use kvstore_core::cluster::NodeName;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_net::proto::admin::{
    BackupShard, BeginBackupRequest, BeginBackupResponse, EndBackupRequest, ReadBackupRequest,
    VerifyBackupFileRequest,
};
use kvstore_net::{BackupFile, Client};
use tokio::time::sleep;
use uuid::Uuid;

use super::agent::{Agent, FilePart, FileVerdict, IDLE_MAX, PART_BYTES, ShardCheckpoint};
use super::manifest::{BackupManifest, ManifestFile, ManifestShard};
use super::points::PointName;
use super::settings::SavedSettings;
use super::{BackupError, ConsistentCut, etcd_mode_of, key_group_rule, key_history};

/// The way in which a backup reaches the cluster.
pub(super) enum Source<'a> {
    /// Through the client API of any node.
    Client(&'a Client),
    /// Through a node's own agent. `engine` names the node's storage engine, and `anchor` is a
    /// restore point that exists already.
    Node { agent: &'a Agent, engine: &'a str, trigger: Trigger, anchor: Option<PointName> },
}

/// The reason why a node runs a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    /// A user requested it.
    Manual,
    /// The schedule has reached its next interval.
    Regular,
    /// The schedule is new or has a new interval, or restore points need a base.
    OutOfTurn,
}

/// A backup run whose checkpoints exist on the nodes.
pub(super) struct StartedBackup {
    /// The run id.
    pub(super) run: Uuid,
    /// The manifest of the checkpoints.
    pub(super) contents: BackupManifest,
}

impl<'a> Source<'a> {
    /// Checkpoints all shards.
    pub(super) async fn begin(&self, made_ms: u64) -> Result<StartedBackup, BackupError> {
        match self {
            Self::Client(client) => {
                let settings = SavedSettings::of_cluster(client).await?;
                let is_etcd = etcd_mode_of(client).await?.enabled;
                // A failed listing must not prevent the backup, whose checkpoints have the policies anyway.
                let policies = key_history::policies_of(client).await.unwrap_or_default();
                let has_epochs = policies.iter().any(|policy| policy.consistent_since_ms.is_some());
                let begun =
                    client.begin_backup(BeginBackupRequest { supports_key_groups: true }).await?;
                let run = Uuid::try_parse(&begun.run)
                    .map_err(|_| invalid_response("without a valid run id"))?;

                let mut contents = listed(&begun, made_ms)?
                    .with_etcd_mode(is_etcd)
                    .with_key_history(!policies.is_empty())
                    .with_history_times(has_epochs);
                contents.scheduled = Some(false);
                contents.settings = Some(settings);
                Ok(StartedBackup { run, contents })
            }
            Self::Node { agent, engine, trigger, anchor } => {
                let users = agent.node()?.meta().users();
                let users = users.map(|users| Document::clone(&users));
                let users = users.filter(|users| *users != Document::default());

                let had_history = agent.has_history_policies();
                let cut = at_node(agent, |agent: Agent| async move { agent.cut().await }).await?;
                let ConsistentCut { run, cluster, consistent, shards } = cut;
                let shards = shards.into_iter().map(ManifestShard::from).collect();
                let check = |agent: Agent| async move { Ok(agent.may_have_leases().await) };
                let has_leases = at_node(agent, check).await?;

                let from = (cluster, (*engine).to_owned());
                let mut contents = BackupManifest::new(from, made_ms, consistent, users, shards)
                    .with_key_groups(agent.key_groups())
                    .with_leases(has_leases)
                    .with_key_history(had_history || agent.has_history_policies())
                    .with_history_times(agent.has_history_times())
                    .with_anchor(*anchor)
                    .with_etcd_mode(agent.node()?.is_etcd_mode());
                contents.scheduled = Some(*trigger != Trigger::Manual);
                contents.out_of_turn = *trigger == Trigger::OutOfTurn;
                contents.settings =
                    agent.node()?.meta().state().as_deref().map(SavedSettings::from);
                Ok(StartedBackup { run, contents })
            }
        }
    }

    /// Releases the nodes' checkpoints. Errors are ignored, because checkpoints also expire.
    pub(super) async fn end(&self, run: Uuid, nodes: Vec<String>) {
        match self {
            Self::Client(client) => {
                let _ = client.end_backup(EndBackupRequest { run: run.to_string(), nodes }).await;
            }
            Self::Node { agent, .. } => {
                let nodes: Vec<_> = nodes.into_iter().map(NodeName).collect();
                let end = |agent: Agent| async move {
                    agent.end(run, nodes).await;
                    Ok(())
                };
                let _ = at_node(agent, end).await;
            }
        }
    }

    /// Makes `node` verify its copy of a checkpoint file.
    pub(super) async fn verify(
        &self,
        run: Uuid,
        node: String,
        shard: u32,
        file: String,
    ) -> Result<FileVerdict, BackupError> {
        match self {
            Self::Client(client) => {
                let request = VerifyBackupFileRequest { run: run.to_string(), node, shard, file };
                let response = client.verify_backup_file(request).await?;
                Ok(FileVerdict { corrupt: response.corrupt, replicated: response.replicated })
            }
            Self::Node { agent, .. } => {
                let verify = |agent: Agent| async move {
                    agent.verify_file(&NodeName(node), run, shard, file).await
                };
                Ok(at_node(agent, verify).await?)
            }
        }
    }

    /// Keeps the checkpoints of `shards` from expiring while files of other nodes are transferred,
    /// by periodically reading zero bytes from each node.
    pub(super) async fn keep_alive(&self, run: Uuid, shards: &[ManifestShard]) -> Infallible {
        let by_node: BTreeMap<_, _> = shards.iter().map(|shard| (&shard.node, shard)).collect();
        loop {
            sleep(IDLE_MAX / 5).await;

            let mut reads = Vec::new();
            for shard in by_node.values() {
                let Some(file) = shard.files.first() else { continue };
                let mut end =
                    self.read(run, shard.node.clone(), shard.shard, file.name.clone(), file.bytes);
                reads.push(async move { end.next().await });
            }
            // Errors are ignored, because the transfer reports them if it still needs the node.
            join_all(reads).await;
        }
    }

    /// Opens a checkpoint file on `node` for reading from `offset`.
    pub(super) fn read(
        &self,
        run: Uuid,
        node: String,
        shard: u32,
        file: String,
        offset: u64,
    ) -> Parts<'a> {
        match self {
            Self::Client(client) => {
                let run = run.to_string();
                let request = ReadBackupRequest { run, node, shard, file, offset };
                Parts::Client(Box::new(client.read_backup(request)))
            }
            Self::Node { agent, .. } => {
                Parts::Node { agent, run, node: NodeName(node), shard, file, offset: Some(offset) }
            }
        }
    }
}

/// Reads a file in chunks.
pub(super) enum Parts<'a> {
    /// See [`Source::Client`].
    Client(Box<BackupFile<'a>>),
    /// See [`Source::Node`].
    Node {
        agent: &'a Agent,
        run: Uuid,
        node: NodeName,
        shard: u32,
        file: String,
        /// The offset of the next chunk, or `None` at the end of the file.
        offset: Option<u64>,
    },
}

impl Parts<'_> {
    /// Returns the next chunk after verifying its checksum, or `None` at the end of the file.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, BackupError> {
        match self {
            Self::Client(file) => Ok(file.next().await?),
            Self::Node { agent, run, node, shard, file, offset } => {
                let Some(at) = *offset else { return Ok(None) };
                let (run, shard, from, name) = (*run, *shard, node.clone(), file.clone());
                let read =
                    |agent: Agent| async move { agent.read(&from, run, shard, name, at).await };
                let FilePart { crc32c, data } = at_node(agent, read).await?;
                if crc32c::crc32c(&data) != crc32c {
                    let message =
                        format!("a chunk of file {file} from node {node} failed its checksum");
                    return Err(Error::new(Reason::Corruption, message).into());
                }
                // A chunk that is shorter than the maximum size is the last chunk of the file.
                *offset = (data.len() == PART_BYTES).then_some(at + PART_BYTES as u64);
                Ok(Some(data))
            }
        }
    }
}

/// Runs `work` on the node's own runtime. Any peer connections that it opens must not depend on the
/// caller's runtime, which blocks on disk I/O.
pub(super) async fn at_node<T, W, F>(agent: &Agent, work: W) -> Result<T>
where
    T: Send + 'static,
    W: FnOnce(Agent) -> F,
    F: Future<Output = Result<T>> + Send + 'static,
{
    let asked = agent.node()?.spawn(work(agent.clone()));
    asked.await.unwrap_or_else(|_| Err(Error::new(Reason::NotServing, "the node is stopping")))
}

fn invalid_response(what: &str) -> Error {
    Error::new(Reason::Internal, format!("the node answered the backup request {what}"))
}

/// Builds the backup's manifest from the cluster's response.
fn listed(begun: &BeginBackupResponse, made_ms: u64) -> Result<BackupManifest> {
    let cluster = Uuid::try_parse(&begun.cluster)
        .map_err(|_| invalid_response("without a valid cluster id"))?;
    let users = Some(&begun.access).filter(|access| !access.is_empty());
    let users = users.map(|access| Document::from_json(access.as_bytes())).transpose();
    let users = users.map_err(|error| {
        invalid_response(&format!("with a user list that cannot be parsed: {error}"))
    })?;

    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is a count")]
    let shard = |shard: &BackupShard| ManifestShard {
        shard: shard.shard,
        node: shard.node.clone(),
        keys: shard.keys as u64,
        last_version: shard.last_version,
        now_ms: shard.now_ms,
        files: shard
            .files
            .iter()
            .map(|file| ManifestFile { name: file.name.clone(), bytes: file.bytes, uid: file.uid })
            .collect(),
    };
    let shards = begun.shards.iter().map(shard).collect();

    let from = (cluster, begun.engine.clone());
    let rule = key_group_rule::decode(begun.key_groups.as_ref())?;
    Ok(BackupManifest::new(from, made_ms, begun.consistent, users, shards)
        .with_key_groups(rule)
        .with_leases(begun.has_leases))
}

impl From<ShardCheckpoint> for ManifestShard {
    fn from(taken: ShardCheckpoint) -> Self {
        let files = taken.files.into_iter();
        Self {
            shard: taken.shard,
            node: taken.node,
            keys: taken.keys,
            last_version: taken.last_version,
            now_ms: taken.now_ms,
            files: files
                .map(|file| ManifestFile { name: file.name, bytes: file.bytes, uid: file.uid })
                .collect(),
        }
    }
}
