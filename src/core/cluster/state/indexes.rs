//! Changes to the catalog of secondary indexes. The leader of each shard follows this catalog.

use std::sync::Arc;

use super::{ClusterState, TransitionError, refuse};
use crate::cluster::{IndexCatalog, IndexDefinition, IndexLimit};

impl ClusterState {
    /// Returns the catalog of secondary indexes.
    pub const fn indexes(&self) -> &IndexCatalog {
        &self.indexes
    }

    /// Adds an index to the catalog. Returns false if the catalog already has it.
    ///
    /// # Errors
    ///
    /// Fails if another definition has the name, or at a limit.
    pub fn create_index(&mut self, definition: &IndexDefinition) -> Result<bool, TransitionError> {
        let name = definition.name();
        match self.indexes.find(name) {
            Some((_, existing)) if existing == definition => return Ok(false),
            Some((_, existing)) => {
                return refuse(format!(
                    "the index {name} already exists with another definition (`{}`); drop it first, or choose another name",
                    existing.create_command()
                ));
            }
            None => self.check_index_limits(definition)?,
        }

        self.indexes.generation += 1;
        self.indexes.indexes.insert(self.indexes.generation, Arc::new(definition.clone()));
        Ok(true)
    }

    /// Removes an index from the catalog. Returns false if there is no index with this name.
    pub fn drop_index(&mut self, name: &str) -> bool {
        let Some((id, _)) = self.indexes.find(name) else { return false };
        self.indexes.indexes.remove(&id);
        self.indexes.generation += 1;
        true
    }

    /// Replaces the catalog with a shard's if that is newer, which happens only if the shard's data
    /// comes from another cluster, as after a recovery.
    pub fn adopt_indexes(&mut self, catalog: &IndexCatalog) {
        if catalog.generation > self.indexes.generation {
            self.indexes = catalog.clone();
        }
    }

    fn check_index_limits(&self, new: &IndexDefinition) -> Result<(), TransitionError> {
        let existing: Vec<&IndexDefinition> =
            self.indexes.indexes.values().map(AsRef::as_ref).collect();
        IndexLimit::exceeded_by(new, &existing).map_or(Ok(()), |limit| refuse(limit.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{INDEXES_MAX, INDEXES_PER_KEY_MAX, KeyPattern, Settings};

    fn state() -> ClusterState {
        ClusterState { version: 7, ..ClusterState::empty(Vec::new(), 1, Settings::default()) }
    }

    fn index(name: &str, prefix: &str) -> IndexDefinition {
        IndexDefinition::new(name, prefix, &["/a".to_owned()], None).expect("valid")
    }

    #[test]
    fn creation_is_idempotent_and_ids_are_not_reused() {
        let mut state = state();
        assert_eq!(state.create_index(&index("a", "")), Ok(true));
        assert_eq!(state.create_index(&index("a", "")), Ok(false));
        assert!(state.create_index(&index("a", "x")).is_err());
        let old = state.indexes().clone();

        assert!(state.drop_index("a") && !state.drop_index("a"));
        state.adopt_indexes(&old);
        assert_eq!(state.create_index(&index("a", "")), Ok(true));
        assert_eq!(state.indexes().indexes.keys().collect::<Vec<_>>(), [&3]);
        assert_eq!(ClusterState::from_json(&state.to_json()), Ok(state));
    }

    fn pattern_index(name: &str, pattern: &str) -> IndexDefinition {
        let pattern = KeyPattern::new(pattern, "").expect("valid");
        IndexDefinition::with_pattern(name, pattern, &["/a".to_owned()]).expect("valid")
    }

    #[test]
    fn expressions_and_patterns_have_their_own_format_versions() {
        let on = |field: &str| IndexDefinition::new("i", "", &[field.into()], None).expect("valid");
        for (index, version) in [(on("-/a"), 5), (on("time(/a)"), 6), (pattern_index("i", "*/"), 6)]
        {
            let mut state = state();
            assert_eq!((state.create_index(&index), index.format_version()), (Ok(true), version));
            assert_eq!(ClusterState::from_json(&state.to_json()), Ok(state));
        }
    }

    #[test]
    fn only_indexes_that_share_a_key_count_towards_its_limit() {
        let mut state = state();
        for number in 0..35 {
            let index = pattern_index(&format!("i{number}"), &format!("t/*/{}/", number / 7));
            assert_eq!(state.create_index(&index), Ok(true));
        }
        for tenant in ["a", "b"] {
            assert_eq!(state.create_index(&index(tenant, &format!("t/{tenant}/"))), Ok(true));
        }

        let error = state.create_index(&pattern_index("more", "*/b/0/")).expect_err("rejected").0;
        assert!(error.contains("i0, i1, i2, i3, i4, i5, i6, b)"), "{error}");
        assert_eq!(state.create_index(&pattern_index("more", "*/c/0/")), Ok(true));
    }

    #[test]
    fn indexes_are_limited_for_each_key_and_in_total() {
        let mut state = state();
        for number in 0..INDEXES_MAX {
            let prefix = format!("{}/", number / INDEXES_PER_KEY_MAX);
            assert_eq!(state.create_index(&index(&format!("i{number}"), &prefix)), Ok(true));
        }
        assert!(state.create_index(&index("more", "x")).expect_err("rejected").0.contains("of 64"));

        assert!(state.drop_index("i0"));
        for prefix in ["", "1/", "1/x"] {
            assert!(
                state
                    .create_index(&index("more", prefix))
                    .expect_err("rejected")
                    .0
                    .contains("most 8")
            );
        }
        assert_eq!(state.create_index(&index("more", "0")), Ok(true));
    }
}
