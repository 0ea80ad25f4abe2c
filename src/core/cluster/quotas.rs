//! Quotas and their catalog. A quota limits the bytes and keys of each of its *tenants*, and a tenant
//! is the set of keys with one prefix.

use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};
use serde::{Deserialize, Serialize};

use super::{KeyPattern, KeyScope};

/// Maximum number of quotas in a cluster.
pub const QUOTAS_MAX: usize = 256;

/// Maximum number of quotas with a pattern. Every write is matched against each of them.
const PATTERNS_MAX: usize = 8;

/// Maximum number of prefix quotas that contain the same key.
const NESTED_PREFIXES_MAX: usize = 4;

/// Maximum number of tenants that contain the same key.
pub const TENANTS_PER_KEY_MAX: usize = PATTERNS_MAX + NESTED_PREFIXES_MAX;

/// The limits of each tenant in a scope.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    /// The catalog generation that created the quota, so an id is never reused.
    pub id: u64,
    /// The tenants.
    pub scope: KeyScope,
    /// The limit on a tenant's bytes, including its index rows and key history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u64>,
    /// The limit on a tenant's number of keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_keys: Option<u64>,
}

/// All quotas of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaCatalog {
    /// Increases with every change. It is 0 if no quota was ever created.
    pub generation: u64,
    /// The patterns and then the prefixes, each ordered by their text.
    pub quotas: Vec<Quota>,
}

impl Quota {
    /// Maximum length of a prefix or a pattern.
    pub const SCOPE_BYTES_MAX: usize = 256;

    fn text(&self) -> &[u8] {
        self.scope.as_str().as_bytes()
    }

    /// Appends the binary encoding: id (varint), then `0` and the prefix (slice) or `1` and the
    /// pattern, and then each limit as `0`, or `1` and a varint.
    fn put(&self, buffer: &mut Vec<u8>) {
        put_varint(buffer, self.id);
        buffer.push((!self.scope.is_prefix()).into());
        match &self.scope {
            KeyScope::Prefix(prefix) => put_slice(buffer, prefix.as_bytes()),
            KeyScope::Pattern(pattern) => pattern.put(buffer),
        }

        for limit in [self.max_bytes, self.max_keys] {
            buffer.push(limit.is_some().into());
            if let Some(limit) = limit {
                put_varint(buffer, limit);
            }
        }
    }

    fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let id = cursor.varint()?;
        let scope = match cursor.u8()? {
            0 => KeyScope::Prefix(std::str::from_utf8(cursor.slice()?).ok()?.to_owned()),
            1 => KeyScope::Pattern(KeyPattern::read(cursor)?),
            _ => return None,
        };

        let mut limit = || match cursor.u8()? {
            0 => Some(None),
            1 => cursor.varint().map(Some),
            _ => None,
        };
        Some(Self { id, scope, max_bytes: limit()?, max_keys: limit()? })
    }
}

impl QuotaCatalog {
    /// True if no quota was ever created.
    pub const fn is_unused(&self) -> bool {
        self.generation == 0
    }

    /// Returns the quota with this id.
    pub fn get(&self, id: u64) -> Option<&Quota> {
        self.quotas.iter().find(|quota| quota.id == id)
    }

    /// Returns the quota that has exactly this scope.
    pub fn find(&self, scope: &KeyScope) -> Option<&Quota> {
        self.quotas.iter().find(|quota| quota.scope == *scope)
    }

    /// Returns the distinct tenants that contain `key`, each with its quota. A prefix quota replaces
    /// a pattern's quota for the same tenant.
    pub fn tenants<'c, 'k>(&'c self, key: &'k [u8]) -> impl Iterator<Item = (&'k [u8], &'c Quota)> {
        let (patterns, prefixes) = self.by_kind();
        let matched = patterns.iter().filter_map(move |quota| {
            let tenant = quota.scope.tenant(key)?;
            let is_replaced = prefixes.binary_search_by_key(&tenant, Quota::text).is_ok();
            (!is_replaced).then_some((tenant, quota))
        });
        matched.chain(prefixes_of(key, prefixes))
    }

    /// Returns the quota of the tenant that has exactly this prefix.
    pub fn quota_of(&self, tenant: &[u8]) -> Option<&Quota> {
        self.tenants(tenant).find(|(found, _)| found.len() == tenant.len()).map(|(_, quota)| quota)
    }

    /// True if the catalog is ordered and within its limits, and its ids are distinct generations.
    pub fn is_valid(&self) -> bool {
        let is_valid = |quota: &Quota| {
            (1..=self.generation).contains(&quota.id)
                && self.get(quota.id) == Some(quota)
                && quota.text().len() <= Quota::SCOPE_BYTES_MAX
                && quota.max_bytes.or(quota.max_keys).is_some()
        };

        self.quotas.is_sorted_by(|left, right| left.scope.sort_key() < right.scope.sort_key())
            && self.check_scopes().is_ok()
            && self.quotas.iter().all(is_valid)
    }

