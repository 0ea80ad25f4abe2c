//! Batches frames, so that queued messages share one write regardless of their Raft group.

use std::pin::pin;
use std::task::Context;

use crate::proto::raft::Frame;

/// Maximum number of frames in a batch.
const FRAMES_MAX: usize = 1_024;

/// Size at which a batch is full. A frame is never split.
const BATCH_BYTES_FULL: usize = 1 << 20;

/// The overhead of a frame in addition to its message, on the wire and in memory.
pub(super) const FRAME_OVERHEAD_BYTES: usize = 64;

/// Wakes the current task after the runtime's other runnable tasks, and the tasks that they wake,
/// have had the chance to add frames to its batch. Waking it directly would put it ahead of the latter.
pub(super) fn wake_after_other_tasks(context: &mut Context<'_>) {
    // The first poll of `yield_now` hands the waker to the scheduler.
    if pin!(tokio::task::yield_now()).poll(context).is_ready() {
        context.waker().wake_by_ref();
    }
}

/// Frames that are sent together.
#[derive(Debug, Default)]
pub(super) struct Batch {
    frames: Vec<Frame>,
    bytes: usize,
}

impl Batch {
    /// True if another frame may be added.
    pub(super) const fn has_room(&self) -> bool {
        self.frames.len() < FRAMES_MAX && self.bytes < BATCH_BYTES_FULL
    }

    /// True if a message of size `bytes` fits. An oversized message gets a batch of its own.
    pub(super) const fn has_room_for(&self, bytes: usize) -> bool {
        self.frames.is_empty() || (self.has_room() && self.bytes + bytes <= BATCH_BYTES_FULL)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Returns the total size of the messages, including the overhead of their frames.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn into_frames(self) -> Vec<Frame> {
        self.frames
    }
}

impl Extend<Frame> for Batch {
    fn extend<I: IntoIterator<Item = Frame>>(&mut self, frames: I) {
        for frame in frames {
            self.bytes += frame.message.len() + frame.traced.len() + FRAME_OVERHEAD_BYTES;
            self.frames.push(frame);
        }
    }
}
