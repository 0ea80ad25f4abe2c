//! Calls on a single key: get, put, delete and touch.

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::request::{Call, awaitable, options, seconds, unchanged_version};
use super::update::Written;
use super::{Client, Entry, Result};
use crate::proto::v1 as pb;
use crate::proto::v1::put_request::Content;

impl Client {
    /// Reads a key. Returns `None` if the key does not exist.
    pub fn get(&self, key: impl Into<String>) -> Get {
        Get { call: self.call(), message: pb::GetRequest { key: key.into(), ..Default::default() } }
    }

    /// Stores `value` as a JSON document, and returns the key's new version.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// client.put("greeting", "hello").ttl(Duration::from_secs(60)).await?;
    /// let entry = client.get("greeting").await?;
    /// client.put("greeting", "hi").if_unchanged(&entry).keep_ttl().await?;
    ///
    /// let entry = client.get("greeting").await?.expect("the key exists");
    /// assert_eq!(entry.json::<&str>()?, "hi");
    /// assert!(entry.ttl().is_some());
    /// # Ok(()) });
    /// ```
    pub fn put(&self, key: impl Into<String>, value: &(impl Serialize + ?Sized)) -> Put {
        let (text, written) = Written::encode(value);
        Put { written: Some(written), ..self.put_content(key.into(), text.map(Content::Value)) }
    }

    /// Like [`Self::put`], but stores JSON text byte for byte.
    pub fn put_text(&self, key: impl Into<String>, json: impl Into<String>) -> Put {
        self.put_content(key.into(), Ok(Content::Value(json.into())))
    }

    /// Like [`Self::put`], but stores arbitrary bytes.
    pub fn put_raw(&self, key: impl Into<String>, bytes: impl Into<Bytes>) -> Put {
        self.put_content(key.into(), Ok(Content::Raw(bytes.into())))
    }

    /// Deletes a key, and returns whether it existed.
    pub fn delete(&self, key: impl Into<String>) -> Delete {
        let message = pb::DeleteRequest { key: key.into(), ..Default::default() };
        Delete { call: self.call(), message }
    }

    /// Sets a key's TTL, or removes it with `None`. Returns the unchanged version.
    pub fn touch(&self, key: impl Into<String>, ttl: impl Into<Option<Duration>>) -> Touch {
        let mut call = self.call();
        let ttl = ttl.into().and_then(|ttl| call.check(seconds(ttl)));
        Touch { call, message: pb::TouchRequest { key: key.into(), ttl, ..Default::default() } }
    }

    fn put_content(&self, key: String, content: Result<Content>) -> Put {
        let mut call = self.call();
        let content = call.check(content);
        Put { call, written: None, message: pb::PutRequest { key, content, ..Default::default() } }
    }
}

/// The builder of [`Client::get`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Get {
    pub(super) call: Call,
    pub(super) message: pb::GetRequest,
}

awaitable!(Get => Option<Entry>);

impl Get {
    options!(consistency, timeout);

    /// Reads only the part of the document at this JSON Pointer. A missing part fails with
    /// [`FieldNotFound`](crate::ErrorKind::FieldNotFound).
    pub fn pointer(mut self, pointer: impl Into<String>) -> Self {
        self.message.pointer = Some(pointer.into());
        self
    }

    /// Sends the request and deserializes the document.
    pub async fn json<T: DeserializeOwned>(self) -> Result<Option<T>> {
        self.await?.map(|entry| entry.json()).transpose()
    }

    async fn send(self) -> Result<Option<Entry>> {
        Ok(self.call.client()?.get(self.message).await?.map(Entry::from_get))
    }
}

/// The builder of [`Client::put`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Put {
    pub(super) call: Call,
    pub(super) message: pb::PutRequest,
    /// Present if the content is a serialized value, which an update may extend.
    written: Option<Written>,
}

awaitable!(Put => u64);

impl Put {
    options!(ttl, keep_ttl, lease, if_version, comment, request_id, timeout);

    /// Fails with [`VersionMismatch`](crate::ErrorKind::VersionMismatch) unless the key is as a get
    /// returned it: at the entry's version, or still missing for `None`.
    ///
    /// The put keeps the members that the type of [`Entry::json`] does not know, and the digits of
    /// unchanged numbers. Where it cannot, it fails with
    /// [`InvalidArgument`](crate::ErrorKind::InvalidArgument).
    pub fn if_unchanged<'a>(mut self, entry: impl Into<Option<&'a Entry>>) -> Self {
        let entry = entry.into();
        self.message.if_version = self.call.check(unchanged_version(&self.message.key, entry));

        if let Some((entry, written)) = entry.zip(self.written.take())
            && let Some(Content::Value(text)) = &mut self.message.content
        {
            self.call.check(written.merge(entry, text));
        }
        self
    }

    /// Fails with [`VersionMismatch`](crate::ErrorKind::VersionMismatch) if the key exists.
    pub fn if_absent(self) -> Self {
        self.if_version(0)
    }

    /// Fails with [`KeyNotFound`](crate::ErrorKind::KeyNotFound) if the key does not exist.
    pub fn if_exists(mut self) -> Self {
        self.message.if_exists = true;
        self
    }

    async fn send(self) -> Result<u64> {
        Ok(self.call.client()?.put(self.message).await?.version)
    }
}

/// The builder of [`Client::delete`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Delete {
    pub(super) call: Call,
    pub(super) message: pb::DeleteRequest,
}

awaitable!(Delete => bool);

impl Delete {
    options!(if_version, if_unchanged, comment, request_id, timeout);

    async fn send(self) -> Result<bool> {
        Ok(self.call.client()?.delete(self.message).await?.deleted)
    }
}

/// The builder of [`Client::touch`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Touch {
    pub(super) call: Call,
    pub(super) message: pb::TouchRequest,
}

awaitable!(Touch => u64);

impl Touch {
    options!(if_version, if_unchanged, request_id, timeout);

    async fn send(self) -> Result<u64> {
        Ok(self.call.client()?.touch(self.message).await?.version)
    }
}
