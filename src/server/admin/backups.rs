//! Admin RPCs for backup and restore. Converts cluster-wide requests into calls to [`Agent`].

use std::pin::Pin;

use futures::{Stream, StreamExt as _, stream};
use kvstore_api::admin::changes;
use kvstore_api::admin::cluster::UserMutation;
use kvstore_api::admin::load::check_last_version;
use kvstore_api::kv::validate;
use kvstore_api::status;
use kvstore_backup::{Agent, FilePart, PART_BYTES, ShardCheckpoint, copy, key_group_rule};
use kvstore_core::access::{Caller, ChangeRecord, Document, Grant, Permission};
use kvstore_core::cluster::{NodeName, TransitionError};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::Version;
use kvstore_net::proto::admin::{
    BackupFile, BackupRevocations, BackupSchedule, BackupShard, BeginBackupRequest,
    BeginBackupResponse, BeginRestoreRequest, BeginRestoreResponse, CreateBackupResponse,
    EndBackupRequest, EndRestoreRequest, KeyGroupRule, ListBackupsRequest, ListBackupsResponse,
    LoadHistoryPoliciesRequest, LoadHistoryPoliciesResponse, ReadBackupRequest, ReadBackupResponse,
    RestoreMetadataRequest, RestoreMetadataResponse, RestoredSlice, UpdateClusterSettingsRequest,
    VerifyBackupFileRequest, VerifyBackupFileResponse,
};
use kvstore_storage::util::time::{Clock as _, SystemClock, Timestamp};
use tonic::Status;
use uuid::Uuid;

use super::handlers::Handler;
use super::{AdminApi, CLUSTER};

/// Number of file chunks to read ahead of the client.
const READ_AHEAD: usize = 2;

/// The default number of backups in a page.
const PAGE_DEFAULT: u32 = 50;

/// The maximum number of backups in a page.
const PAGE_MAX: u32 = 1_000;

/// A stream of file chunks.
pub(crate) type FileStream = Pin<Box<dyn Stream<Item = Result<ReadBackupResponse, Status>> + Send>>;

/// Returns the cluster's key group rule, or an error if the client would ignore the rule.
fn key_groups(agent: &Agent, is_supported: bool) -> Result<Option<KeyGroupRule>> {
    let rule = agent.key_groups();
    if rule.is_some() && !is_supported {
        let message = "the cluster has key groups, which this client does not support; back up and restore with the kvstore binary that the nodes run";
        return Err(Error::new(Reason::FailedPrecondition, message));
    }
    Ok(rule.map(key_group_rule::encode))
}

#[expect(clippy::cast_precision_loss, reason = "the API documents precision up to 2^53")]
fn shard(taken: ShardCheckpoint) -> BackupShard {
    let files = taken.files.into_iter();
    BackupShard {
        shard: taken.shard,
        node: taken.node,
        keys: taken.keys as f64,
        last_version: taken.last_version,
        now_ms: taken.now_ms,
        files: files
            .map(|file| BackupFile { name: file.name, bytes: file.bytes, uid: file.uid })
            .collect(),
    }
}

fn run(text: &str) -> Result<Uuid> {
    Uuid::try_parse(text).map_err(|_| {
        Error::new(
            Reason::InvalidRequest,
            format!("{text:?} is not a backup run id; use the id returned by BeginBackup"),
        )
    })
}

/// Streams a file from the requested offset to its end.
pub(crate) fn read(agent: &Agent, request: ReadBackupRequest) -> Result<FileStream> {
    let ReadBackupRequest { run: id, node, shard, file, offset } = request;
    let (id, node, agent) = (run(&id)?, validate::node("node", node)?, agent.clone());
    let offsets = stream::iter((0..).map(move |part| offset.saturating_add(part * STEP)));
    let parts = offsets.map(move |offset| {
        let (agent, node, file) = (agent.clone(), node.clone(), file.clone());
        async move { agent.read(&node, id, shard, file, offset).await }
    });
    // A short chunk marks the end of the file.
    let parts = parts.buffered(READ_AHEAD).scan(false, |ended, part: Result<FilePart>| {
        let was_over = *ended;
        *ended = part.as_ref().map_or(true, |part| part.data.len() < PART_BYTES);
        std::future::ready((!was_over).then_some(part))
    });
    Ok(Box::pin(parts.map(|part| match part {
        Ok(FilePart { crc32c, data }) => Ok(ReadBackupResponse { data, crc32c }),
        Err(error) => Err(status::to_tonic(&error)),
    })))
}

const STEP: u64 = PART_BYTES as u64;

pub(super) async fn verify_file(
    agent: &Agent,
    request: VerifyBackupFileRequest,
) -> Result<VerifyBackupFileResponse> {
    let VerifyBackupFileRequest { run: id, node, shard, file } = request;
    let (id, node) = (run(&id)?, validate::node("node", node)?);
    let verdict = agent.verify_file(&node, id, shard, file).await?;
    Ok(VerifyBackupFileResponse { corrupt: verdict.corrupt, replicated: verdict.replicated })
}

