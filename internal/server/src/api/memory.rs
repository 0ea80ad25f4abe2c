//! Memory accounting for one call. The request counts against the client's memory budget until the
//! response starts, and the response counts until the transport takes it.

use std::sync::Arc;

use http::Extensions;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::budget::{Account, Charge, Share};
use crate::error::Result;

/// The base amount of memory that is counted for every call. It covers the task, the HTTP/2 stream,
/// and a request and a response of up to [`COVERED_BYTES`] each, so that a small call needs only
/// one allocation from the budget.
pub(super) const CALL_BYTES: usize = 4 << 10;

/// A request or response of up to this many bytes needs no memory reservation of its own, because
/// the [`CALL_BYTES`] reserved for every call already include it.
pub(super) const COVERED_BYTES: usize = 1 << 10;

/// Memory that a decoded list element uses in addition to its text.
pub(super) const ELEMENT_BYTES: usize = 96;

/// Tracks the memory that one call counts against its client's budget. Clones share this state. The
/// default value counts nothing, and is used for calls that bypass admission control, such as those
/// of a program that embeds the API.
#[derive(Debug, Clone, Default)]
pub(super) struct CallMemory(Option<Arc<Charges>>);

#[derive(Debug)]
struct Charges {
    account: Arc<Account>,
    /// The call's fixed overhead in bytes. It is included in `request`, and counts against the
    /// budget until the call ends.
    fixed: usize,
    request: Mutex<Charge>,
    response: Mutex<Option<Charge>>,
}

impl CallMemory {
    /// Counts the `fixed` memory overhead of a call against the client's `account`.
    ///
    /// # Errors
    ///
    /// OVERLOADED if the client's share of the memory budget would be exceeded.
    pub(super) fn new(account: &Arc<Account>, fixed: usize, share: Share) -> Result<Self> {
        let request = Mutex::new(account.charge(fixed, share)?);
        let (account, response) = (Arc::clone(account), Mutex::default());
        Ok(Self(Some(Arc::new(Charges { account, fixed, request, response }))))
    }

    /// Returns the memory tracker that admission control attached to a request.
    pub(super) fn of(extensions: &Extensions) -> Self {
        extensions.get().cloned().unwrap_or_default()
    }

    pub(super) fn account(&self) -> Option<&Arc<Account>> {
        self.0.as_ref().map(|charges| &charges.account)
    }

    /// Creates a separate memory tracker for the same client, for example for one operation of a
    /// session.
    ///
    /// # Errors
    ///
    /// The same errors as [`Self::new`].
    pub(super) fn sibling(&self, fixed: usize) -> Result<Self> {
        self.account()
            .map_or(Ok(Self(None)), |account| Self::new(account, fixed, Share::ThreeQuarters))
    }

    /// Sets the request size that counts against the memory budget. Call this before allocating the
    /// memory.
    ///
    /// # Errors
    ///
    /// The same errors as [`Self::new`].
    pub(super) fn charge_request(&self, bytes: usize) -> Result<()> {
        let Some(charges) = &self.0 else { return Ok(()) };
        let amount = charges.fixed + bytes.saturating_sub(COVERED_BYTES);
        charges.request.lock().resize(amount, Share::ThreeQuarters)
    }

    pub(super) fn release_request(&self) {
        if let Some(charges) = &self.0 {
            charges.request.lock().set(charges.fixed);
        }
    }

    /// Counts `bytes` against the budget, for memory that is held until the client closes a stream.
    ///
    /// # Errors
    ///
    /// The same errors as [`Self::new`].
    pub(super) fn charge_stream(&self, bytes: usize) -> Result<Option<Charge>> {
        self.account().map(|account| account.charge(bytes, Share::Half)).transpose()
    }

    /// Reserves `bytes` for the response, if that is possible without waiting.
    pub(super) fn try_reserve_response(&self, bytes: usize) -> bool {
        let Some(charges) = self.0.as_ref().filter(|_| bytes > COVERED_BYTES) else { return true };
        let mut response = charges.response.lock();
        *response = charges.account.try_reserve(bytes);
        response.is_some()
    }

    /// Reserves `bytes` for the response. Call this before reading it from storage.
    ///
    /// # Errors
    ///
    /// OVERLOADED if `deadline` passes first.
    pub(super) async fn reserve_response(&self, bytes: usize, deadline: Instant) -> Result<()> {
        if let Some(charges) = self.0.as_ref().filter(|_| bytes > COVERED_BYTES) {
            let reserved = charges.account.reserve(bytes, deadline).await?;
            *charges.response.lock() = Some(reserved);
        }
        Ok(())
    }

    /// Replaces the reservation with the actual size of `response`, and returns `response`.
    pub(super) fn settle<M: prost::Message>(&self, response: M) -> M {
        if let Some(charges) = &self.0
            && let Some(reserved) = &mut *charges.response.lock()
        {
            reserved.set(response.encoded_len());
        }
        response
    }

    /// Charges a response that was built without a reservation, and returns `response`.
    pub(super) fn hold<M: prost::Message>(&self, response: M) -> M {
        if let Some(charges) = &self.0 {
            *charges.response.lock() = Some(charges.account.force(response.encoded_len()));
        }
        response
    }

    /// Takes the guard that counts the response against the memory budget, if there is one.
    pub(super) fn take_response(&self) -> Option<Charge> {
        self.0.as_ref()?.response.lock().take()
    }
}
