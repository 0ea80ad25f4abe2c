//! The backup manifest, which lists a backup's shards and their files. This module does no I/O.
//!
//! `backups/NAME.json` is one JSON object, followed by a line feed, the object's CRC-32C as eight
//! hexadecimal digits, and a line feed.
//!
//! | field | contents |
//! |---|---|
//! | `magic`, `version` | `"kvstore-backup"`; `2`, `3` with `keyGroups` or leases, `4` with `anchor`, `5` with `etcd`, `6` with shard ids above generation 0, `7` with history policies, or `8` with those of cluster version 7 |
//! | `cluster`, `engine` | the source; the backup can be restored into any cluster with any engine |
//! | `madeMs` | start time, in milliseconds since the Unix epoch |
//! | `consistent` | true if the backup is consistent across shards |
//! | `scheduled` | true if the schedule started the backup; release 0.2.0 neither writes nor reads this field |
//! | `outOfTurn` | `true` if a scheduled backup did not start at a regular time; otherwise omitted; releases before 0.8.0 ignore this field |
//! | `users` | roles, users and tokens; omitted if they are the defaults |
//! | `settings` | the cluster settings and the backup schedule; release 0.2.0 neither writes nor reads this field |
//! | `keyGroups` | the key group rule of the shards; omitted if there is none |
//! | `anchor` | the last restore point before the backup began; omitted without continuous backup |
//! | `etcd` | `true` if the cluster is in etcd mode; otherwise omitted |
//! | `shards` | array of `shard`, `node`, `keys`, `lastVersion`, `nowMs`, `files`; a file has `name`, `bytes` and, if it is an SSTable, `uid` |

use kvstore_core::access::Document;
use kvstore_core::cluster::KeyGroups;
use kvstore_core::types::GENERATION_STRIDE;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::points::PointName;
use super::settings::SavedSettings;
use super::target::is_name;

pub(super) const MAGIC: &str = "kvstore-backup";

/// The manifest format version. Version 1 is used by single-node backups (the `copy` module).
const VERSION: u32 = 2;

/// The version of a manifest with key groups. Older releases must reject such a backup, because they
/// would restore its request ids into the wrong shards.
const VERSION_KEY_GROUPS: u32 = 3;

/// The version of a backup with leases. Older releases would start to restore such a backup, and
/// then report its first leased key as corrupt.
const VERSION_LEASES: u32 = 3;

/// The version of a backup that restore points may need. Older releases would prune it.
const VERSION_ANCHOR: u32 = 4;

/// The version of a backup in etcd mode, whose rows older releases cannot decode.
const VERSION_ETCD: u32 = 5;

/// The version of a backup of a resharded cluster, whose request id rows older releases cannot
/// decode.
const VERSION_GENERATIONS: u32 = 6;

/// The version of a backup with key history, which older releases would silently leave out.
const VERSION_KEY_HISTORY: u32 = 7;

/// The version of a backup whose key history has clock epochs.
const VERSION_HISTORY_TIMES: u32 = 8;

/// The contents of a backup.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupManifest {
    magic: String,
    version: u32,
    /// The cluster that was backed up.
    pub cluster: Uuid,
    /// The kind of engine that wrote the files.
    pub engine: String,
    /// The start time, in milliseconds since the Unix epoch.
    pub made_ms: u64,
    /// True if the backup is consistent across shards.
    pub consistent: bool,
    /// True if the schedule started the backup, or `None` if release 0.2.0 created the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) scheduled: Option<bool>,
    /// True if the schedule started the backup, but not at one of its regular times.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) out_of_turn: bool,
    /// The cluster's roles, users and tokens, or `None` if they are the defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub users: Option<Document>,
    /// The cluster's settings and backup schedule, or `None` if release 0.2.0 created the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) settings: Option<SavedSettings>,
    /// The rule by which keys were assigned to the shards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) key_groups: Option<KeyGroups>,
    /// The last restore point that was written before the backup began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) anchor: Option<PointName>,
    /// True if the cluster is in etcd mode.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) etcd: bool,
    /// The shards that owned keys when the backup was created.
    pub shards: Vec<ManifestShard>,
}

/// A shard in a backup.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ManifestShard {
    /// The shard id.
    pub shard: u32,
    /// The node from which the shard was copied.
    pub node: String,
    /// The number of keys, which is an estimate for a large shard.
    pub keys: u64,
    /// An upper bound on the key versions in the shard.
    pub last_version: u64,
    /// The time that the shard used for TTL checks when it was backed up, in milliseconds since the
    /// Unix epoch.
    pub now_ms: u64,
    /// The files of the shard's checkpoint.
    pub files: Vec<ManifestFile>,
}

/// A file of a shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestFile {
    /// The file name within the checkpoint.
    pub name: String,
    /// The file size in bytes.
    pub bytes: u64,
    /// The unique id of an SSTable, which other backups may share. `None` for other files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<u64>,
}

