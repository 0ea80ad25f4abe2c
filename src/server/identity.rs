//! Binds a data directory to its node and cluster. The identity is written when the directory is
//! first used, and checked at every start.
//!
//! The configuration cannot change properties that were fixed when the data was written:
//!
//! * the storage engine;
//! * the number of shards that the keys were hashed to;
//! * the owner: a standalone node, or a member of one specific cluster;
//! * whether the cluster is in etcd mode;
//! * that authentication is required. Starting with `kvstore.security.required: false` clears this.
//!
//! A start with a conflicting configuration is rejected and changes nothing. Addresses are not part
//! of the identity, so they may change at every start.
//!
//! A new directory belongs to a single-node cluster, unless the configuration lists other nodes. A
//! single-node directory that has never stored data is reinitialized if a later configuration lists
//! other nodes (`unused`). With `kvstore.cluster.initial-state: existing`, a new directory never
//! creates a cluster, and a recovered directory keeps its cluster whichever nodes are listed.
//! A new single-node cluster is on `probation`, because the node may be a member that lost its data.
//!
//! A member's directory is *forming* until its cluster is formed (`peers/bootstrap`), or *joining*
//! until a cluster has admitted it (`peers/join`). From then on it is permanently *formed*. A
//! directory that is wiped and reused gets a new incarnation id, which lets the cluster detect the
//! wipe.
//!
//! Membership changes over time, so for a formed directory `kvstore.cluster.members` and
//! `kvstore.cluster.join` are only hints for finding peers. Only a forming directory needs the same
//! list at every start, because the list cannot be obtained from another node yet.
//!
//! A node locks the directory before writing anything and holds the lock while it runs, so a second
//! process is rejected.
//!
//! # On disk
//!
//! `identity.json` in the data directory (`util/fs/sealed`) is one JSON object:
//!
//! | key | meaning |
//! |---|---|
//! | `magic`, `version` | `kvstore-data`. The version is 3; 4 for a secured node, which older releases would serve without authentication; 5 if the cluster version is 2 or newer; or 6 with `encrypted`, because older releases would discard encrypted files as corrupt. Versions 1 (standalone nodes only) and 2 (initial members only) are also read |
//! | `incarnation`, `node`, `engine`, `shards` | fixed when the directory was created |
//! | `cluster` | the cluster id; absent while forming or joining. Without `members`, the data does not belong to a cluster yet |
//! | `forming` | names of the initial members; only while forming |
//! | `joining` | `true`; only while joining |
//! | `members` | the last known members, name to incarnation; only when formed |
//! | `secured` | `true`; only if authentication is required |
//! | `encrypted` | `true`; only if other files may be encrypted. This file never is |
//! | `cluster-version` | the last known cluster version (`cluster/state`); absent for 1 |
//! | `outdated-members` | `true`; only while a member has not returned since the migration to cluster version 7 |
//! | `layout` | the shard count and key group rule of the data; only with key groups, another count than `shards` or a `generation` |
//! | `generation` | the generation of the shard ids; only above 0, and with `layout` |
//! | `etcd` | `true`; only in etcd mode, and not while forming or joining |
//! | `revision` | the revision of the member list; absent for the initial list |
//! | `probation-hours` | the running time that is left of the probation; absent afterwards |

mod etcd_mode;
mod probation;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fmt, io};

use kvstore_config::{Config, InitialState, NodeSettings};
use kvstore_core::cluster::{
    ClusterIdentity, Incarnation, MembershipState, NodeName, OLDEST_VERSION, Release, ShardGroups,
    ShardLayout, list,
};
use kvstore_core::types::GENERATION_STRIDE;
use kvstore_storage::util::fs::{
    DirLock, FileSystem, LOCK_FILE, inspect_sealed, read_sealed, write_sealed,
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub(super) use self::etcd_mode::records_etcd_mode;
pub(super) use self::probation::Probation;
use super::encryption::has_keys;
use super::{Error, unused};

pub const FILE: &str = "identity.json";
const FILE_BYTES_MAX: u64 = 256 << 10;
const MAGIC: &str = "kvstore-data";
const VERSION: u32 = 3;
/// Format version used for a secured node.
const VERSION_SECURED: u32 = 4;
/// Format version that adds `cluster-version`.
const VERSION_UPGRADED: u32 = 5;
/// Format version used with encryption. The newest supported version.
const VERSION_ENCRYPTED: u32 = 6;
/// Oldest supported format version.
const VERSION_MIN: u32 = 1;

/// The identity of a data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Identity {
    /// A random id that changes when the directory is wiped and reused.
    pub(super) incarnation: Incarnation,
    /// The id of the node that created the directory.
    pub(super) node: String,
    pub(super) engine: String,
    pub(super) shards: u32,
    pub(super) place: ClusterRole,
    /// True if authentication is required.
    pub(super) is_secured: bool,
    /// The last known cluster version.
    pub(super) cluster_version: u32,
    /// True if a member may still run a release that cannot serve at that version.
    pub(super) has_outdated_members: bool,
    /// The groups that hold the data, unless `shards` implies them.
    pub(super) layout: Option<ShardGroups>,
    /// True if the data belongs to a cluster in etcd mode.
    pub(super) is_etcd_mode: bool,
    /// True if the directory may contain encrypted files.
    pub(super) is_encrypted: bool,
    /// The hours of running time for which a survivor of another cluster can still stop this node.
    pub(super) probation_hours: Option<u32>,
}

