//! Tracks the tenants whose counter or mark has changed, so that a leader can report its usage
//! without scanning all tenants.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use crate::state_machine::record::RowKey;

/// Tracking stops beyond this size. Each tenant counts at least [`TENANT_BYTES_MIN`].
const BYTES_MAX: usize = 256 << 10;
const TENANT_BYTES_MIN: usize = 64;

/// Holds `None` while any tenant may have changed.
#[derive(Default)]
pub(super) struct TenantTracker(Mutex<Option<TenantSet>>);

#[derive(Default)]
struct TenantSet {
    prefixes: BTreeSet<String>,
    bytes: usize,
}

impl TenantTracker {
    /// Adds `tenants`, or all tenants for `None`. Their changes must be visible in the engine.
    pub(super) fn note(&self, tenants: Option<&[RowKey]>) {
        if tenants.is_some_and(<[RowKey]>::is_empty) {
            return;
        }

        let mut tracked = self.0.lock();
        *tracked = tracked.take().zip(tenants).and_then(|(set, tenants)| set.with(tenants));
    }

    pub(super) fn take(&self) -> Option<Vec<String>> {
        let set = self.0.lock().replace(TenantSet::default())?;
        Some(set.prefixes.into_iter().collect())
    }
}

impl TenantSet {
    fn with(mut self, tenants: &[RowKey]) -> Option<Self> {
        for tenant in tenants {
            let tenant = std::str::from_utf8(tenant).ok()?;
            if !self.prefixes.contains(tenant) {
                self.prefixes.insert(tenant.to_owned());
                self.bytes += tenant.len().max(TENANT_BYTES_MIN);
            }
            if self.bytes > BYTES_MAX {
                return None;
            }
        }
        Some(self)
    }
}
