//! The questions that nodes ask each other for a backup, and their answers. Pure: values in, bytes
//! out.
//!
//! | bytes of a question | what |
//! |---|---|
//! | 0 | `3`; the router's questions begin with 1, those about users with 2 |
//! | rest | [`BackupRequest`] as JSON |
//!
//! | bytes of an answer | what |
//! |---|---|
//! | 0 | `3` |
//! | 1 | `0`: an error, its reason and message as JSON follow; `1`: the answer follows |
//!
//! A program that knows no such questions answers something else.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::error::{Error, Reason, Result};

const KIND: u8 = 3;
const FAILED: u8 = 0;
const DONE: u8 = 1;

/// A question about shards of the node that is asked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum BackupRequest {
    /// Hold back the writes of shards that the node leads.
    Hold { run: Uuid, shards: Vec<u32> },
    /// Copy a shard, and let its writes go on. `held`: they have to be held back until then.
    Take { run: Uuid, shard: u32, held: bool },
    /// Send a part of a file.
    Read { run: Uuid, shard: u32, file: String, offset: u64 },
    /// Remove the copies of a run.
    End { run: Uuid },
    /// Tell what is in a shard.
    Look { shard: u32 },
}

#[derive(Serialize, Deserialize)]
struct RemoteError {
    reason: String,
    message: String,
}

impl BackupRequest {
    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = vec![KIND];
        serde_json::to_writer(&mut bytes, self).expect("numbers and names are JSON");
        bytes.into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes.strip_prefix(&[KIND])?).ok()
    }
}

/// True if `question` is one of this module.
pub(super) fn is_question(question: &[u8]) -> bool {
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
            serde_json::to_writer(&mut bytes, &refusal).expect("texts are JSON");
        }
    }
    bytes.into()
}

/// Reads the answer of `node`.
///
/// # Errors
///
/// That of the other node. FAILED_PRECONDITION if its program knows no such questions.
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
        "{node} runs an earlier version, which makes no backups of a cluster; upgrade it first"
    );
    Error::new(Reason::FailedPrecondition, message)
}

/// Encodes a value as the content of an answer.
pub(super) fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("texts, numbers and lists are JSON").into()
}

/// Reads a value from the content of an answer.
pub(super) fn from_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    serde_json::from_slice(bytes).map_err(|error| {
        Error::new(Reason::Internal, format!("another node's answer is malformed: {error}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_and_answers_read_back() {
        let run = Uuid::from_u128(7);
        for question in [
            BackupRequest::Hold { run, shards: vec![0, 3] },
            BackupRequest::Take { run, shard: 1, held: true },
            BackupRequest::Read { run, shard: 1, file: "000001.sst".to_owned(), offset: 1 << 40 },
            BackupRequest::End { run },
            BackupRequest::Look { shard: 16 },
        ] {
            let bytes = question.encode();
            assert!(is_question(&bytes));
            assert_eq!(BackupRequest::decode(&bytes), Some(question));
            assert_eq!(BackupRequest::decode(&bytes[..bytes.len() - 1]), None);
        }
        let answer = encode_answer(Ok(Bytes::from_static(b"content")));
        assert_eq!(decode_answer("n2", &answer).expect("is one"), "content");
        let refused = encode_answer(Err(Error::new(Reason::NoLeader, "why")));
        let error = decode_answer("n2", &refused).expect_err("is a refusal");
        assert_eq!((error.reason(), error.message()), (Reason::NoLeader, "why"));
        for other in ["", "\u{1}\u{0}", "\u{3}", "\u{3}\u{0}{"] {
            let error = decode_answer("n2", &Bytes::from(other)).expect_err("is none");
            assert!(error.message().contains("n2 runs an earlier version"), "{error}");
        }
    }
}