pub(crate) async fn end(agent: &Agent, request: EndBackupRequest) -> Result<()> {
    let nodes = request.nodes.into_iter().map(|node| validate::node("nodes", node));
    let nodes: Vec<NodeName> = nodes.collect::<Result<_>>()?;
    agent.end(run(&request.run)?, nodes).await;
    Ok(())
}

pub(crate) async fn end_restore(agent: &Agent, request: EndRestoreRequest) -> Result<()> {
    let EndRestoreRequest { run, last_version, give_up } = request;
    check_last_version(last_version)?;
    agent.end_load(run, Version(last_version), give_up).await
}

fn parse_users(json: &str, field: &'static str) -> Result<Document> {
    Document::from_backup(json.as_bytes())
        .map_err(|why| Error::new(Reason::InvalidRequest, why).with("field", field))
}

/// The change that a restore makes to the cluster's users.
enum AccessRestore {
    Verbatim(Document),
    /// See [`Document::restore_with_revocations`].
    WithRevocations {
        users: Option<Document>,
        latest: Document,
        is_same_cluster: bool,
    },
}

impl AccessRestore {
    fn apply(&self, document: &mut Document, now: Timestamp) -> Result<(), TransitionError> {
        match self {
            Self::Verbatim(users) => {
                document.restore(users.clone(), now);
                Ok(())
            }
            Self::WithRevocations { users, latest, is_same_cluster } => {
                document.restore_with_revocations(users.clone(), latest, *is_same_cluster, now)
            }
        }
    }

    /// Returns the step and the text of the event.
    const fn event(&self) -> (&'static str, &'static str) {
        match self {
            Self::WithRevocations { users: None, .. } => {
                ("revocations", "the revocations of a backup were restored")
            }
            _ => ("users", "the users and roles of a backup were restored"),
        }
    }
}

impl AdminApi {
    /// Copies this node's shards into its local backup directory.
    #[expect(clippy::cast_precision_loss, reason = "the API documents precision up to 2^53")]
    pub(super) fn create_backup_now(
        &self,
        granted: Grant,
        name: Option<String>,
    ) -> Result<CreateBackupResponse> {
        let Some(directory) = &self.operations.backups else {
            let message = "backups are disabled; set kvstore.backup.dir to the backup directory";
            return Err(Error::new(Reason::FailedPrecondition, message));
        };

        let users = self.cluster().users()?;
        let agent = &self.operations.agent;
        let source = copy::CopySource {
            fs: agent.file_system(),
            local: agent.local_node(),
            node: self.node_id(),
            engine: self.api.node().environment.kind(),
            shards: self.api.router(granted).shards(),
            users: &users,
        };
        let made = copy::create_from(&source, directory, name)?;
        Ok(CreateBackupResponse {
            path: made.path.display().to_string(),
            bytes: made.bytes as f64,
            files: made.files,
            keys: made.keys as f64,
        })
    }

    pub(super) async fn backup_page(
        &self,
        request: ListBackupsRequest,
    ) -> Result<ListBackupsResponse> {
        let limit = match request.limit {
            0 => PAGE_DEFAULT,
            limit @ 1..=PAGE_MAX => limit,
            limit => {
                let message = format!("limit is {limit}; it must be at most {PAGE_MAX}");
                return Err(Error::new(Reason::InvalidRequest, message).with("field", "limit"));
            }
        };
        let page = self.operations.agent.list_backups(limit as usize, request.page_token).await?;
        Ok(ListBackupsResponse { schedule: self.cluster().settings()?.backups, ..page })
    }

    /// Checks the nodes' backup target if `schedule` enables scheduled backups. Then authorizes the
    /// caller again, because the check can take seconds.
    pub(super) async fn check_schedule(
        &self,
        caller: &Caller,
        schedule: Option<BackupSchedule>,
    ) -> Result<()> {
        if schedule.is_none_or(|schedule| schedule.every_seconds == 0) {
            return Ok(());
        }
        self.operations.agent.check_target().await?;
        self.api.authorize(caller, Permission::Admin).map(drop)
    }
}

