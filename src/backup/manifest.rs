//! The list of a backup: which shards it has, and their files. Pure: values in, bytes out.
//!
//! `backups/NAME.json` is one JSON object. After it come a line feed, the CRC-32C of its bytes in
//! eight hexadecimal digits, and a line feed.
//!
//! | member | |
//! |---|---|
//! | `magic`, `version` | `"kvstore-backup"`, `2` |
//! | `cluster`, `engine` | where it comes from; any cluster with any engine can get it back |
//! | `madeMs` | when it was begun, in milliseconds since 1970 |
//! | `consistent` | true if all shards are from one moment |
//! | `users` | roles, users and tokens, unless nobody has changed those of a new cluster |
//! | `shards` | array of `shard`, `node`, `keys`, `lastVersion`, `nowMs`, `files`; a file has `name`, `bytes` and, if it is a table, `uid` |

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::target::is_name;
use crate::access::Document;

pub(super) const MAGIC: &str = "kvstore-backup";

/// The version of this module's lists. Version 1 is that of `copy`.
const VERSION: u32 = 2;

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
    /// When it was begun, in milliseconds since 1970.
    pub made_ms: u64,
    /// True if all shards are from one moment.
    pub consistent: bool,
    /// The users of the cluster, if they are not those of a new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub users: Option<Document>,
    /// The shards that had keys.
    pub shards: Vec<ManifestShard>,
}

/// A shard in a backup.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ManifestShard {
    /// Its number.
    pub shard: u32,
    /// The node that it was copied from.
    pub node: String,
    /// Keys in it, as the engine counts them.
    pub keys: u64,
    /// The newest version in it, or a later one.
    pub last_version: u64,
    /// Its time, in milliseconds since 1970.
    pub now_ms: u64,
    /// Its files.
    pub files: Vec<ManifestFile>,
}

/// A file of a shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestFile {
    /// Its name in the copy.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// The uid of a table, which other backups may have, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<u64>,
}

impl ManifestFile {
    /// The path of the file in the place of the backup called `backup`.
    pub(super) fn path(&self, backup: &str, shard: u32) -> String {
        match self.uid {
            Some(uid) => format!("tables/{:02x}/{uid:016x}-{}.sst", uid >> 56, self.bytes),
            None => format!("backups/{backup}/{shard}/{}", self.name),
        }
    }
}

/// The path of the list of the backup `name`.
pub(super) fn path_of(name: &str) -> String {
    format!("backups/{name}.json")
}

impl BackupManifest {
    /// The list of a backup that was just made.
    pub(super) fn new(
        (cluster, engine): (Uuid, String),
        made_ms: u64,
        consistent: bool,
        users: Option<Document>,
        shards: Vec<ManifestShard>,
    ) -> Self {
        let (magic, version) = (MAGIC.to_owned(), VERSION);
        Self { magic, version, cluster, engine, made_ms, consistent, users, shards }
    }

    /// Returns the number of keys.
    pub fn keys(&self) -> u64 {
        self.shards.iter().map(|shard| shard.keys).sum()
    }

    /// Returns the bytes of all files.
    pub fn bytes(&self) -> u64 {
        self.shards.iter().flat_map(|shard| &shard.files).map(|file| file.bytes).sum()
    }

    /// Returns the newest version of all shards.
    pub fn last_version(&self) -> u64 {
        self.shards.iter().map(|shard| shard.last_version).max().unwrap_or(0)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        seal(serde_json::to_vec(self).expect("texts, numbers and lists are JSON"))
    }

    /// Reads a list.
    ///
    /// # Errors
    ///
    /// A sentence that names the fault.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let json = unseal(bytes)?;
        let read = serde_json::from_slice::<Self>(json);
        let listed = read.map_err(|error| format!("it is of another version: {error}"))?;
        if listed.magic != MAGIC || listed.version != VERSION {
            let version = listed.version;
            return Err(format!("it has version {version}; this program reads version {VERSION}"));
        }
        let names = listed.shards.iter().flat_map(|shard| &shard.files).map(|file| &file.name);
        match names.into_iter().find(|name| !is_name(name)) {
            Some(name) => Err(format!("it lists {name:?}, which is no name of a file")),
            None => Ok(listed),
        }
    }
}

/// Adds the checksum to the JSON text of a list.
pub(super) fn seal(mut json: Vec<u8>) -> Vec<u8> {
    let checksum = crc32c::crc32c(&json);
    json.extend_from_slice(format!("\n{checksum:08x}\n").as_bytes());
    json
}

/// Returns the JSON text of a list whose checksum is right.
pub(super) fn unseal(content: &[u8]) -> Result<&[u8], String> {
    let text = content.strip_suffix(b"\n").and_then(|text| text.split_last_chunk::<9>());
    let Some((json, checksum)) = text else { return Err("it is cut off".to_owned()) };
    if checksum[..] != *format!("\n{:08x}", crc32c::crc32c(json)).as_bytes() {
        return Err("its checksum does not match".to_owned());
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
    fn lists_read_back_and_damage_is_found() {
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
    fn list_cannot_lead_out_of_its_place() {
        for name in ["../x", "/x", "a/b", "", ".", "..", ".x"] {
            let error = BackupManifest::decode(&listed(name).encode()).expect_err("is refused");
            assert!(error.contains(&format!("{name:?}")), "{error}");
        }
    }
}
