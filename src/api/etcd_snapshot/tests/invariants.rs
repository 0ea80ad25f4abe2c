//! The properties that the reader has for any input. The fuzz target includes this file too.

use std::collections::BTreeMap;

use super::{Change, Snapshot};

/// Checks that `data` is either rejected immediately, or completely readable and consistent.
pub(crate) fn check(data: &[u8]) {
    let Ok(snapshot) = Snapshot::from_bytes(data.to_vec().into()) else { return };

    let mut replayed = BTreeMap::new();
    for change in snapshot.changes() {
        match change.expect("validated") {
            Change::Put(record) => replayed.insert(record.key.clone(), record),
            Change::Delete { key, .. } => replayed.remove(&key),
        };
    }
    assert!(replayed.values().all(|record| record.mod_revision <= snapshot.revision()));

    let keys = snapshot.keys(&std::env::temp_dir()).expect("validated");
    assert!(keys.map(|record| record.expect("validated")).eq(replayed.into_values()));
}