/// The relation of the node to a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ClusterRole {
    /// The directory holds data but no Raft log, because it was written by a standalone node of an
    /// older release or restored from a backup. The next start converts it to a single-node
    /// cluster.
    Standalone(Uuid),
    /// The node is a member, or about to become one.
    Member(MembershipState),
}

/// The on-disk representation of [`Identity`].
#[derive(Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "the fields mirror the file")]
struct Record {
    magic: String,
    version: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster: Option<Uuid>,
    incarnation: Incarnation,
    node: String,
    engine: String,
    shards: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    forming: Option<BTreeSet<NodeName>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    joining: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    members: Option<BTreeMap<NodeName, Incarnation>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    secured: bool,
    #[serde(default, rename = "cluster-version", skip_serializing_if = "Option::is_none")]
    cluster_version: Option<u32>,
    #[serde(default, rename = "outdated-members", skip_serializing_if = "std::ops::Not::not")]
    outdated_members: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    layout: Option<ShardLayout>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    generation: Option<u32>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    etcd: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    encrypted: bool,
    #[serde(default, rename = "probation-hours", skip_serializing_if = "Option::is_none")]
    probation_hours: Option<u32>,
}

/// True if the identity in `directory` records that files may be encrypted.
pub(super) fn records_encryption(fs: &dyn FileSystem, directory: &Path) -> bool {
    Record::inspect(fs, directory).is_some_and(|record| record.encrypted)
}

impl Record {
    /// Reads the record in `directory`. Writes nothing, so the directory need not be locked. Errors
    /// are left to [`DataDirectory`], which reads the file again.
    fn inspect(fs: &dyn FileSystem, directory: &Path) -> Option<Self> {
        let read = |name: &str| inspect_sealed(fs, &directory.join(name), FILE_BYTES_MAX).ok()?;
        let json = read(FILE).or_else(|| read(&format!("{FILE}.copy")))?;
        serde_json::from_slice(&json).ok()
    }

    /// Returns `None` when the fields contradict each other.
    fn into_identity(self) -> Option<Identity> {
        let place = match (self.cluster, self.forming, self.joining, self.members, self.revision) {
            (Some(cluster), None, false, None, None) => ClusterRole::Standalone(cluster),
            (None, Some(names), false, None, None) => {
                ClusterRole::Member(MembershipState::Forming(names))
            }
            (None, None, true, None, None) => ClusterRole::Member(MembershipState::Joining),
            (Some(cluster), None, false, Some(members), revision) => {
                let revision = revision.unwrap_or_default();
                ClusterRole::Member(MembershipState::Formed(ClusterIdentity {
                    cluster,
                    revision,
                    members,
                }))
            }
            _ => return None,
        };

        let first = self.generation.unwrap_or(0).checked_mul(GENERATION_STRIDE)?;
        let layout = self.layout.map(|layout| ShardGroups { first, layout });

        let Self { incarnation, node, engine, shards, secured: is_secured, .. } = self;
        // A directory without a cluster has no data to migrate.
        let default_version = if self.cluster.is_some() { 1 } else { OLDEST_VERSION };
        let cluster_version = self.cluster_version.unwrap_or(default_version);
        Some(Identity {
            incarnation,
            node,
            engine,
            shards,
            place,
            is_secured,
            cluster_version,
            has_outdated_members: self.outdated_members,
            layout,
            is_etcd_mode: self.etcd,
            is_encrypted: self.encrypted,
            probation_hours: self.probation_hours,
        })
    }

