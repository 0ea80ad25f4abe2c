//! The keys that a leader has listed for the next steps of an index build.
//!
//! The engine had applied the entry that added the index before any key was listed. The list
//! therefore lacks only keys whose writes have maintained the index, and stays valid however long it
//! is kept, even across elections.

use std::collections::VecDeque;

use kvstore_core::command::Backfill;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, beyond_prefix};
use kvstore_storage::engine::{Direction, KeyRange, Reader};

use super::key_text;
use crate::state_machine::indexes::{BACKFILL_BYTES_MAX, ShardIndex};
use crate::state_machine::record::{DOCUMENTS_END, document_key};
use crate::test_mode::is_unit_test;

/// Ascending keys from the cursor of an index, which include all keys that the index covers.
pub(crate) struct BackfillKeys {
    index: ShardIndex,
    /// Each key with an estimate of the bytes that a step processes for it.
    keys: VecDeque<(Key, usize)>,
    /// True if no keys follow.
    is_complete: bool,
}

impl BackfillKeys {
    /// Returns the part of `earlier` that `index` still needs, which is nothing if that list is for
    /// another index or format. A step may stop before its last key, so only the cursor shows which
    /// keys are done.
    pub(super) fn resume(earlier: Option<Self>, index: &ShardIndex) -> Self {
        let reusable = earlier.filter(|Self { index: old, .. }| {
            old.id == index.id
                && old.definition == index.definition
                && old.format == index.format
                && old.cursor <= index.cursor
        });
        let Some(mut list) = reusable else {
            return Self { index: index.clone(), keys: VecDeque::new(), is_complete: false };
        };

        let done = list.keys.partition_point(|(key, _)| key.as_bytes() < cursor_of(index));
        list.keys.drain(..done);
        list.index = index.clone();
        list
    }

    /// True if the list has enough keys for `steps` steps, or all remaining keys.
    pub(super) fn covers(&self, steps: usize) -> bool {
        self.is_complete || fills(steps, self.keys.len(), self.bytes())
    }

    /// Lists more keys until the list [covers](Self::covers) `steps` steps.
    pub(super) fn extend(&mut self, engine: &dyn Reader, steps: usize) -> Result<()> {
        let definition = &self.index.definition;
        let after_last = self.keys.back().map(|(key, _)| [key.as_bytes(), &[0]].concat());
        let start = document_key(after_last.as_deref().unwrap_or_else(|| cursor_of(&self.index)));
        let end = beyond_prefix(definition.prefix().as_bytes()).map(|end| document_key(&end));
        let end = end.as_deref().unwrap_or(&DOCUMENTS_END);

        let mut rows = engine.scan(KeyRange::new(&start, Some(end)), Direction::Forward)?;
        let mut bytes = self.bytes();
        while let Some(row) = rows.next()? {
            if fills(steps, self.keys.len(), bytes) {
                return Ok(());
            }

            let invalid = || Error::new(Reason::Corruption, "a stored key is invalid");
            let key = key_text(&row.key[1..]).ok_or_else(invalid)?;
            let cost = row.key.len() + row.value.len() * definition.fields().len();
            let excluded = definition.pattern().and_then(|it| it.excluded_prefix(key.as_bytes()));
            let next = excluded.and_then(beyond_prefix).map(|next| document_key(&next));
            self.keys.push_back((key, cost));
            bytes += cost;

            // Skip the rest of another collection. Listing its first key bounds the seeks of a step.
            if let Some(next) = next {
                rows = engine.scan(KeyRange::new(&next, Some(end)), Direction::Forward)?;
            }
        }

        self.is_complete = true;
        Ok(())
    }

    /// Returns the command for the next step.
    pub(super) fn next_step(&self) -> Backfill {
        let mut keys = Vec::new();
        let mut bytes = 0;
        for (key, cost) in &self.keys {
            if fills(1, keys.len(), bytes) {
                break;
            }
            keys.push(key.clone());
            bytes += cost;
        }

        let cursor = self.index.step_cursor().expect("the index is building");
        let is_last = self.is_complete && keys.len() == self.keys.len();
        assert!(is_last || !keys.is_empty(), "a step makes progress");
        Backfill { id: self.index.id, cursor, keys, is_last }
    }

