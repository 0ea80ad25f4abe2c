//! Changes to the catalog of quotas. The leader of each shard follows this catalog.

use super::{ClusterState, TransitionError, refuse};
use crate::cluster::{KeyScope, Quota, QuotaCatalog};

/// The quotas of a [`ClusterState`].
impl ClusterState {
    /// Returns the catalog of quotas.
    pub fn quotas(&self) -> &QuotaCatalog {
        &self.quotas
    }

    /// Creates the quota of `scope`, or replaces its limits. Returns true if it was created.
    ///
    /// # Errors
    ///
    /// Fails if two patterns share a tenant, or at a limit.
    pub fn set_quota(
        &mut self,
        scope: &KeyScope,
        max_bytes: Option<u64>,
        max_keys: Option<u64>,
    ) -> Result<bool, TransitionError> {
        let mut catalog = self.quotas.clone();
        catalog.generation += 1;
        let id = catalog.find(scope).map_or(catalog.generation, |existing| existing.id);
        let quota = Quota { id, scope: scope.clone(), max_bytes, max_keys };

        let position =
            catalog.quotas.binary_search_by_key(&scope.sort_key(), |it| it.scope.sort_key());
        match position {
            Ok(position) if catalog.quotas[position] == quota => return Ok(false),
            Ok(position) => catalog.quotas[position] = quota,
            Err(position) => catalog.quotas.insert(position, quota),
        }

        catalog.check_scopes().map_err(TransitionError)?;
        if !catalog.is_valid() {
            let most = Quota::SCOPE_BYTES_MAX;
            return refuse(format!("a quota needs a limit, and a scope of at most {most} bytes"));
        }
        self.quotas = catalog;
        Ok(position.is_err())
    }

    /// Removes the quota of `scope`. Returns false if there is none.
    pub fn delete_quota(&mut self, scope: &KeyScope) -> bool {
        if self.quotas.find(scope).is_none() {
            return false;
        }

        self.quotas.quotas.retain(|quota| quota.scope != *scope);
        self.quotas.generation += 1;
        true
    }

    /// Replaces the catalog with a shard's if that is newer, which happens only if the shard's data
    /// comes from another cluster, as after a recovery.
    pub fn adopt_quotas(&mut self, catalog: &QuotaCatalog) {
        if catalog.generation > self.quotas.generation && catalog.is_valid() {
            self.quotas = catalog.clone();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{KeyPattern, QUOTAS_MAX, Settings};

    fn state() -> ClusterState {
        ClusterState { version: 7, ..ClusterState::empty(Vec::new(), 2, Settings::default()) }
    }

    fn scope(text: &str) -> KeyScope {
        let prefix = |_| KeyScope::Prefix(text.to_owned());
        KeyPattern::new(text, "").map_or_else(prefix, KeyScope::Pattern)
    }

    fn set(state: &mut ClusterState, text: &str, keys: u64) -> Result<bool, String> {
        state.set_quota(&scope(text), None, Some(keys)).map_err(|error| error.0)
    }

    #[test]
    fn quota_keeps_its_id_until_it_is_deleted() {
        let mut state = state();
        assert!(!String::from_utf8_lossy(&state.to_json()).contains("quotas"));
        for (keys, created) in [(1, true), (1, false), (2, false)] {
            assert_eq!(set(&mut state, "t/*/", keys), Ok(created));
        }
        let old = state.quotas().clone();
        assert_eq!((old.generation, old.quotas[0].id), (2, 1));

        assert!(state.delete_quota(&scope("t/*/")) && !state.delete_quota(&scope("t/*/")));
        state.adopt_quotas(&old);
        assert_eq!(set(&mut state, "t/*/", 1), Ok(true));
        assert_eq!(state.quotas().quotas[0].id, 4);
        assert_eq!(ClusterState::from_json(&state.to_json()), Ok(state));
    }

    #[test]
    fn scopes_are_limited_and_unambiguous() {
        let mut state = state();
        let mut check = |accepted: Vec<String>, rejected: &str, cause: &str| {
            for text in accepted {
                assert_eq!(set(&mut state, &text, 1), Ok(true));
            }
            let error = set(&mut state, rejected, 1).expect_err(cause);
            assert!(error.contains(cause) && state.quotas().is_valid(), "{error}");
        };

        check(vec!["t/*/".into(), "t/*/x/".into()], "*/a/", "the same prefix");
        check((0..6).map(|it| format!("{it}/*/")).collect(), "u/*/", "maximum of 8");
        check((1..5).map(|it| "a".repeat(it)).collect(), "", "5 prefix quotas");
        check((12..QUOTAS_MAX).map(|it| format!("{it}/")).collect(), "b", "maximum of 256");
    }
}