    fn of(identity: &Identity) -> Self {
        let Identity {
            incarnation,
            node,
            engine,
            shards,
            place,
            is_secured,
            cluster_version,
            has_outdated_members,
            layout,
            is_etcd_mode,
            is_encrypted,
            probation_hours,
        } = identity.clone();

        let mut record = Self {
            magic: MAGIC.to_owned(),
            version: match cluster_version {
                _ if is_encrypted => VERSION_ENCRYPTED,
                2.. => VERSION_UPGRADED,
                _ if is_secured => VERSION_SECURED,
                _ => VERSION,
            },
            cluster: None,
            incarnation,
            node,
            engine,
            shards,
            forming: None,
            joining: false,
            members: None,
            revision: None,
            secured: is_secured,
            cluster_version: Some(cluster_version).filter(|version| *version > 1),
            outdated_members: has_outdated_members,
            layout: layout.map(|groups| groups.layout),
            generation: layout.map(ShardGroups::generation).filter(|generation| *generation > 0),
            etcd: is_etcd_mode,
            encrypted: is_encrypted,
            probation_hours,
        };

        match place {
            ClusterRole::Standalone(cluster) => record.cluster = Some(cluster),
            ClusterRole::Member(MembershipState::Forming(names)) => record.forming = Some(names),
            ClusterRole::Member(MembershipState::Joining) => record.joining = true,
            ClusterRole::Member(MembershipState::Formed(ClusterIdentity {
                cluster,
                revision,
                members,
            })) => {
                record.cluster = Some(cluster);
                record.members = Some(members);
                record.revision = (revision > 0).then_some(revision);
            }
        }
        record
    }
}

/// A data directory that this process has locked.
pub(super) struct DataDirectory {
    pub(super) identity: Identity,
    /// True if the cluster that the node forms or joins must be in etcd mode.
    requires_etcd_mode: bool,
    /// True if this process found the directory empty.
    was_empty: bool,
    path: PathBuf,
    _lock: DirLock,
}

impl DataDirectory {
    /// Opens or creates the configured data directory.
    ///
    /// # Errors
    ///
    /// [`Error::Foreign`], with advice, when it does not belong to the node and cluster of
    /// `settings`. [`Error::InUse`] when another process has locked it.
    pub(super) fn open(fs: &dyn FileSystem, settings: &NodeSettings) -> Result<Self, Error> {
        let config = &settings.config;
        let requires_etcd_mode = config.etcd.enabled;
        let path = &config.storage.data_dir;
        fs.create_dir_all(path).map_err(|source| Error::file("create", path, source))?;

        // Check before locking, so that no lock file is created in an unrelated directory.
        let identity = path.join(FILE);
        let was_empty =
            !fs.exists(&identity).map_err(|source| Error::file("find", &identity, source))?;
        if was_empty {
            check_empty(fs, path)?;
        }
        let lock = fs.lock(path).map_err(|source| match source.kind() {
            io::ErrorKind::WouldBlock => Error::InUse(format!(
                "{} is in use by another process; stop that process, or set another kvstore.storage.data-dir",
                path.display()
            )),
            _ => Error::file("lock", path, source),
        })?;

        let identity = if let Some(found) = Identity::read(fs, path)? {
            found.check(path, config)?;
            if found.is_standalone_with_peers_configured(config)
                && !resumes_recovered_cluster(fs, settings)?
            {
                // The next check opens the log, which creates a segment with the active key.
                let found = found.encrypted_by(fs, settings)?;
                if !unused::is_unused(settings)? {
                    probation::check_fence(fs, path)?;
                    return Err(found.standalone_data_error(path, config));
                }
                probation::remove_fence(fs, path)?;
                unused::clear(path)?;
                Identity::create(fs, settings)?
            } else {
                probation::check_fence(fs, path)?;
                found.check_etcd_mode(path, requires_etcd_mode)?;
                found.secured_by(fs, config)?.encrypted_by(fs, settings)?
            }
        } else {
            check_initial_state(settings)?;
            Identity::create(fs, settings)?
        };
        Ok(Self { identity, requires_etcd_mode, was_empty, path: path.clone(), _lock: lock })
    }

    /// Persists the directory's cluster and its members. The cluster is fixed once set, but the
    /// members may change at any time. Rewrites the identity file only if something changed.
    pub(super) fn set_formed(
        &mut self,
        fs: &dyn FileSystem,
        formed: ClusterIdentity,
    ) -> Result<(), Error> {
        // A cluster that has grown is deliberate, even if it shrinks again.
        let probation_hours = self.identity.probation_hours.filter(|_| formed.members.len() == 1);
        let place = ClusterRole::Member(MembershipState::Formed(formed));
        let identity = Identity { place, probation_hours, ..self.identity.clone() };
        self.change(fs, identity.with_etcd_mode(self.requires_etcd_mode))
    }

