//! Reads single versions.

use kvstore_json::{Pointer, select};
use kvstore_net::Client;
use kvstore_net::proto::v1::{GetVersionRequest, KeyVersion};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Content, Item};

/// Returns a version if the history has it. A removal has no content.
pub(super) async fn find(client: &Client, key: &str, version: u64) -> Result<Option<KeyVersion>> {
    let mut request = GetVersionRequest::default();
    key.clone_into(&mut request.key);
    request.version = version;
    Ok(client.get_version(request).await?)
}

/// Like [`find`], but fails if the version is missing.
pub(super) async fn require(client: &Client, key: &str, version: u64) -> Result<KeyVersion> {
    find(client, key, version).await?.ok_or_else(|| {
        not_found(format!(
            "KEY_NOT_FOUND: the history of {key:?} has no version {version}; `kvstore history show` lists its versions"
        ))
    })
}

/// Converts a version, with the lifetime that a touch gave it in place of the one that was written.
pub(super) fn with_last_lifetime(version: KeyVersion) -> Item {
    match version.touched_ttl {
        Some(ttl) => Item { ttl: (ttl > 0).then_some(ttl), lease: None, ..version.into() },
        None => version.into(),
    }
}

/// Returns the value of a version, or its part at `pointer`.
pub(crate) async fn past_item(
    client: &Client,
    key: &str,
    version: u64,
    pointer: Option<&str>,
) -> Result<Item> {
    select_part(require(client, key, version).await?.into(), pointer)
}

/// Returns a past value, or its part at `pointer`. Fails for a removal.
pub(super) fn select_part(item: Item, pointer: Option<&str>) -> Result<Item> {
    let Item { key, version, .. } = &item;
    let Some(content) = &item.content else {
        return Err(not_found(format!(
            "KEY_NOT_FOUND: version {version} removed {key:?}, so it has no value"
        )));
    };
    let Some(pointer) = pointer else { return Ok(item) };

    let parsed = Pointer::parse(pointer).map_err(|error| Error::Usage(error.to_string()))?;
    let Content::Json(text) = content else {
        return Err(Error::Failed(format!(
            "version {version} of {key:?} is raw bytes, so it has no fields"
        )));
    };
    let part = select(text.as_bytes(), &parsed).ok_or_else(|| {
        not_found(format!("FIELD_NOT_FOUND: version {version} of {key:?} has no field {pointer:?}"))
    })?;

    let part = String::from_utf8_lossy(part).into_owned();
    Ok(Item { content: Some(Content::Json(part)), ..item })
}

pub(super) fn not_found(message: String) -> Error {
    Error::Failed(message).with_code(Error::NOT_FOUND)
}
