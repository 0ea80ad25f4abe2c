//! Snapshot reads for sled, implemented with an overlay of before-images (an undo log).
//!
//! sled has no snapshots, so each batch copies the rows that it will change into this overlay
//! **before** it is applied. A reader's snapshot `m` (`moment` in the code) is the sequence number
//! of the latest batch that the reader may see. The reader consults both the tree and the overlay
//! under the read lock of [`Versions`]:
//!
//! * If batches after `m` have recorded images of the row, the earliest such image is the row at
//!   `m`.
//! * Otherwise, no batch after `m` can have changed the row in the tree, because it would first
//!   have needed the write lock to record an image. The tree's row is therefore the row at `m`.
//!
//! New readers read at [`Versions::now`], which only advances once a batch is fully applied.
//! Batches thus become visible atomically, and a partially applied batch never becomes visible
//! because its images are kept.
//!
//! Images are dropped as soon as no view is old enough to need them, which without views is right
//! after their batch is applied. Their total size is bounded: above the limit, the oldest views are
//! invalidated and their reads fail. The images of the batch that is being applied are always kept,
//! regardless of size.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use sled::IVec;

use super::rows::State;
use crate::engine::{Error, Result, Seqno};

/// Estimated memory overhead per before-image (the saved previous value of a row).
const IMAGE_OVERHEAD_BYTES: usize = 96;

/// A row before a batch changed it; `None` if it did not exist.
pub(super) type Image = Option<IVec>;

/// One engine's overlay of before-images: the previous row values that snapshot reads still need.
#[derive(Debug)]
pub(super) struct Versions {
    /// The state that new readers see.
    now: State,
    /// The before-images of each row, oldest first, each with the sequence number of the batch that
    /// overwrote it.
    images: BTreeMap<IVec, Vec<(Seqno, Image)>>,
    /// For each batch, in order, the keys of the rows whose previous values were saved.
    touched: VecDeque<(Seqno, Vec<IVec>)>,
    /// The number of open views at each sequence number.
    views: BTreeMap<Seqno, usize>,
    /// Views older than this have been invalidated.
    oldest_valid: Seqno,
    bytes: usize,
    bytes_max: usize,
}

impl Versions {
    pub(super) fn new(now: State, bytes_max: usize) -> Self {
        Self {
            now,
            images: BTreeMap::new(),
            touched: VecDeque::new(),
            views: BTreeMap::new(),
            oldest_valid: Seqno(0),
            bytes: 0,
            bytes_max,
        }
    }

    pub(super) const fn now(&self) -> State {
        self.now
    }

    /// Returns the memory that the saved before-images use, in bytes.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Number of open views.
    pub(super) fn view_count(&self) -> usize {
        self.views.values().sum()
    }

    /// Pins the snapshot at sequence number `moment`. Each call must be paired with a `release`.
    pub(super) fn pin(&mut self, moment: Seqno) -> Result<()> {
        self.check(moment)?;
        *self.views.entry(moment).or_insert(0) += 1;
        Ok(())
    }

    pub(super) fn release(&mut self, moment: Seqno) {
        // The entry is absent if the view was invalidated.
        if let Some(count) = self.views.get_mut(&moment) {
            *count -= 1;
            if *count == 0 {
                self.views.remove(&moment);
                self.collect();
            }
        }
    }

    /// Fails if the view at sequence number `moment` has been invalidated.
    pub(super) fn check(&self, moment: Seqno) -> Result<()> {
        if moment >= self.oldest_valid {
            return Ok(());
        }
        Err(Error::Invalid(format!(
            "the read view was invalidated: the sled engine keeps at most {} bytes of overwritten records for open views (snapshots), and that limit was exceeded",
            self.bytes_max
        )))
    }

    /// Returns the row's before-image for the snapshot at `moment`, or `None` if the row has not
    /// changed since.
    pub(super) fn image(&self, row_key: &[u8], moment: Seqno) -> Option<&Image> {
        earliest_after(self.images.get(row_key)?, moment)
    }