    /// Persists the cluster version, so that older releases refuse to open the directory.
    pub(super) fn set_version(
        &mut self,
        fs: &dyn FileSystem,
        cluster_version: u32,
        has_outdated_members: bool,
    ) -> Result<(), Error> {
        assert!(cluster_version >= self.identity.cluster_version, "a cluster version only rises");
        self.change(fs, Identity { cluster_version, has_outdated_members, ..self.identity.clone() })
    }

    /// Persists the cluster's custom layout, if it has one.
    pub(super) fn set_layout(
        &mut self,
        fs: &dyn FileSystem,
        layout: Option<ShardGroups>,
    ) -> Result<(), Error> {
        self.change(
            fs,
            Identity { layout: layout.or(self.identity.layout), ..self.identity.clone() },
        )
    }

    fn change(&mut self, fs: &dyn FileSystem, identity: Identity) -> Result<(), Error> {
        if identity != self.identity {
            identity.write(fs, &self.path)?;
            self.identity = identity;
        }
        Ok(())
    }
}

impl Identity {
    /// Reads the identity in `directory` without writing, or returns `None` after any error.
    pub(super) fn inspect(fs: &dyn FileSystem, directory: &Path) -> Option<Self> {
        Record::inspect(fs, directory)?.into_identity()
    }

    /// True if the cluster must be migrated before this node can serve (`node/migration`).
    pub(super) const fn awaits_migration(&self) -> bool {
        self.cluster_version < OLDEST_VERSION
    }

    /// True if a member may run a release that this node cannot work with.
    pub(super) const fn may_have_outdated_peers(&self) -> bool {
        self.awaits_migration() || self.has_outdated_members
    }

    /// Returns a fresh identity for a directory that holds restored data.
    pub(super) fn restored(
        settings: &NodeSettings,
        layout: Option<ShardGroups>,
        is_etcd_mode: bool,
    ) -> Self {
        let place = ClusterRole::Standalone(Uuid::new_v4());
        let identity = Self { place, layout, probation_hours: None, ..Self::fresh(settings) };
        identity.with_etcd_mode(is_etcd_mode)
    }

    /// Writes a new identity to `directory`, which holds data recovered from the directory of
    /// `self`.
    pub(super) fn recovered(
        &self,
        fs: &dyn FileSystem,
        directory: &Path,
        layout: Option<ShardGroups>,
    ) -> Result<(), Error> {
        let incarnation = Incarnation(Uuid::new_v4());
        let place = ClusterRole::Standalone(Uuid::new_v4());
        let identity = Self {
            incarnation,
            place,
            cluster_version: self.cluster_version.max(OLDEST_VERSION),
            has_outdated_members: false,
            layout,
            probation_hours: None,
            ..self.clone()
        };
        identity.write(fs, directory)
    }

    /// Gives the data directory of `settings` a fresh identity.
    fn create(fs: &dyn FileSystem, settings: &NodeSettings) -> Result<Self, Error> {
        let identity = Self::fresh(settings).with_etcd_mode(settings.config.etcd.enabled);
        identity.write(fs, &settings.config.storage.data_dir)?;
        Ok(identity)
    }

    fn fresh(settings: &NodeSettings) -> Self {
        let config = &settings.config;
        let incarnation = Incarnation(Uuid::new_v4());
        let place = if !config.cluster.join.is_empty() {
            ClusterRole::Member(MembershipState::Joining)
        } else if !config.cluster.members.is_empty() {
            ClusterRole::Member(MembershipState::Forming(member_names(config)))
        } else {
            let own = [(NodeName(config.node.id.clone()), incarnation)];
            let formed = ClusterIdentity::new(own.into(), config.hash_ring.shards);
            ClusterRole::Member(MembershipState::Formed(formed))
        };

        Self {
            incarnation,
            node: config.node.id.clone(),
            engine: config.storage.engine.as_str().to_owned(),
            shards: config.hash_ring.shards,
            place,
            is_secured: config.security.keeps_out(),
            cluster_version: OLDEST_VERSION,
            has_outdated_members: false,
            layout: None,
            is_etcd_mode: false,
            is_encrypted: has_keys(settings),
            probation_hours: (!lists_peers(config)).then_some(probation::HOURS),
        }
    }

