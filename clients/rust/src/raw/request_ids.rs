//! Generates request ids. A sequenced id, `kvseq.SLOT.NUMBER`, is cheaper for a shard than a random
//! id, because the shard keeps only the latest result of each slot. See "Request ids" in
//! `clients/SPECIFICATION.md`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rand::TryRng as _;
use rand::rngs::SysRng;
use tonic::metadata::MetadataMap;
use uuid::Uuid;

/// The response header with which a stream offers sequenced ids.
const OFFER_HEADER: &str = "kvstore-sequences";

/// A slot that was last taken longer ago is dropped, because a copy of the process may have it too.
const SLOT_AGE_MAX: Duration = Duration::from_secs(10);

/// Generates a random request id.
pub(crate) fn request_id() -> String {
    Uuid::new_v4().simple().to_string()
}

/// The slots of a client and its clones.
#[derive(Default)]
pub(super) struct RequestIds {
    /// True if the latest stream with response headers offered sequenced ids.
    is_offered: AtomicBool,
    /// The slots without a call, in the order of their release.
    released: Mutex<Vec<IdSlot>>,
}

/// A sequence of request ids, which one call at a time owns.
pub(super) struct IdSlot {
    /// `kvseq.SLOT.`
    prefix: String,
    number: u64,
    taken_at: SystemTime,
    /// The process that created the slot. A forked child must not continue its parent's slots.
    process: u32,
}

impl RequestIds {
    /// Notes whether the response headers of a stream offer sequenced ids.
    pub(super) fn observe(&self, headers: &MetadataMap) {
        self.is_offered.store(headers.contains_key(OFFER_HEADER), Ordering::Relaxed);
    }

    /// Generates `id` unless the caller has supplied one. Returns the slot of a sequenced id.
    pub(super) fn assign(&self, id: &mut Option<String>) -> Option<IdSlot> {
        if id.is_some() {
            return None;
        }
        #[expect(clippy::disallowed_methods, reason = "only this clock counts a suspension")]
        let take = || self.take(SystemTime::now(), std::process::id());
        let slot = self.is_offered.load(Ordering::Relaxed).then(take);
        *id = Some(slot.as_ref().map_or_else(request_id, IdSlot::id));
        slot
    }

    /// Makes the slot of a call that has succeeded available. After any other result, the slot must
    /// be dropped instead, because its next number would invalidate a retry of the last id.
    pub(super) fn release(&self, slot: Option<IdSlot>) {
        if let Some(slot) = slot {
            self.released.lock().push(slot);
        }
    }

    fn take(&self, now: SystemTime, process: u32) -> IdSlot {
        let is_usable = |slot: &IdSlot| {
            // Another thread may have read the clock later, so a slot can be slightly ahead.
            let age = now.duration_since(slot.taken_at).unwrap_or_else(|ahead| ahead.duration());
            slot.process == process && age <= SLOT_AGE_MAX
        };
        let reused = {
            let mut released = self.released.lock();
            std::iter::from_fn(|| released.pop()).find(is_usable)
        };
        match reused {
            Some(slot) => IdSlot { number: slot.number + 1, taken_at: now, ..slot },
            None => IdSlot { prefix: random_prefix(), number: 1, taken_at: now, process },
        }
    }
}

impl IdSlot {
    fn id(&self) -> String {
        let mut digits = core::fmt::NumBuffer::new();
        [&self.prefix, self.number.format_into(&mut digits)].concat()
    }
}

fn random_prefix() -> String {
    // Copies of a process would share the state of a generator in user space.
    let mut bits = [0; 16];
    SysRng.try_fill_bytes(&mut bits).expect("the operating system provides random numbers");
    format!("kvseq.{:032x}.", u128::from_ne_bytes(bits))
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: SystemTime = SystemTime::UNIX_EPOCH;

    #[test]
    fn ids_are_sequenced_only_while_the_latest_stream_offers_it() {
        let (ids, mut offer) = (RequestIds::default(), MetadataMap::new());
        offer.insert(OFFER_HEADER, 1.into());
        for (headers, is_sequenced) in [(&offer, true), (&MetadataMap::new(), false)] {
            ids.observe(headers);
            let mut id = None;
            assert_eq!(ids.assign(&mut id).is_some(), is_sequenced);
            assert_eq!(id.expect("an id").starts_with("kvseq."), is_sequenced);

            let mut own = Some("own".to_owned());
            assert!(ids.assign(&mut own).is_none());
            assert_eq!(own.as_deref(), Some("own"));
        }
    }

    #[test]
    fn call_takes_the_slot_that_was_released_last() {
        let ids = RequestIds::default();
        let (first, second) = (ids.take(START, 1), ids.take(START, 1));
        let prefixes = [first.prefix.clone(), second.prefix.clone()];
        assert_ne!(prefixes[0], prefixes[1]);

        let id = first.id();
        let hex = id.strip_prefix("kvseq.").and_then(|it| it.strip_suffix(".1")).expect(&id);
        assert!(hex.len() == 32 && hex.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f')));

        ids.release(Some(second));
        ids.release(Some(first));
        assert_eq!([(); 2].map(|()| ids.take(START, 1).id()), prefixes.map(|it| it + "2"));
        assert_eq!(ids.take(START, 1).number, 1);
    }

    #[test]
    fn slot_is_dropped_after_a_jump_of_the_clock_or_a_fork() {
        let at = |seconds| START + Duration::from_secs(seconds);
        let ids = RequestIds::default();
        for (seconds, process, number) in
            [(100, 1, 1), (110, 1, 2), (120, 1, 3), (131, 1, 1), (120, 1, 1), (120, 2, 1)]
        {
            let slot = ids.take(at(seconds), process);
            assert_eq!(slot.number, number, "at {seconds} s in process {process}");
            ids.release(Some(slot));
        }
    }
}
