//! The `Get` operation. A read is first tried without waiting, which needs no future.

use std::task::Poll;

use kvstore_core::access::{Caller, Permission, allow};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_core::types::{Key, LeaseId, Value, Version};
use kvstore_db::router::{Freshness, SizedRead};
use kvstore_db::shard::ReadDocument;
use kvstore_json::Pointer;
use kvstore_net::proto::v1::{GetRequest, GetResponse, get_response};

use super::{json_text, selection, validate};
use crate::memory::CallMemory;
use crate::{Api, call::Call};

/// The largest value that a get fetches from another node before it has reserved memory.
const UNRESERVED_BYTES_MAX: usize = 16 << 10;

/// The result of attempting a read without waiting.
pub(crate) enum GetAttempt {
    /// The read completed.
    Done(GetResponse),
    /// The read must wait for one of three things: a quorum's confirmation, the durability of a
    /// write that the read saw, or space for the value in the client's memory budget.
    Wait(WaitingGet),
}

/// A read that has to wait.
pub(crate) struct WaitingGet {
    key: Key,
    pointer: Option<Box<Pointer>>,
    freshness: Freshness,
    started: std::time::Instant,
}

impl WaitingGet {
    /// Returns the memory that the parsed pointer uses.
    pub(crate) fn pointer_bytes(&self) -> usize {
        self.pointer.as_deref().map_or(0, selection::pointer_bytes)
    }

    pub(crate) fn key(&self) -> &str {
        self.key.as_str()
    }
}

impl Api {
    /// Reads one key.
    pub async fn get(&self, request: GetRequest, call: Call) -> Result<GetResponse> {
        match self.get_now(request, &call.caller, &call.memory, usize::MAX)? {
            GetAttempt::Done(response) => Ok(response),
            GetAttempt::Wait(read) => {
                let response = Box::pin(self.get_fresh(read, call, usize::MAX)).await?;
                Ok(response.expect("no value exceeds the limit"))
            }
        }
    }

    /// Reads one key, if that is possible without waiting for a quorum or for memory. The response
    /// is not counted against the memory budget, so the caller must pass it to the transport
    /// without waiting. A value above `bytes_max` is left to the waiting read.
    ///
    /// The call chain down to the engine is `#[inline]`, because each call would otherwise copy the
    /// document.
    #[inline]
    pub(crate) fn get_now(
        &self,
        request: GetRequest,
        caller: &Caller,
        memory: &CallMemory,
        bytes_max: usize,
    ) -> Result<GetAttempt> {
        let started = std::time::Instant::now();
        let GetRequest { key, consistency, pointer } = request;
        let key = self.check_serving().and_then(|()| validate::key(key, self.limits()));
        let key = key.inspect_err(|error| self.record_get("", caller, started, Some(error)))?;

        let read = || {
            let freshness = validate::freshness(consistency, self.limits())?;
            let pointer = pointer.as_deref().map(validate::pointer).transpose()?.map(Box::new);
            let router = self.router(allow(caller, Permission::Read(&key))?);
            Ok(match router.read_key_now(key.as_bytes(), freshness)? {
                Poll::Ready(document) if fits(document.as_ref(), memory, bytes_max) => {
                    Ok(found(document, pointer.as_deref())?)
                }
                _ => Err((freshness, pointer)),
            })
        };

        let response = match read() {
            Ok(Err((freshness, pointer))) => {
                return Ok(GetAttempt::Wait(WaitingGet { key, pointer, freshness, started }));
            }
            Ok(Ok(response)) => Ok(response),
            Err(error) => Err(error),
        };
        self.end_get(key, caller, started, response).map(GetAttempt::Done)
    }