    /// Persists whether `config` requires authentication.
    fn secured_by(mut self, fs: &dyn FileSystem, config: &Config) -> Result<Self, Error> {
        if self.is_secured != config.security.keeps_out() {
            self.is_secured = !self.is_secured;
            self.write(fs, &config.storage.data_dir)?;
        }
        Ok(self)
    }

    /// Persists whether `settings` have keys. `DataFiles::open` has checked that they suffice.
    fn encrypted_by(mut self, fs: &dyn FileSystem, settings: &NodeSettings) -> Result<Self, Error> {
        if self.is_encrypted != has_keys(settings) {
            self.is_encrypted = !self.is_encrypted;
            self.write(fs, &settings.config.storage.data_dir)?;
        }
        Ok(self)
    }

    /// Returns the identity of the single-node cluster that consists of this node.
    pub(super) fn single_node_cluster(&self) -> ClusterIdentity {
        let own = [(NodeName(self.node.clone()), self.incarnation)];
        ClusterIdentity::new(own.into(), self.shards)
    }

    /// True if the node has always been standalone, but `config` lists other nodes.
    fn is_standalone_with_peers_configured(&self, config: &Config) -> bool {
        let is_by_itself = match &self.place {
            ClusterRole::Standalone(_) => true,
            ClusterRole::Member(MembershipState::Formed(formed)) => {
                *formed == self.single_node_cluster()
            }
            ClusterRole::Member(MembershipState::Forming(_) | MembershipState::Joining) => false,
        };
        is_by_itself && lists_peers(config)
    }

    fn standalone_data_error(&self, directory: &Path, config: &Config) -> Error {
        let key = if config.cluster.join.is_empty() { "members" } else { "join" };
        Error::Foreign(format!(
            "{} holds data that node {} stored while standalone; with kvstore.cluster.{key} that data would be abandoned. To keep the data, start this node without kvstore.cluster.{key}, and the others with kvstore.cluster.join: {}. To start without the data, set another kvstore.storage.data-dir",
            directory.display(),
            self.node,
            config.node.address(config.grpc.port),
        ))
    }

    /// Rejects a configuration that contradicts the identity of `directory`.
    fn check(&self, directory: &Path, config: &Config) -> Result<(), Error> {
        let directory = directory.display();
        for (key, found, asked) in [
            ("kvstore.node.id", &self.node, &config.node.id),
            ("kvstore.storage.engine", &self.engine, &config.storage.engine.as_str().to_owned()),
        ] {
            if found != asked {
                return Err(Error::Foreign(format!(
                    "{directory} was written with {key}: {found}, but the configuration says {asked}; set {key}: {found} or another kvstore.storage.data-dir"
                )));
            }
        }

        if self.shards != config.hash_ring.shards {
            return Err(Error::Foreign(format!(
                "{directory} was written with kvstore.hash-ring.shards: {0}, but the configuration says {1}; set kvstore.hash-ring.shards: {0} or another kvstore.storage.data-dir. To change the shard count, start the node and run `kvstore cluster split --shards {1}`",
                self.shards, config.hash_ring.shards
            )));
        }

        if self.is_secured && config.security.dir.is_none() {
            return Err(Error::Foreign(format!(
                "{directory} belongs to a secured node; set kvstore.security.dir. To disable authentication, start it once with that setting and kvstore.security.required: false"
            )));
        }

        let program = Release::this(config.cluster.version_max);
        if self.cluster_version > program.newest {
            return Err(Error::Foreign(format!(
                "{directory} belongs to a cluster with version {}, but this release supports {} to {}; start it with the same release as the other nodes",
                self.cluster_version, program.oldest, program.newest
            )));
        }

        self.check_cluster_role(&directory, config)
    }

    /// Rejects a configuration that conflicts with an unfinished bootstrap or join.
    fn check_cluster_role(
        &self,
        directory: &dyn fmt::Display,
        config: &Config,
    ) -> Result<(), Error> {
        let cluster = &config.cluster;
        let refuse =
            |is: &str, todo: &str| Err(Error::Foreign(format!("{directory} {is}; {todo}")));
        let nothing_yet = "or empty the directory: nothing is stored in it yet";

        match &self.place {
            ClusterRole::Member(MembershipState::Forming(names))
                if *names != member_names(config) =>
            {
                refuse(
                    &format!(
                        "began to form a cluster of {}, but kvstore.cluster.members says {}",
                        list(names),
                        said(&member_names(config))
                    ),
                    &format!("restore the original member list, {nothing_yet}"),
                )
            }
            ClusterRole::Member(MembershipState::Joining) if cluster.join.is_empty() => refuse(
                "belongs to a node that is joining a cluster, but kvstore.cluster.join is not set",
                &format!("set kvstore.cluster.join to addresses of its members, {nothing_yet}"),
            ),
            _ => Ok(()),
        }
    }

