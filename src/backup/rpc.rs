//! Wire format of the backup requests and responses between nodes. This module does no I/O.
//!
//! | request bytes | contents |
//! |---|---|
//! | 0 | `3`; router requests start with 1, and requests about users with 2 |
//! | rest | [`BackupRequest`] as JSON |
//!
//! | response bytes | contents |
//! |---|---|
//! | 0 | `3` |
//! | 1 | `0`: an error's reason and message follow as JSON; `1`: the result follows |
//!
//! A node whose release lacks cluster backups responds in another format, which lets the sender
//! detect such a node.

use bytes::Bytes;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::raft::ask::AskKind;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::target_check::ProbeStep;

const KIND: u8 = AskKind::Backup as u8;
const FAILED: u8 = 0;
const DONE: u8 = 1;

/// A backup request about the receiving node's shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum BackupRequest {
    /// Pauses writes on the given shards, which the node must lead.
    Hold { run: Uuid, shards: Vec<u32> },
    /// Checkpoints a shard and resumes its writes. If `held` is set, fails unless the writes are
    /// still paused by an earlier `Hold` request.
    Take { run: Uuid, shard: u32, held: bool },
    /// Reads a chunk of a checkpoint file.
    Read { run: Uuid, shard: u32, file: String, offset: u64 },
    /// Removes a run's checkpoints.
    End { run: Uuid },
    /// Returns a shard's restore state.
    Look { shard: u32 },
    /// Describes the node's replicas.
    Replicas,
    /// Verifies an SSTable of a checkpoint.
    Verify { run: Uuid, shard: u32, file: String },
    /// Runs one step of a check of `kvstore.backup.url`.
    Probe { id: Uuid, step: ProbeStep },
    /// Returns the progress of the node's backup job.
    Progress,
    /// Reads all documents of a shard, to verify a migration. Sent only in etcd mode.
    Census { shard: u32 },
    /// Writes a restore point now, and returns whether all earlier changes are restorable. The node
    /// must lead the meta group.
    Point,
}

#[derive(Serialize, Deserialize)]
struct RemoteError {
    reason: String,
    message: String,
}

impl BackupRequest {
    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = vec![KIND];
        serde_json::to_writer(&mut bytes, self).expect("a request serializes to JSON");
        bytes.into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes.strip_prefix(&[KIND])?).ok()
    }
}

/// True if the bytes are a backup request.
pub(super) fn is_backup_request(question: &[u8]) -> bool {
    question.first() == Some(&KIND)
}

pub(super) fn encode_answer(answer: Result<Bytes>) -> Bytes {
    let mut bytes = vec![KIND];
    match answer {
        Ok(answer) => {
            bytes.reserve_exact(1 + answer.len());
            bytes.push(DONE);
            bytes.extend_from_slice(&answer);
        }
        Err(error) => {
            bytes.push(FAILED);
            let reason = error.reason().as_str().to_owned();
            let refusal = RemoteError { reason, message: error.message().to_owned() };
            serde_json::to_writer(&mut bytes, &refusal).expect("an error serializes to JSON");
        }
    }
    bytes.into()
}

/// Decodes a response from `node`.
///
/// # Errors
///
/// The error that the node returned, or FAILED_PRECONDITION if its release does not support backup
/// requests.
pub(super) fn decode_answer(node: &str, bytes: &Bytes) -> Result<Bytes> {
    match bytes.as_ref() {
        [KIND, DONE, ..] => Ok(bytes.slice(2..)),
        [KIND, FAILED, refusal @ ..] => {
            let Ok(RemoteError { reason, message }) = serde_json::from_slice(refusal) else {
                return Err(unknown(node));
            };
            let reason = Reason::from_name(&reason).unwrap_or(Reason::Internal);
            Err(Error::new(reason, message))
        }
        _ => Err(unknown(node)),
    }
}

fn unknown(node: &str) -> Error {
    let message = format!(
        "{node} runs an earlier version, which does not support cluster backups; upgrade it first"
    );
    Error::new(Reason::FailedPrecondition, message)
}

/// Encodes a value as a response body.
pub(super) fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("a response serializes to JSON").into()
}

/// Decodes a value from a response body.
pub(super) fn from_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    serde_json::from_slice(bytes).map_err(|error| {
        Error::new(Reason::Internal, format!("another node's response is malformed: {error}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_responses_round_trip() {
        let run = Uuid::from_u128(7);
        for question in [
            BackupRequest::Hold { run, shards: vec![0, 3] },
            BackupRequest::Take { run, shard: 1, held: true },
            BackupRequest::Read { run, shard: 1, file: "000001.sst".to_owned(), offset: 1 << 40 },
            BackupRequest::End { run },
            BackupRequest::Look { shard: 16 },
            BackupRequest::Census { shard: 16 },
            BackupRequest::Replicas,
            BackupRequest::Progress,
            BackupRequest::Point,
            BackupRequest::Verify { run, shard: 1, file: "000001.sst".to_owned() },
            BackupRequest::Probe { id: run, step: ProbeStep::Check },
        ] {
            let bytes = question.encode();
            assert!(is_backup_request(&bytes));
            assert_eq!(BackupRequest::decode(&bytes), Some(question));
            assert_eq!(BackupRequest::decode(&bytes[..bytes.len() - 1]), None);
        }
        let answer = encode_answer(Ok(Bytes::from_static(b"content")));
        assert_eq!(decode_answer("n2", &answer).expect("is a response"), "content");
        let refused = encode_answer(Err(Error::new(Reason::NoLeader, "why")));
        let error = decode_answer("n2", &refused).expect_err("is a refusal");
        assert_eq!((error.reason(), error.message()), (Reason::NoLeader, "why"));
        for other in ["", "\u{1}\u{0}", "\u{3}", "\u{3}\u{0}{"] {
            let error = decode_answer("n2", &Bytes::from(other)).expect_err("is not a response");
            assert!(error.message().contains("n2 runs an earlier version"), "{error}");
        }
    }
}