    /// Reads one key, after waiting until the read can be served at the requested consistency
    /// level. Returns `None`, and records no call, if the value exceeds `bytes_max`.
    pub(crate) async fn get_fresh(
        &self,
        read: WaitingGet,
        call: Call,
        bytes_max: usize,
    ) -> Result<Option<GetResponse>> {
        let WaitingGet { key, pointer, freshness, started } = read;
        let response = async {
            let router = self.router(allow(&call.caller, Permission::Read(&key))?);
            let read = |bytes_max| {
                router.read_key_up_to(key.as_bytes(), bytes_max, freshness, call.deadline)
            };

            // The value's size is known only after reading it. A value that must wait for memory is
            // dropped, and read again afterwards.
            let mut reserved = UNRESERVED_BYTES_MAX;
            let document = loop {
                let bytes = match read(reserved).await? {
                    SizedRead::Found(document) => {
                        let bytes = value_bytes(document.as_ref());
                        if bytes > bytes_max
                            || reserved > UNRESERVED_BYTES_MAX && bytes <= reserved
                            || call.memory.try_reserve_response(bytes)
                        {
                            break document;
                        }
                        bytes
                    }
                    SizedRead::TooLarge { bytes } if bytes > bytes_max => return Ok(None),
                    SizedRead::TooLarge { bytes } => bytes,
                };
                reserved = bytes.max(UNRESERVED_BYTES_MAX + 1);
                call.memory.reserve_response(reserved, call.deadline).await?;
            };
            let is_small = value_bytes(document.as_ref()) <= bytes_max;
            is_small.then(|| found(document, pointer.as_deref())).transpose()
        };
        let response = response.await.transpose();
        response.map(|response| self.end_get(key, &call.caller, started, response)).transpose()
    }

    /// Records a completed read, and moves the key into the response.
    #[inline]
    fn end_get(
        &self,
        key: Key,
        caller: &Caller,
        started: std::time::Instant,
        response: Result<GetResponse>,
    ) -> Result<GetResponse> {
        let error = response.as_ref().err();
        self.record_get(key.as_str(), caller, started, error);
        let mut response = response?;
        response.key = key.into_string();
        Ok(response)
    }

    /// Returns a key's current version for a conditional write, or [`Version::ABSENT`] if the key
    /// does not exist. Requires write permission, not read permission.
    pub(crate) async fn version(&self, key: String, call: Call) -> Result<Version> {
        self.observed(Rpc::Get, call.subject(&key), async {
            let key = validate::key(key, self.limits())?;
            let router = || allow(&call.caller, Permission::Write(&key)).map(|it| self.router(it));
            let fresh = Freshness::Linearizable;
            let now = router()?.read_key_now(key.as_bytes(), fresh)?;
            let document = if let Poll::Ready(document) = now {
                document
            } else {
                router()?.read_key(key.as_bytes(), fresh, call.deadline).await?
            };
            Ok(document.map_or(Version::ABSENT, |document| document.version))
        })
        .await
    }
}

fn value_bytes(document: Option<&ReadDocument>) -> usize {
    document.map_or(0, |document| document.value.bytes().len())
}

/// True if `document` has at most `bytes_max` bytes, and fits into the client's share of memory.
#[inline]
fn fits(document: Option<&ReadDocument>, memory: &CallMemory, bytes_max: usize) -> bool {
    let bytes = value_bytes(document);
    bytes <= bytes_max && memory.fits_response(bytes)
}

/// Builds a response with an empty key, which the caller fills in.
#[inline]
fn found(document: Option<ReadDocument>, pointer: Option<&Pointer>) -> Result<GetResponse> {
    let Some(ReadDocument { mut value, version, ttl_seconds, lease }) = document else {
        return Err(Error::new(Reason::KeyNotFound, "the key does not exist"));
    };
    if let Some(pointer) = pointer {
        value = selection::part(&value, pointer)?;
    }
    let content = match value {
        Value::Json(text) => get_response::Content::Value(json_text(text)?),
        Value::Raw(bytes) => get_response::Content::Raw(bytes),
    };
    Ok(GetResponse {
        key: String::new(),
        version: version.0,
        ttl: ttl_seconds,
        lease: lease.map(LeaseId::get),
        content: Some(content),
    })
}