    fn bytes(&self) -> usize {
        self.keys.iter().map(|(_, bytes)| bytes).sum()
    }
}

fn cursor_of(index: &ShardIndex) -> &[u8] {
    index.cursor.as_deref().expect("the index is building")
}

/// True if this many keys or bytes fill `steps` steps. In tests, even a small build takes many steps.
fn fills(steps: usize, keys: usize, bytes: usize) -> bool {
    let keys_max = if is_unit_test() { 3 } else { 1_000 };
    keys >= steps * keys_max || bytes >= steps * BACKFILL_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvstore_core::cluster::{IndexDefinition, KeyPattern};
    use kvstore_storage::engine::memory::MemoryEnvironment;
    use kvstore_storage::engine::{Durability, Environment as _, WriteBatch};

    use super::*;
    use crate::state_machine::indexes::IndexFormat;

    fn index_at(cursor: &str) -> ShardIndex {
        let definition = IndexDefinition::new("n", "", &["/n".to_owned()], None).expect("valid");
        ShardIndex {
            id: 1,
            definition: Arc::new(definition),
            cursor: Some(cursor.into()),
            documents: 0,
            format: IndexFormat::Version4,
        }
    }

    /// Lists two steps of the keys `a` to `j` from `b`, and resumes that list for `index`. Returns
    /// the number of reused keys, the keys of the next step, and whether that step is the last.
    fn resumed(index: &ShardIndex) -> (usize, String, bool) {
        let environment = MemoryEnvironment::default();
        let engine = environment.open("shard").expect("opens");
        let mut batch = WriteBatch::new();
        for key in b'a'..=b'j' {
            batch.put(&[&document_key(&[key])], &[b"{}"], None);
        }
        engine.write(&batch, Durability::None).expect("writes");

        let mut list = BackfillKeys::resume(None, &index_at("b"));
        list.extend(&*engine, 2).expect("lists");
        let mut list = BackfillKeys::resume(Some(list), index);
        let reused = list.keys.len();
        list.extend(&*engine, 2).expect("lists");

        let step = list.next_step();
        assert_eq!(Some(step.cursor), index.step_cursor());
        (reused, step.keys.iter().map(Key::as_str).collect(), step.is_last)
    }

    #[test]
    fn next_step_starts_at_the_cursor() {
        for (case, cursor, reused, keys, is_last) in [
            ("ignored step", "b", 6, "bcd", false),
            ("partly applied step", "c\0", 4, "def", false),
            ("complete step", "d\0", 3, "efg", false),
            ("steps of another leader", "f\0", 1, "ghi", false),
            ("steps beyond the list", "h\0", 0, "ij", true),
            ("restarted build", "", 0, "abc", false),
        ] {
            assert_eq!(resumed(&index_at(cursor)), (reused, keys.to_owned(), is_last), "{case}");
        }
    }

    #[test]
    fn other_collections_are_skipped_after_their_first_key() {
        let environment = MemoryEnvironment::default();
        let engine = environment.open("shard").expect("opens");
        let mut batch = WriteBatch::new();
        for key in "a/n/1 a/n/2 a/o a/o.1 a/o/1 a/o/2 a/ü/1 a/ü/2 a0/o/1".split(' ') {
            batch.put(&[&document_key(key.as_bytes())], &[b"{}"], None);
        }
        engine.write(&batch, Durability::None).expect("writes");

        let pattern = KeyPattern::new("*/o/", "").expect("valid");
        let definition = IndexDefinition::with_pattern("n", pattern, &["/n".to_owned()]);
        let index = ShardIndex { definition: Arc::new(definition.expect("valid")), ..index_at("") };
        let mut list = BackfillKeys::resume(None, &index);
        list.extend(&*engine, 9).expect("lists");

        let keys: Vec<_> = list.keys.iter().map(|(key, _)| key.as_str()).collect();
        assert_eq!(keys.join(" "), "a/n/1 a/o a/o.1 a/o/1 a/o/2 a/ü/1 a0/o/1");
    }

    #[test]
    fn another_index_or_format_needs_a_new_list() {
        assert_eq!(resumed(&ShardIndex { id: 2, ..index_at("b") }).0, 0);
        assert_eq!(resumed(&ShardIndex { format: IndexFormat::Version5, ..index_at("b") }).0, 0);
    }
}
