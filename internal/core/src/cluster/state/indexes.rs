//! Changes to the catalog of secondary indexes. The leader of each shard follows this catalog.

use std::sync::Arc;

use kvstore_json::Field;

use super::{ClusterState, TransitionError, refuse};
use crate::cluster::{
    Capability, INDEXES_MAX, INDEXES_PER_KEY_MAX, IndexCatalog, IndexDefinition, VersionGate as _,
};

#[doc(hidden)]
impl ClusterState {
    /// Returns the catalog of secondary indexes.
    pub const fn indexes(&self) -> &IndexCatalog {
        &self.indexes
    }

    /// Adds an index to the catalog. Returns false if the catalog already has it.
    ///
    /// # Errors
    ///
    /// Fails if the cluster version is too old, if another definition has the name, or at a limit.
    pub fn create_index(&mut self, definition: &IndexDefinition) -> Result<bool, TransitionError> {
        if !self.has_capability(Capability::Indexes) {
            return refuse(format!(
                "indexes need version {} of the cluster; run `kvstore cluster upgrade` to find nodes with an older release",
                Capability::Indexes.since()
            ));
        }

        if let Some(field) = self.unsupported_field(definition) {
            return refuse(format!(
                "the field {field} needs version {} of the cluster; run `kvstore cluster upgrade` to find nodes with an older release",
                Capability::FieldExpressions.since()
            ));
        }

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
        if catalog.generation > self.indexes.generation
            && self.has_capability(Capability::Indexes)
            && catalog.indexes.values().all(|it| self.unsupported_field(it).is_none())
        {
            self.indexes = catalog.clone();
        }
    }

    /// Returns a field of `definition` that some node may be unable to decode.
    fn unsupported_field<'a>(&self, definition: &'a IndexDefinition) -> Option<&'a Field> {
        let field = definition.expressions().iter().find(|field| !field.is_plain());
        field.filter(|_| !self.has_capability(Capability::FieldExpressions))
    }

    fn check_index_limits(&self, new: &IndexDefinition) -> Result<(), TransitionError> {
        if self.indexes.indexes.len() >= INDEXES_MAX {
            return refuse(format!(
                "the cluster already has the maximum of {INDEXES_MAX} indexes; drop one first"
            ));
        }

        // The most covered key is one of the prefixes, because overlapping prefixes are nested.
        let prefixes = self.indexes.indexes.values().map(|it| it.prefix()).chain([new.prefix()]);
        for key in prefixes.clone() {
            let covering = prefixes.clone().filter(|prefix| key.starts_with(prefix)).count();
            if covering > INDEXES_PER_KEY_MAX {
                return refuse(format!(
                    "{covering} indexes would cover the keys with the prefix {key:?}, but at most {INDEXES_PER_KEY_MAX} may; drop one, or use a longer prefix"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Settings;

    fn state(version: u32) -> ClusterState {
        ClusterState { version, ..ClusterState::empty(Vec::new(), 1, Settings::default()) }
    }

    fn index(name: &str, prefix: &str) -> IndexDefinition {
        IndexDefinition::new(name, prefix, &["/a".to_owned()], None).expect("valid")
    }

    #[test]
    fn creation_is_idempotent_and_ids_are_not_reused() {
        assert!(state(3).create_index(&index("a", "")).is_err());

        let mut state = state(4);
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

    #[test]
    fn field_expressions_need_version_5() {
        let descending = IndexDefinition::new("d", "", &["-/a".to_owned()], None).expect("valid");
        let mut new = state(5);
        assert_eq!(new.create_index(&descending), Ok(true));

        let mut old = state(4);
        assert!(old.create_index(&descending).expect_err("rejected").0.contains("version 5"));
        old.adopt_indexes(new.indexes());
        assert!(old.indexes().is_unused());
        assert_eq!(ClusterState::from_json(&new.to_json()), Ok(new));
    }

    #[test]
    fn indexes_are_limited_for_each_key_and_in_total() {
        let mut state = state(4);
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