    /// Like [`Self::image`], but for the rows from `start`, inclusive, to `end`, exclusive.
    pub(super) fn images_between<'a>(
        &'a self,
        start: &'a [u8],
        end: &'a [u8],
        moment: Seqno,
    ) -> impl DoubleEndedIterator<Item = (&'a IVec, &'a Image)> {
        self.images
            .range::<[u8], _>((Bound::Included(start), Bound::Excluded(end)))
            .filter_map(move |(key, images)| Some((key, earliest_after(images, moment)?)))
    }

    /// Records before-images of the rows that batch `seqno` is about to change.
    pub(super) fn record(&mut self, seqno: Seqno, rows: impl Iterator<Item = (IVec, Image)>) {
        let mut keys = Vec::new();
        for (key, image) in rows {
            self.bytes += image_bytes(&key, &image);
            self.images.entry(key.clone()).or_default().push((seqno, image));
            keys.push(key);
        }
        self.touched.push_back((seqno, keys));
        // Snapshots of the current state are never invalidated. They only need the previous values
        // of the rows that this batch changes, and those values are always kept.
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.views.first_entry()
            && *oldest.key() < self.now.seqno
        {
            self.oldest_valid = Seqno(oldest.remove_entry().0.0 + 1);
            self.collect();
        }
    }

    /// Makes the given state visible to new readers. Call this after the batch has been passed to
    /// `record` and applied to the sled tree.
    pub(super) fn publish(&mut self, now: State) {
        self.now = now;
        self.collect();
    }

    /// Drops the before-images that neither an open view nor a new reader can need.
    fn collect(&mut self) {
        let oldest = self.views.keys().next().map_or(self.now.seqno, |view| *view);
        while let Some((seqno, _)) = self.touched.front()
            && *seqno <= oldest
        {
            let (seqno, keys) = self.touched.pop_front().expect("the queue is not empty");
            for key in keys {
                self.drop_image(&key, seqno);
            }
        }
    }

    fn drop_image(&mut self, key: &IVec, seqno: Seqno) {
        let Some(images) = self.images.get_mut(key) else { return };
        images.retain(|(replaced_by, image)| {
            let keep = *replaced_by != seqno;
            if !keep {
                self.bytes -= image_bytes(key, image);
            }
            keep
        });
        if images.is_empty() {
            self.images.remove(key);
        }
    }
}

fn earliest_after(images: &[(Seqno, Image)], moment: Seqno) -> Option<&Image> {
    images.iter().find(|(replaced_by, _)| *replaced_by > moment).map(|(_, image)| image)
}

fn image_bytes(key: &IVec, image: &Image) -> usize {
    key.len() + image.as_ref().map_or(0, |row| row.len()) + IMAGE_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(seqno: u64) -> State {
        State { seqno: Seqno(seqno), ..State::default() }
    }

    fn change(versions: &mut Versions, seqno: u64, key: &str, before: &str) {
        let row = (IVec::from(key), Some(IVec::from(before)));
        versions.record(Seqno(seqno), std::iter::once(row));
        versions.publish(state(seqno));
    }

    #[test]
    fn each_view_gets_the_image_for_its_snapshot() {
        let mut versions = Versions::new(state(1), usize::MAX);
        versions.pin(Seqno(1)).expect("holds");
        change(&mut versions, 2, "k", "at 1");
        versions.pin(Seqno(2)).expect("holds");
        change(&mut versions, 3, "k", "at 2");

        let image = |versions: &Versions, moment| versions.image(b"k", Seqno(moment)).cloned();
        assert_eq!(image(&versions, 1), Some(Some("at 1".into())));
        assert_eq!(image(&versions, 2), Some(Some("at 2".into())));
        assert_eq!(image(&versions, 3), None);

        versions.release(Seqno(1));
        assert_eq!(image(&versions, 2), Some(Some("at 2".into())));
        versions.release(Seqno(2));
        assert_eq!((versions.bytes(), versions.images.len(), versions.touched.len()), (0, 0, 0));
    }

    #[test]
    fn batch_that_was_not_published_keeps_its_images() {
        let mut versions = Versions::new(state(1), 0);
        versions.record(Seqno(2), std::iter::once((IVec::from("k"), None)));
        versions.pin(Seqno(1)).expect("holds");
        versions.release(Seqno(1));
        assert_eq!(versions.image(b"k", versions.now().seqno), Some(&None));
    }

    #[test]
    fn oldest_views_are_invalidated_above_the_limit() {
        let mut versions = Versions::new(state(1), 3 * (IMAGE_OVERHEAD_BYTES + 10));
        versions.pin(Seqno(1)).expect("holds");
        change(&mut versions, 2, "a", "1234");
        change(&mut versions, 3, "a", "1234");
        versions.pin(Seqno(3)).expect("holds");
        change(&mut versions, 4, "a", "1234");
        assert!(versions.check(Seqno(1)).is_ok());
        change(&mut versions, 5, "a", "1234");
        assert!(matches!(versions.check(Seqno(1)), Err(Error::Invalid(_))));
        assert!(versions.pin(Seqno(1)).is_err());
        assert!(versions.check(Seqno(3)).is_ok());
        assert!(versions.bytes() <= versions.bytes_max);
        versions.release(Seqno(1));
        versions.release(Seqno(3));
        assert_eq!((versions.bytes(), versions.view_count()), (0, 0));
    }
}
