//! Computes the effect of an [`Update`]: a touch, a patch, a put that keeps the key's lifetime or
//! attaches a lease, or an add with a TTL or a pointer.
//!
//! An update that does not apply is an [`OperationError`]. It must never be an `Error`, which would
//! stop every replica.
//!
//! As for all commands, a key exists until the shard's clock passes its expiry time. While a
//! backlog of expiries holds the clock back, an update may therefore keep an expiry time that lies
//! before the entry's timestamp. The key then expires with the rest of the backlog.

use kvstore_core::command::{LeaseError, OperationError, Update};
use kvstore_core::error::Result;
use kvstore_core::types::{Key, Value, Version};
use kvstore_json::{Limits, PatchError, Pointer};
use kvstore_storage::util::time::Timestamp;

use super::documents::DocumentWrite;
use super::txn::{LiveDocument, StoreKind, ValidatedOperation, add};
use super::{CommandBatch, Lifetime};

impl CommandBatch<'_> {
    /// Performs the reads of an update, and computes what it writes.
    pub(super) fn validate_update<'t>(
        &self,
        key: &'t Key,
        if_version: Option<Version>,
        update: &Update,
    ) -> Result<Result<ValidatedOperation<'t>, OperationError>> {
        if !self.work.admit() {
            return Ok(Err(OperationError::TooLarge));
        }
        if let Update::PutLeased { lease, .. } = update
            && let Err(why) = self.check_lease(lease)?
        {
            return Ok(Err(match why {
                LeaseError::NotFound => OperationError::LeaseNotFound,
                LeaseError::NotOwner => OperationError::LeaseNotOwned,
            }));
        }

        let is_blind = if_version.is_none() && matches!(update, Update::PutLeased { .. });
        let current = if is_blind { None } else { self.current_charged(key)? };

        let actual = current.as_ref().map_or(Version::ABSENT, |current| current.version);
        Ok(match if_version {
            Some(expected) if expected != actual => {
                Err(OperationError::Mismatch { expected, actual })
            }
            _ => self.updated(key, current.as_ref(), update),
        })
    }

    fn updated<'t>(
        &self,
        key: &'t Key,
        current: Option<&LiveDocument>,
        update: &Update,
    ) -> Result<ValidatedOperation<'t>, OperationError> {
        let mut lifetime = current.map_or_default(LiveDocument::lifetime);
        let document = current.map_or(Some(&b"{}"[..]), json_of).ok_or(OperationError::NotJson);

        let (value, kind) = match update {
            Update::Touch { ttl } => {
                let current = current.ok_or(OperationError::KeyNotFound)?;
                let value = current.value.clone();
                let version = current.version;
                let expires_at = self.end_of(*ttl);
                return Ok(ValidatedOperation::Touch { key, value, version, expires_at });
            }
            Update::ReplaceExisting { .. } | Update::Patch { create: false, .. }
                if current.is_none() =>
            {
                return Err(OperationError::KeyNotFound);
            }
            Update::Replace { value } | Update::ReplaceExisting { value } => {
                (value.clone(), StoreKind::Put)
            }
            Update::PutLeased { value, lease } => {
                lifetime = Lifetime { expires_at: None, lease: Some(lease.id) };
                (value.clone(), StoreKind::PutLeased(lease.id))
            }
            Update::Patch { patch, bytes_max, .. } => {
                let document = document?;
                let limits = Limits { document_bytes: *bytes_max };
                let (patched, work) = patch.apply_metered(document, limits);

                // Reading the document has paid for one pass over it.
                let work = usize::try_from(work).unwrap_or(usize::MAX);
                self.work.charge(work.saturating_sub(document.len()));

                let patched = patched.map_err(OperationError::Edit)?;
                self.work.charge(patched.len().saturating_sub(document.len()));
                (Value::Json(patched.into()), StoreKind::Patch)
            }
            Update::Add { by, pointer, ttl, bytes_max } => {
                if current.is_none() {
                    lifetime = Lifetime::until(self.end_of(*ttl));
                }
                if let Some(pointer) = pointer {
                    let (edited, sum) = add_at(document?, 0, (pointer, *by), *bytes_max)?;
                    (Value::Json(edited.into()), StoreKind::Add { sum })
                } else {
                    add(current, *by)?
                }
            }
            Update::AddFields { adds, ttl, bytes_max } => {
                if current.is_none() {
                    lifetime = Lifetime::until(self.end_of(*ttl));
                }
                self.add_fields(document?, adds, *bytes_max)?
            }
        };

        Ok(ValidatedOperation::Store { key, value, lifetime, kind })
    }

    /// Applies `adds` in order. Each is a pass over the document, which the work budget counts.
    fn add_fields(
        &self,
        document: &[u8],
        adds: &[(Pointer, i64)],
        bytes_max: usize,
    ) -> Result<(Value, StoreKind), OperationError> {
        let mut edited = document.to_vec();
        let mut sums = Vec::with_capacity(adds.len());
        for (position, (pointer, by)) in (0..).zip(adds) {
            if !self.work.admit() {
                return Err(OperationError::TooLarge);
            }
            self.work.charge(edited.len());

            let sum;
            (edited, sum) = add_at(&edited, position, (pointer, *by), bytes_max)?;
            sums.push(sum);
        }
        Ok((Value::Json(edited.into()), StoreKind::AddFields { sums }))
    }

    /// As [`Self::current`], and charges the document to the entry's work budget.
    pub(super) fn current_charged(&self, key: &Key) -> Result<Option<LiveDocument>> {
        let current = self.current(key)?;
        self.work.charge(current.as_ref().map_or(0, |current| current.value.bytes().len()));
        Ok(current)
    }

    /// Rewrites a document with another expiry time and without a lease. Watchers get no event. The
    /// old row of the expiry index stays, and is ignored because its time no longer matches.
    pub(super) fn set_expiry(
        &mut self,
        key: &Key,
        value: &Value,
        version: Version,
        expires_at: Option<Timestamp>,
    ) -> Result<()> {
        let lifetime = Lifetime::until(expires_at);
        self.write_document(key.as_bytes(), DocumentWrite::Put { value, version, lifetime })?;

        if let Some(at) = expires_at {
            self.note_expiry(key.as_bytes(), version, at);
        }
        Ok(())
    }
}

/// Returns the edited document and the sum. An error names the add by its `position` in the update.
fn add_at(
    document: &[u8],
    position: u16,
    (pointer, by): (&Pointer, i64),
    bytes_max: usize,
) -> Result<(Vec<u8>, i64), OperationError> {
    kvstore_json::add(document, pointer, by, Limits { document_bytes: bytes_max })
        .map_err(|cause| OperationError::Edit(PatchError { operation: position, cause }))
}

/// Returns the JSON text of a document, or `None` for a raw value.
pub(super) fn json_of(document: &LiveDocument) -> Option<&[u8]> {
    match &document.value {
        Value::Json(text) => Some(text),
        Value::Raw(_) => None,
    }
}