impl ManifestFile {
    /// Returns the file's path in the target, for the backup called `backup`.
    pub(super) fn path(&self, backup: &str, shard: u32) -> String {
        match self.uid {
            Some(uid) => format!("tables/{:02x}/{uid:016x}-{}.sst", uid >> 56, self.bytes),
            None => format!("backups/{backup}/{shard}/{}", self.name),
        }
    }
}

/// Returns the manifest path of the backup `name`.
pub(super) fn path_of(name: &str) -> String {
    format!("backups/{name}.json")
}

impl BackupManifest {
    /// Returns the cluster settings that the backup saved, if any.
    pub fn settings(&self) -> Option<&SavedSettings> {
        self.settings.as_ref()
    }

    /// True if the cluster ran in etcd mode.
    pub fn is_etcd_mode(&self) -> bool {
        self.etcd
    }

    /// Creates the manifest of a new backup.
    pub(super) fn new(
        (cluster, engine): (Uuid, String),
        made_ms: u64,
        consistent: bool,
        users: Option<Document>,
        shards: Vec<ManifestShard>,
    ) -> Self {
        let is_resharded = shards.iter().any(|shard| shard.shard >= GENERATION_STRIDE);
        Self {
            magic: MAGIC.to_owned(),
            version: if is_resharded { VERSION_GENERATIONS } else { VERSION },
            cluster,
            engine,
            made_ms,
            consistent,
            scheduled: None,
            out_of_turn: false,
            users,
            settings: None,
            key_groups: None,
            anchor: None,
            etcd: false,
            shards,
        }
    }

    /// Records the cluster's key group rule, unless the backup has a single shard.
    pub(super) fn with_key_groups(mut self, rule: Option<KeyGroups>) -> Self {
        if rule.is_some() && self.shards.len() > 1 {
            self.version = self.version.max(VERSION_KEY_GROUPS);
            self.key_groups = rule;
        }
        self
    }

    /// Makes older releases reject the backup if it has leases.
    pub(super) fn with_leases(mut self, has_leases: bool) -> Self {
        if has_leases {
            self.version = self.version.max(VERSION_LEASES);
        }
        self
    }

    /// Makes release 0.6.0 reject the backup if its key history has clock epochs.
    pub(super) fn with_history_times(mut self, has_epochs: bool) -> Self {
        if has_epochs {
            self.version = self.version.max(VERSION_HISTORY_TIMES);
        }
        self
    }

    /// Makes older releases reject the backup if it has history policies.
    pub(super) fn with_key_history(mut self, has_policies: bool) -> Self {
        if has_policies {
            self.version = self.version.max(VERSION_KEY_HISTORY);
        }
        self
    }

    /// Makes the backup a possible base of the restore points after `anchor`.
    pub(super) fn with_anchor(mut self, anchor: Option<PointName>) -> Self {
        if anchor.is_some() {
            self.version = self.version.max(VERSION_ANCHOR);
            self.anchor = anchor;
        }
        self
    }

    /// Records whether the cluster is in etcd mode.
    pub(super) fn with_etcd_mode(mut self, is_etcd: bool) -> Self {
        if is_etcd {
            self.version = self.version.max(VERSION_ETCD);
            self.etcd = true;
        }
        self
    }

    /// Returns the number of keys.
    pub fn keys(&self) -> u64 {
        self.shards.iter().map(|shard| shard.keys).sum()
    }

    /// Returns the total size of all files, in bytes.
    pub fn bytes(&self) -> u64 {
        self.shards.iter().flat_map(|shard| &shard.files).map(|file| file.bytes).sum()
    }

    /// Returns the highest `last_version` of any shard, an upper bound on the backup's key
    /// versions.
    pub fn last_version(&self) -> u64 {
        self.shards.iter().map(|shard| shard.last_version).max().unwrap_or(0)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        seal(serde_json::to_vec(self).expect("a manifest serializes to JSON"))
    }

    /// Decodes and validates a manifest.
    ///
    /// # Errors
    ///
    /// Returns a message that explains why the manifest is invalid.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let json = unseal(bytes)?;
        let read = serde_json::from_slice::<Self>(json);
        let listed =
            read.map_err(|error| format!("the manifest has an unsupported format: {error}"))?;
        if listed.magic != MAGIC || !(VERSION..=VERSION_HISTORY_TIMES).contains(&listed.version) {
            let version = listed.version;
            return Err(format!(
                "the manifest has version {version}; this release reads versions {VERSION} to {VERSION_HISTORY_TIMES}"
            ));
        }
        let names = listed.shards.iter().flat_map(|shard| &shard.files).map(|file| &file.name);
        match names.into_iter().find(|name| !is_name(name)) {
            Some(name) => {
                Err(format!("the manifest lists {name:?}, which is not a valid file name"))
            }
            None => Ok(listed),
        }
    }
}

/// Appends the checksum to a manifest's JSON text.
pub(super) fn seal(mut json: Vec<u8>) -> Vec<u8> {
    let checksum = crc32c::crc32c(&json);
    json.extend_from_slice(format!("\n{checksum:08x}\n").as_bytes());
    json
}