    pub(super) fn read(fs: &dyn FileSystem, directory: &Path) -> Result<Option<Self>, Error> {
        let path = directory.join(FILE);
        let damaged = |detail: &str| {
            Error::Foreign(format!(
                "{} is damaged: {detail}; {}",
                path.display(),
                kvstore_db::node::RESTORE
            ))
        };

        let json = match read_sealed(fs, directory, FILE, FILE_BYTES_MAX) {
            Ok(Some(json)) => json,
            Ok(None) => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                return Err(damaged(&error.to_string()));
            }
            Err(source) => return Err(Error::file("read", &path, source)),
        };

        let record: Record =
            serde_json::from_slice(&json).map_err(|error| damaged(&error.to_string()))?;
        if record.magic != MAGIC || !(VERSION_MIN..=VERSION_ENCRYPTED).contains(&record.version) {
            let path = path.display();
            let version = record.version;
            return Err(Error::Foreign(format!(
                "{path} has version {version}; this release reads versions {VERSION_MIN} to {VERSION_ENCRYPTED}"
            )));
        }

        let identity = record.into_identity();
        identity.map(Some).ok_or_else(|| damaged("its fields contradict each other"))
    }

    pub(super) fn write(&self, fs: &dyn FileSystem, directory: &Path) -> Result<(), Error> {
        let failed = |source| Error::file("write", &directory.join(FILE), source);
        let text = serde_json::to_vec(&Record::of(self)).map_err(|error| failed(error.into()))?;
        write_sealed(fs, directory, FILE, text).map_err(failed)
    }
}

/// Returns the names in `kvstore.cluster.members`, which is empty for a standalone node.
fn member_names(config: &Config) -> BTreeSet<NodeName> {
    config.cluster.members.iter().map(|member| NodeName(member.node.clone())).collect()
}

fn said(names: &BTreeSet<NodeName>) -> String {
    if names.is_empty() { "nothing".to_owned() } else { list(names) }
}

/// Rejects an empty directory if the node may not create a cluster, and has no cluster to join.
fn check_initial_state(settings: &NodeSettings) -> Result<(), Error> {
    let config = &settings.config;
    if config.cluster.initial_state == InitialState::New || lists_peers(config) {
        return Ok(());
    }

    Err(Error::Foreign(format!(
        "{} is empty, but kvstore.cluster.initial-state is existing; mount or restore the node's data, or set kvstore.cluster.join to the address of another member. To create an empty cluster, set kvstore.cluster.initial-state: new",
        config.storage.data_dir.display()
    )))
}

/// True if the directory holds a recovered cluster, which the configured peers are going to join.
fn resumes_recovered_cluster(fs: &dyn FileSystem, settings: &NodeSettings) -> Result<bool, Error> {
    let marker = settings.config.storage.data_dir.join(super::recovered_settings::FILE);
    let is_recovered = fs.exists(&marker).map_err(|source| Error::file("find", &marker, source))?;
    Ok(is_recovered && settings.config.cluster.initial_state == InitialState::Existing)
}

/// True if `config` lists other nodes.
fn lists_peers(config: &Config) -> bool {
    let cluster = &config.cluster;
    !cluster.join.is_empty() || cluster.members.iter().any(|member| member.node != config.node.id)
}

/// Rejects a directory that has files but no identity. Such files belong to another program or to
/// an interrupted restore.
fn check_empty(fs: &dyn FileSystem, directory: &Path) -> Result<(), Error> {
    let names = fs.list(directory).map_err(|source| Error::file("list", directory, source))?;
    // An interrupted first start may leave behind a temporary version or the redundant copy of the
    // identity file.
    let is_expected =
        |name: &str| name.starts_with(FILE) || [LOCK_FILE, "lost+found"].contains(&name);
    match names.iter().find(|name| !is_expected(name)) {
        None => Ok(()),
        Some(name) => Err(Error::Foreign(format!(
            "{} holds {name:?} but no {FILE}: it is not a data directory, or a restore or recovery into it was interrupted; rerun the restore or recovery, empty the directory, or set another kvstore.storage.data-dir",
            directory.display()
        ))),
    }
}

#[cfg(test)]
mod tests;
