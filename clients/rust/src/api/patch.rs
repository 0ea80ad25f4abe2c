//! Partial updates of a document.

use serde::Serialize;

use super::request::{Call, awaitable, encode, options};
use super::{Client, Result};
use crate::proto::v1 as pb;
use crate::proto::v1::patch_request::Patch as Format;

impl Client {
    /// Applies a JSON Merge Patch (RFC 7396) atomically, and returns the key's new version.
    ///
    /// ```
    /// # use serde_json::json;
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// client.put("orders/1", &json!({"state": "new", "total": 12})).await?;
    /// client.merge_patch("orders/1", &json!({"state": "paid"})).await?;
    /// assert_eq!(client.get("orders/1").json().await?, Some(json!({"state": "paid", "total": 12})));
    /// # Ok(()) });
    /// ```
    pub fn merge_patch(&self, key: impl Into<String>, patch: &(impl Serialize + ?Sized)) -> Patch {
        self.patch(key.into(), encode(patch).map(Format::Merge))
    }

    /// Like [`Self::merge_patch`], but takes JSON text.
    pub fn merge_patch_text(&self, key: impl Into<String>, json: impl Into<String>) -> Patch {
        self.patch(key.into(), Ok(Format::Merge(json.into())))
    }

    /// Applies a JSON Patch (RFC 6902) atomically, and returns the key's new version.
    pub fn json_patch(
        &self,
        key: impl Into<String>,
        operations: &(impl Serialize + ?Sized),
    ) -> Patch {
        self.patch(key.into(), encode(operations).map(Format::JsonPatch))
    }

    /// Like [`Self::json_patch`], but takes JSON text.
    pub fn json_patch_text(&self, key: impl Into<String>, json: impl Into<String>) -> Patch {
        self.patch(key.into(), Ok(Format::JsonPatch(json.into())))
    }

    fn patch(&self, key: String, patch: Result<Format>) -> Patch {
        let mut call = self.call();
        let patch = call.check(patch);
        Patch { call, message: pb::PatchRequest { key, patch, ..Default::default() } }
    }
}

/// The builder of [`Client::merge_patch`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Patch {
    pub(super) call: Call,
    pub(super) message: pb::PatchRequest,
}

awaitable!(Patch => u64);

impl Patch {
    options!(create, if_version, if_unchanged, comment, request_id, timeout);

    async fn send(self) -> Result<u64> {
        Ok(self.call.client()?.patch(self.message).await?.version)
    }
}
