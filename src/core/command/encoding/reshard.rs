//! The encoding of a [`Reshard`] step: a tag (1), the attempt (varint), and these fields.
//!
//! | Tag | Fields |
//! |---|---|
//! | `1` drain, `3` continue log, `6` drop leases | none |
//! | `2` rows | the source's position (varint), rows as in a split |
//! | `4` checkpoint | sequence (varint), state (slice) |
//! | `5` resume | copy (varint) |

use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

use super::{Proposal, put_rows, read_many};
use crate::command::Reshard;
use crate::types::SHARDS_MAX;

const DRAIN: u8 = 1;
const ROWS: u8 = 2;
const CONTINUE_LOG: u8 = 3;
const CHECKPOINT: u8 = 4;
const RESUME: u8 = 5;
const DROP_LEASES: u8 = 6;

impl Proposal {
    pub(super) fn reshard(&self, cursor: &mut Cursor<'_>) -> Option<Reshard> {
        let tag = cursor.u8()?;
        let attempt = cursor.varint()?;
        Some(match tag {
            DRAIN => Reshard::Drain { attempt },
            ROWS => {
                let source = u32::try_from(cursor.varint()?).ok().filter(|it| *it < SHARDS_MAX)?;
                let number = cursor.varint()?;
                let rows = read_many(cursor, |cursor| self.row(cursor))?;
                Reshard::Rows { attempt, source, number, rows }
            }
            CONTINUE_LOG => Reshard::ContinueLog { attempt },
            CHECKPOINT => {
                let sequence = cursor.varint()?;
                let state = self.0.slice_ref(cursor.slice()?);
                Reshard::Checkpoint { attempt, sequence, state }
            }
            RESUME => Reshard::Resume { attempt, copy: cursor.varint()? },
            DROP_LEASES => Reshard::DropLeases { attempt },
            _ => return None,
        })
    }
}

pub(super) fn put(buffer: &mut Vec<u8>, step: &Reshard) {
    buffer.push(match step {
        Reshard::Drain { .. } => DRAIN,
        Reshard::Rows { .. } => ROWS,
        Reshard::ContinueLog { .. } => CONTINUE_LOG,
        Reshard::Checkpoint { .. } => CHECKPOINT,
        Reshard::Resume { .. } => RESUME,
        Reshard::DropLeases { .. } => DROP_LEASES,
    });
    put_varint(buffer, step.attempt());

    match step {
        Reshard::Drain { .. } | Reshard::ContinueLog { .. } | Reshard::DropLeases { .. } => {}
        Reshard::Rows { source, number, rows, .. } => {
            assert!(*source < SHARDS_MAX, "a source is named by its position, not by its group id");
            put_varint(buffer, (*source).into());
            put_rows(buffer, *number, rows);
        }
        Reshard::Checkpoint { sequence, state, .. } => {
            put_varint(buffer, *sequence);
            put_slice(buffer, state);
        }
        Reshard::Resume { copy, .. } => put_varint(buffer, *copy),
    }
}