impl Handler<'_> {
    pub(super) async fn begin_backup(
        &self,
        request: BeginBackupRequest,
    ) -> Result<BeginBackupResponse> {
        self.begin(CLUSTER, "").map(drop)?;
        self.admin.api.check_serving()?;
        let users = self.admin.cluster().users()?;
        let agent = &self.admin.operations.agent;

        // Check before and after, because the split may end in between.
        key_groups(agent, request.supports_key_groups)?;
        let cut = agent.cut().await?;
        let key_groups =
            key_groups(agent, request.supports_key_groups)?.filter(|_| cut.shards.len() > 1);

        let access = Some(&*users).filter(|users| **users != Document::default());
        Ok(BeginBackupResponse {
            run: cut.run.to_string(),
            cluster: cut.cluster.to_string(),
            engine: self.admin.api.node().environment.kind().to_owned(),
            consistent: cut.consistent,
            key_groups,
            has_leases: agent.may_have_leases().await,
            access: access.map_or_default(Document::to_json),
            shards: cut.shards.into_iter().map(shard).collect(),
        })
    }

    pub(super) async fn load_history_policies(
        &self,
        request: LoadHistoryPoliciesRequest,
    ) -> Result<LoadHistoryPoliciesResponse> {
        self.begin(CLUSTER, &format!("{} policies", request.policies.len())).map(drop)?;
        self.admin.operations.agent.load_history_policies(&request).await?;
        Ok(LoadHistoryPoliciesResponse::default())
    }

    pub(super) async fn begin_restore(
        &self,
        request: BeginRestoreRequest,
    ) -> Result<BeginRestoreResponse> {
        self.begin(CLUSTER, &format!("fingerprint {}", request.fingerprint)).map(drop)?;
        self.admin.api.check_serving()?;
        let agent = &self.admin.operations.agent;

        // Check before and after, because the split may end in between.
        key_groups(agent, request.supports_key_groups)?;
        let loading = agent.begin_load(request.fingerprint).await?;
        let key_groups = key_groups(agent, request.supports_key_groups)?;

        self.record_restore_step("begun", "the restore of a backup began or resumed");

        let slice = |parts: Option<u64>| RestoredSlice {
            next: parts.unwrap_or_default(),
            done: parts.is_none(),
        };
        let slices = loading.parts.into_iter().map(slice).collect();
        Ok(BeginRestoreResponse { run: loading.run, slices, key_groups })
    }

    /// Returns the change to the cluster's users, if there is one, after trying it on a copy.
    fn plan_access(
        &self,
        users: Option<Document>,
        revocations: Option<BackupRevocations>,
    ) -> Result<Option<AccessRestore>> {
        let Some(revocations) = revocations else { return Ok(users.map(AccessRestore::Verbatim)) };
        let latest = parse_users(&revocations.access, "revocations.access")?;
        let node = self.admin.operations.agent.local_node();
        let is_same_cluster =
            node.is_some_and(|it| it.cluster().to_string() == revocations.cluster);

        let mut document = Document::clone(&*self.admin.cluster().users()?);
        let is_in_use = revocations.live && document != Document::default();
        if users.is_none() && (is_same_cluster || is_in_use) {
            return Ok(None);
        }

        let restore = AccessRestore::WithRevocations { users, latest, is_same_cluster };
        let tried = restore.apply(&mut document, SystemClock.now());
        tried.map_err(|error| Error::new(Reason::FailedPrecondition, error.0))?;
        Ok(Some(restore))
    }

    /// Restores the users and the schedule, and then ends the restore of the keys. This is one call
    /// because the users must be in force before the keys are served, but may exclude the caller.
    /// Every step is idempotent, so a failed call can be repeated.
    pub(super) async fn restore_metadata(
        &self,
        request: RestoreMetadataRequest,
    ) -> Result<RestoreMetadataResponse> {
        let RestoreMetadataRequest { access, schedule, end, validate_only, revocations } = request;
        let parts = [
            ("users", access.is_some()),
            ("revocations", revocations.is_some()),
            ("schedule", schedule.is_some()),
            ("keys", end.is_some()),
        ];
        let parts: Vec<_> =
            parts.iter().filter_map(|(name, is_set)| is_set.then_some(*name)).collect();
        let target = parts.join(", ");
        let description = if validate_only {
            "validate only".to_owned()
        } else {
            changes::of_fields(None, &schedule)
        };
        self.begin_cluster_change(&target, &description).await?;

        let users = access.map(|access| parse_users(&access, "access")).transpose()?;
        // Validate every part before the users change, because the caller may lose its access.
        let restore = self.plan_access(users, revocations)?;
        if let Some(end) = &end {
            check_last_version(end.last_version)?;
        }
        if let Some(schedule) = &schedule {
            self.admin.operations.agent.check_interval(schedule.every_seconds)?;
        }
        self.admin.check_schedule(&self.caller, schedule).await?;

        let mut response =
            RestoreMetadataResponse { supports_revocations: true, ..Default::default() };
        if validate_only {
            return Ok(response);
        }

        if let Some(restore) = restore {
            let (step, text) = restore.event();
            let replace = |change: ChangeRecord| -> Result<UserMutation> {
                Ok(Box::new(move |document| {
                    restore.apply(document, Timestamp::from_millis(change.at)).map(|()| true)
                }))
            };
            response.pending =
                self.admin.api.change_users(&self.caller, &target, replace).await?.pending;
            self.record_restore_step(step, text);
        }

        if schedule.is_some() {
            let change = UpdateClusterSettingsRequest { backups: schedule, ..Default::default() };
            self.admin.cluster().change_settings(change).await?;
            self.record_restore_step("schedule", "the backup schedule of a backup was restored");
        }

        if let Some(end) = end {
            let is_aborted = end.give_up;
            end_restore(&self.admin.operations.agent, end).await?;
            self.record_restore_end(is_aborted);
        }
        Ok(response)
    }
}