    /// Checks that the scopes fit together. The error is worded for the quota that was added last.
    pub(super) fn check_scopes(&self) -> Result<(), String> {
        let (patterns, prefixes) = self.by_kind();
        if self.quotas.len() > QUOTAS_MAX {
            return Err(format!(
                "the cluster already has the maximum of {QUOTAS_MAX} quotas; use a pattern for tenants that have the same limits"
            ));
        }
        if patterns.len() > PATTERNS_MAX {
            return Err(format!(
                "the cluster already has the maximum of {PATTERNS_MAX} quotas with a pattern; delete one first"
            ));
        }

        for (position, quota) in patterns.iter().enumerate() {
            let mut earlier = patterns[..position].iter().map(|it| &it.scope);
            if let Some(other) = earlier.find(|other| share_a_tenant(other, &quota.scope)) {
                return Err(format!(
                    "the patterns {:?} and {:?} can match the same prefix, but a tenant has only one quota; use a prefix quota for an exception",
                    other.as_str(),
                    quota.scope.as_str()
                ));
            }
        }

        let depth = |quota: &Quota| prefixes_of(quota.text(), prefixes).count();
        match prefixes.iter().find(|quota| depth(quota) > NESTED_PREFIXES_MAX) {
            Some(quota) => Err(format!(
                "the keys under {:?} would have {} prefix quotas, and at most {NESTED_PREFIXES_MAX} are allowed",
                quota.scope.as_str(),
                depth(quota)
            )),
            None => Ok(()),
        }
    }

    /// Appends the binary encoding: generation and number of quotas (varints), and the quotas.
    pub fn put(&self, buffer: &mut Vec<u8>) {
        put_varint(buffer, self.generation);
        put_varint(buffer, self.quotas.len() as u64);
        for quota in &self.quotas {
            quota.put(buffer);
        }
    }

    /// Reads what [`Self::put`] wrote. Returns `None` if it is malformed.
    pub fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let generation = cursor.varint()?;
        let quotas = (0..cursor.varint()?).map(|_| Quota::read(cursor));

        let catalog = Self { generation, quotas: quotas.collect::<Option<_>>()? };
        catalog.is_valid().then_some(catalog)
    }

    /// Returns the quotas with a pattern, and the quotas with a prefix.
    fn by_kind(&self) -> (&[Quota], &[Quota]) {
        self.quotas.split_at(self.quotas.iter().take_while(|it| !it.scope.is_prefix()).count())
    }
}

/// Returns those of the ordered `prefixes` with which `key` starts, longest first.
fn prefixes_of<'c, 'k>(
    mut key: &'k [u8],
    mut prefixes: &'c [Quota],
) -> impl Iterator<Item = (&'k [u8], &'c Quota)> {
    std::iter::from_fn(move || {
        loop {
            let end = prefixes.partition_point(|quota| quota.text() <= key);
            let (last, earlier) = prefixes[..end].split_last()?;
            prefixes = earlier;

            // An earlier prefix of the key is also a prefix of `last`, which sorts between them.
            let shared = key.iter().zip(last.text()).take_while(|(a, b)| a == b).count();
            key = &key[..shared];
            if shared == last.text().len() {
                return Some((key, last));
            }
        }
    })
}

/// True if both scopes are patterns, and some prefix matches both in full.
fn share_a_tenant(left: &KeyScope, right: &KeyScope) -> bool {
    let (KeyScope::Pattern(left), KeyScope::Pattern(right)) = (left, right) else {
        return false;
    };
    left.delimiter() == right.delimiter()
        && left.segments() == right.segments()
        && left.overlaps(right)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    fn catalog(prefixes: BTreeSet<String>) -> QuotaCatalog {
        let patterns = ["*/", "a/*/"].map(|text| KeyPattern::new(text, "").expect("valid"));
        let scopes = patterns.map(KeyScope::Pattern).into_iter();
        let scopes = scopes.chain(prefixes.into_iter().map(KeyScope::Prefix));
        let quota = |(scope, id)| Quota { id, scope, max_bytes: Some(id << 9), max_keys: None };
        QuotaCatalog { generation: 99, quotas: scopes.zip(1..).map(quota).collect() }
    }

    proptest! {
        #[test]
        fn lookup_matches_a_linear_search(
            prefixes in btree_set("[ab/]{0,3}", 0..12),
            keys in vec("[ab/]{0,6}", 8),
        ) {
            let catalog = catalog(prefixes);
            for key in keys.iter().map(String::as_bytes) {
                // The prefixes come last, so they replace the patterns.
                let all = catalog.quotas.iter().filter_map(|it| Some((it.scope.tenant(key)?, it)));
                let expected: BTreeMap<_, _> = all.collect();

                prop_assert_eq!(catalog.tenants(key).count(), expected.len());
                prop_assert_eq!(catalog.quota_of(key), expected.get(key).copied());
                prop_assert_eq!(catalog.tenants(key).collect::<BTreeMap<_, _>>(), expected);
            }
        }

        #[test]
        fn encoding_round_trips_and_detects_truncation(
            prefixes in btree_set("[ab/]{0,3}", 0..4),
            cut: prop::sample::Index,
        ) {
            let catalog = catalog(prefixes);
            let mut bytes = Vec::new();
            catalog.put(&mut bytes);

            prop_assert_eq!(QuotaCatalog::read(&mut Cursor::new(&bytes)), Some(catalog));
            bytes.truncate(cut.index(bytes.len()));
            prop_assert_eq!(QuotaCatalog::read(&mut Cursor::new(&bytes)), None);
        }
    }
}