/// Verifies a manifest's checksum and returns its JSON text.
pub(super) fn unseal(content: &[u8]) -> Result<&[u8], String> {
    let text = content.strip_suffix(b"\n").and_then(|text| text.split_last_chunk::<9>());
    let Some((json, checksum)) = text else { return Err("the file is truncated".to_owned()) };
    if checksum[..] != *format!("\n{:08x}", crc32c::crc32c(json)).as_bytes() {
        return Err("the file's checksum does not match".to_owned());
    }
    Ok(json)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(name: &str) -> BackupManifest {
        let file = ManifestFile { name: name.to_owned(), bytes: 9, uid: Some(0x3f << 56) };
        let shard = ManifestShard {
            shard: 16,
            node: "n1".to_owned(),
            keys: 3,
            last_version: 7,
            now_ms: 1,
            files: vec![file],
        };
        BackupManifest::new((Uuid::nil(), "lsm".to_owned()), 5, true, None, vec![shard])
    }

    #[test]
    fn manifests_round_trip_and_corruption_is_detected() {
        let (whole, file) = (listed("000001.sst"), &listed("x").shards[0].files[0]);
        let bytes = whole.encode();
        assert_eq!(BackupManifest::decode(&bytes), Ok(whole));
        assert_eq!(file.path("b", 16), "tables/3f/3f00000000000000-9.sst");
        for at in 0..bytes.len() {
            let mut bent = bytes.clone();
            bent[at] ^= 1 << (at % 8);
            assert!(BackupManifest::decode(&bent).is_err(), "{at}");
            assert!(BackupManifest::decode(&bytes[..at]).is_err(), "{at}");
        }
    }

    #[test]
    fn manifest_of_release_0_2_0_is_readable() {
        let json = r#"{"magic":"kvstore-backup","version":2,"engine":"lsm","madeMs":5,"shards":[],
            "cluster":"00000000-0000-0000-0000-000000000000","consistent":true}"#;
        let manifest = BackupManifest::decode(&seal(json.into())).expect("format 2");
        assert_eq!((manifest.made_ms, manifest.settings), (5, None));
    }

    #[test]
    fn manifest_with_key_groups_has_version_3() {
        let json = r#"{"magic":"kvstore-backup","version":3,"engine":"lsm","madeMs":5,"shards":[],
            "cluster":"00000000-0000-0000-0000-000000000000","consistent":true,
            "keyGroups":{"delimiter":"/","segments":2}}"#;
        let rule = BackupManifest::decode(&seal(json.into())).expect("format 3").key_groups;
        assert_eq!(rule, Some(KeyGroups { delimiter: '/', segments: 2 }));
        let mut manifest = listed("x").with_key_groups(rule);
        assert_eq!(manifest.version, 2, "one shard has no rule");
        manifest.shards.extend(listed("y").shards);
        assert_eq!(manifest.with_key_groups(rule).version, 3);
    }

    #[test]
    fn manifest_with_an_anchor_has_version_4() {
        let json = r#"{"magic":"kvstore-backup","version":4,"engine":"lsm","madeMs":5,"shards":[],
            "cluster":"00000000-0000-0000-0000-000000000000","consistent":true,
            "anchor":{"timeMs":4,"id":1,"chain":9,"anchorMs":0,"interval":10,"followsGap":false}}"#;
        let anchor = BackupManifest::decode(&seal(json.into())).expect("format 4").anchor;

        assert_eq!(anchor.map(|anchor| anchor.time_ms), Some(4));
        assert_eq!(listed("x").with_anchor(anchor).version, 4);
        assert_eq!(listed("x").with_anchor(None).version, 2);
    }

    #[test]
    fn only_a_manifest_in_etcd_mode_has_version_5() {
        let etcd = listed("x").with_etcd_mode(true).with_leases(true);
        let ordinary = String::from_utf8(listed("x").with_etcd_mode(false).encode()).expect("JSON");

        assert_eq!((etcd.version, etcd.etcd), (5, true));
        assert_eq!(BackupManifest::decode(&etcd.encode()), Ok(etcd));
        assert!(ordinary.contains(r#""version":2"#) && !ordinary.contains("etcd"), "{ordinary}");
    }

    #[test]
    fn manifest_of_a_resharded_cluster_has_version_6() {
        let json = r#"{"magic":"kvstore-backup","version":6,"engine":"lsm","madeMs":5,
            "cluster":"00000000-0000-0000-0000-000000000000","consistent":true,"shards":[
            {"shard":20000,"node":"n1","keys":3,"lastVersion":7,"nowMs":1,"files":[]}]}"#;
        let stored = BackupManifest::decode(&seal(json.into())).expect("format 6");

        let source = (Uuid::nil(), "lsm".to_owned());
        assert_eq!(BackupManifest::new(source, 5, true, None, stored.shards.clone()), stored);
    }

    #[test]
    fn manifest_paths_cannot_escape_the_target() {
        for name in ["../x", "/x", "a/b", "", ".", "..", ".x"] {
            let error = BackupManifest::decode(&listed(name).encode()).expect_err("is refused");
            assert!(error.contains(&format!("{name:?}")), "{error}");
        }
    }
}
