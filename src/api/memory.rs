//! Memory accounting for one call. The request counts against the client's memory budget until the
//! response starts, and the response counts until the transport takes it.

use std::sync::Arc;

use http::Extensions;
use kvstore_core::error::Result;
use kvstore_db::budget::{Account, Charge, LargeRead, LargeReadPermit, Share};
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

/// The base amount of memory that is counted for every call. It covers the task, the HTTP/2 stream,
/// and a request and a response of up to [`COVERED_BYTES`] each, so that a small call needs only
/// one allocation from the budget.
pub const CALL_BYTES: usize = 4 << 10;

/// A request or response of up to this many bytes needs no memory reservation of its own, because
/// the [`CALL_BYTES`] reserved for every call already include it.
pub(super) const COVERED_BYTES: usize = 1 << 10;

/// Memory that a decoded list element uses in addition to its text.
pub(super) const ELEMENT_BYTES: usize = 96;

/// Tracks the memory that one call counts against its client's budget. Clones share this state. The
/// default value counts nothing, and is used for calls that bypass admission control, such as those
/// of a program that embeds the API.
#[derive(Debug, Clone, Default)]
pub struct CallMemory(Option<Arc<Charges>>);

#[derive(Debug)]
struct Charges {
    account: Arc<Account>,
    /// The call's fixed overhead in bytes. It is included in `request`, and counts against the
    /// budget until the call ends.
    fixed: usize,
    request: Mutex<Charge>,
    response: Mutex<Option<Charge>>,
    large: Mutex<Option<LargeResponse>>,
    _stream_slot: Option<OwnedSemaphorePermit>,
}

/// The state of a response that has more than one page.
#[derive(Debug)]
enum LargeResponse {
    Reading(LargeRead),
    Sending { _permit: LargeReadPermit },
}

impl Charges {
    /// Takes the call's large read, or starts one in place of the ordinary reservation.
    fn take_large_read(&self) -> LargeRead {
        *self.response.lock() = None;
        match self.large.lock().take() {
            Some(LargeResponse::Reading(read)) => read,
            _ => LargeRead::new(&self.account),
        }
    }
}

impl CallMemory {
    /// Counts the `fixed` memory overhead of a call against the client's `account`.
    ///
    /// # Errors
    ///
    /// OVERLOADED if the client's share of the memory budget would be exceeded.
    pub fn new(account: &Arc<Account>, fixed: usize, share: Share) -> Result<Self> {
        Ok(Self::with_charge(account.charge(fixed, share)?, fixed, None))
    }

    /// Like [`Self::new`], for a long-lived call, which keeps `slot` until its last frame is sent.
    pub(super) fn for_stream(
        account: &Arc<Account>,
        fixed: usize,
        slot: Option<OwnedSemaphorePermit>,
    ) -> Result<Self> {
        Ok(Self::with_charge(account.charge_stream(fixed)?, fixed, slot))
    }

    fn with_charge(request: Charge, fixed: usize, slot: Option<OwnedSemaphorePermit>) -> Self {
        Self(Some(Arc::new(Charges {
            account: Arc::clone(request.account()),
            fixed,
            request: Mutex::new(request),
            response: Mutex::default(),
            large: Mutex::default(),
            _stream_slot: slot,
        })))
    }

    /// Returns the memory tracker that admission control attached to a request.
    pub fn of(extensions: &Extensions) -> Self {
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

    /// Like [`Self::sibling`], for an operation that needs no further memory.
    pub(super) fn charge_sibling(&self, bytes: usize) -> Result<Option<Charge>> {
        self.account().map(|account| account.charge(bytes, Share::ThreeQuarters)).transpose()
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

    /// Like [`Self::charge_request`], for a batch of a stream's requests. Even a small batch is
    /// checked against the share, so that a client cannot accumulate unread responses beyond it.
    pub(super) fn charge_batch(&self, bytes: usize) -> Result<()> {
        self.charge_request(COVERED_BYTES + bytes)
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
        self.account().map(|account| account.charge_stream(bytes)).transpose()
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
    pub async fn reserve_response(&self, bytes: usize, deadline: Instant) -> Result<()> {
        if let Some(charges) = self.0.as_ref().filter(|_| bytes > COVERED_BYTES) {
            let reserved = charges.account.reserve(bytes, deadline).await?;
            *charges.response.lock() = Some(reserved);
        }
        Ok(())
    }

    /// True if a response of `bytes` fits now, even if other reads are waiting for more.
    pub(super) fn fits_response(&self, bytes: usize) -> bool {
        bytes <= COVERED_BYTES || self.account().is_none_or(|account| account.can_reserve(bytes))
    }

    /// Fails with OVERLOADED if a response of `bytes` can never fit.
    pub(super) fn check_large(&self, bytes: usize) -> Result<()> {
        self.account().map_or(Ok(()), |account| LargeRead::new(account).check_size(bytes))
    }

    /// Raises the reservation to `bytes` as a [`LargeRead`], if that is possible without waiting.
    /// Otherwise releases the reservation, and the caller must drop its records.
    pub(super) fn try_reserve_large(&self, bytes: usize) -> bool {
        let Some(charges) = &self.0 else { return true };
        let mut read = charges.take_large_read();
        let fits = read.try_grow(bytes);
        *charges.large.lock() = fits.then_some(LargeResponse::Reading(read));
        fits
    }

    /// Replaces the reservation with one from the queue of large reads. See [`LargeRead::wait`].
    pub(super) async fn reserve_large(
        &self,
        needed: usize,
        expected: usize,
        deadline: Instant,
    ) -> Result<()> {
        let Some(charges) = &self.0 else { return Ok(()) };
        let mut read = charges.take_large_read();
        Box::pin(read.wait(needed, expected, deadline)).await?;
        *charges.large.lock() = Some(LargeResponse::Reading(read));
        Ok(())
    }

    /// Replaces the reservation with the actual size of `response`, and returns `response`.
    pub fn settle<M: prost::Message>(&self, response: M) -> M {
        if let Some(charges) = &self.0
            && let Some(reserved) = &mut *charges.response.lock()
        {
            reserved.set(response.encoded_len());
        }
        response
    }

    /// Charges `response` in place of any reservation, even beyond the limit, and returns it.
    pub(super) fn hold<M: prost::Message>(&self, response: M) -> M {
        let Some(charges) = &self.0 else { return response };
        let bytes = response.encoded_len();

        let mut large = charges.large.lock();
        let charge = if let Some(LargeResponse::Reading(read)) = large.take() {
            let (charge, permit) = read.finish(bytes);
            *large = Some(LargeResponse::Sending { _permit: permit });
            Some(charge)
        } else {
            (bytes > COVERED_BYTES).then(|| charges.account.force(bytes))
        };
        *charges.response.lock() = charge;
        response
    }

    /// Takes the guard that counts the response against the memory budget, if there is one.
    pub fn take_response(&self) -> Option<Charge> {
        self.0.as_ref()?.response.lock().take()
    }
}
