//! Estimates the size of a key range of a memtable. An upper level of the skiplist gives the number
//! of leaves in the range, and a few of those leaves give the size of a leaf.

use super::list::{List, Run};
use crate::engine::range_size::sample;
use crate::engine::{KeyRange, RangeSize};

/// The number of leaves to read. The size of a range with no more leaves is exact.
const SAMPLE_LEAVES: usize = 16;

pub(super) fn estimate(list: &List, range: KeyRange<'_>) -> RangeSize {
    let size_within = |run: &Run| {
        let mut size = RangeSize::default();
        for position in list.positions(run, range) {
            let entry = list.node(run.place(position)).newest().entry();
            size.add(RangeSize::of_entry(entry.key, entry.value));
        }
        size
    };

    let mut run = Run::default();
    list.seek(&mut run, range.start);
    let mut size = size_within(&run);

    let (fences, leaves) = list.sample_fences(range);
    let mut sampled = RangeSize::default();
    for fence in sample(&fences, SAMPLE_LEAVES) {
        // A seek loads the leaf before the fence.
        list.seek(&mut run, fence.key());
        list.next_run(&mut run);
        sampled.add(size_within(&run));
    }
    size.add(sampled.scaled(fences.len().min(SAMPLE_LEAVES), leaves));
    size
}
