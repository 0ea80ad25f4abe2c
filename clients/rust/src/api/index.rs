//! Creates, lists and drops secondary indexes.

use std::time::Duration;

use super::request::{Call, awaitable};
use super::{Client, Error, Index, Result};
use crate::proto::v1 as pb;

impl Client {
    /// Creates an index on one to four fields, and waits for its build.
    /// Repeating a definition is not an error. Needs the admin permission.
    ///
    /// A field is a JSON Pointer or any [`FieldExpression`](crate::FieldExpression).
    /// Filters and orderings use the index automatically.
    ///
    /// If the definition is probably a mistake, such as a `*` in the prefix, the server's warning is
    /// logged with `tracing`.
    pub fn create_index(
        &self,
        name: impl Into<String>,
        fields: impl IntoIterator<Item = impl Into<String>>,
    ) -> CreateIndex {
        let fields = fields.into_iter().map(Into::into).collect();
        let message = pb::CreateIndexRequest { name: name.into(), fields, ..Default::default() };
        CreateIndex { call: self.call(), message, waits: true }
    }

    /// Returns the indexes with their build progress, size and use, in name order.
    pub async fn list_indexes(&self) -> Result<Vec<Index>> {
        Ok(self.raw.list_indexes(pb::ListIndexesRequest::default()).await?.indexes)
    }

    /// Drops an index, or cancels its build. Returns false if the index did not exist, possibly
    /// because of an earlier attempt of this call.
    pub async fn drop_index(&self, name: impl Into<String>) -> Result<bool> {
        Ok(self.raw.drop_index(pb::DropIndexRequest { name: name.into() }).await?.dropped)
    }
}

/// The builder of [`Client::create_index`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct CreateIndex {
    call: Call,
    message: pb::CreateIndexRequest,
    waits: bool,
}

awaitable!(CreateIndex => Index);

impl CreateIndex {
    /// Indexes only the keys with this prefix.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.message.prefix = prefix.into();
        self
    }

    /// Indexes only the keys that start with this pattern, in which a segment `*` stands for any
    /// one segment, as in `tenants/*/orders/`. The index serves ranges within one matching prefix.
    /// Excludes [`Self::prefix`] and [`Self::segments`].
    pub fn pattern(mut self, pattern: impl Into<String>) -> Self {
        self.message.pattern = pattern.into();
        if self.message.pattern.is_empty() {
            let message = "the pattern is empty; it needs a wildcard, as in tenants/*/orders/";
            self.call.check::<()>(Err(Error::invalid("INVALID_REQUEST", message)));
        }
        self
    }

    /// Partitions the index by this many leading segments of the key. The index then serves only
    /// ranges within one partition.
    pub fn segments(mut self, segments: u32) -> Self {
        self.message.segments = segments;
        self
    }

    /// Sets the punctuation character that ends a segment. The default is `/`.
    pub fn delimiter(mut self, delimiter: char) -> Self {
        self.message.delimiter = delimiter.to_string();
        self
    }

    /// Returns as soon as the index exists, while its build continues.
    pub fn no_wait(mut self) -> Self {
        self.waits = false;
        self
    }

    /// Limits the whole call, including the wait, which is otherwise unlimited. The build continues
    /// after a timeout.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.call.set_timeout(timeout);
        self
    }

    async fn send(self) -> Result<Index> {
        let client = self.call.polling_client()?;
        let response = client.create_index(self.message).await?;
        let index = response.index.ok_or_else(|| Error::unexpected("response without an index"))?;
        if !response.warning.is_empty() {
            tracing::warn!(index = index.name.as_str(), "{}", response.warning);
        }

        if !self.waits {
            return Ok(index);
        }
        Ok(client.wait_for_index(index, |_| {}).await?)
    }
}
