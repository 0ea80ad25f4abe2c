//! Verifies a shard's secondary indexes against its documents, for the consistency check.
//!
//! Comparing replicas cannot find a fault on a single node, or a bug that all replicas share. The
//! audit therefore derives the rows that each complete index must have from the documents, and compares
//! them with the stored rows. The two sets are visited in different orders, so each is summarized by
//! an additive multiset hash. That needs one scan, no lookups and constant memory for each index,
//! but does not identify the faulty row.

use std::collections::BTreeMap;

use kvstore_storage::engine::EntryRef;
use kvstore_storage::util::time::Timestamp;
use xxhash_rust::xxh3::Xxh3;

use super::rows::{self, CATALOG, END, ENTRY, ShardCatalog, ShardIndex};
use crate::state_machine::record::{DOCUMENT, StoredDocument};

/// The name of a fault that belongs to no index. An index name cannot contain parentheses.
const UNKNOWN_INDEX: &str = "(unknown)";

/// The remedy for a malformed catalog, which no index command repairs.
const RESTORE_REMEDY: &str = "back up the cluster, and restore the backup into a new cluster";

/// An index that does not match the documents of its shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IndexFault {
    /// The name of the index.
    pub(crate) name: String,
    /// What is wrong, and how to repair it.
    pub(crate) description: String,
}

/// An order-independent hash of a set of rows.
#[derive(Debug, Default, PartialEq, Eq)]
struct RowSetHash {
    rows: u64,
    sum: u128,
}

impl RowSetHash {
    fn add(&mut self, row: EntryRef<'_>) {
        let mut hash = Xxh3::new();
        hash.update(&row.expires_at.map_or(u64::MAX, Timestamp::as_millis).to_le_bytes());
        hash.update(&(row.key.len() as u64).to_le_bytes());
        hash.update(row.key);
        hash.update(row.value);

        self.rows += 1;
        self.sum = self.sum.wrapping_add(hash.digest128());
    }
}

/// An index with the hashes of the rows that it has and that it must have.
struct AuditedIndex {
    index: ShardIndex,
    stored: RowSetHash,
    expected: RowSetHash,
}

impl AuditedIndex {
    /// Compares the hashes. An index that is being built or upgraded is incomplete, and has no fault.
    fn fault(&self) -> Option<IndexFault> {
        if !self.index.is_backfilled() || self.stored == self.expected {
            return None;
        }

        let name = self.index.definition.name().to_owned();
        let difference = if self.stored.rows == self.expected.rows {
            "some rows differ".to_owned()
        } else {
            format!("expected {} rows, found {}", self.expected.rows, self.stored.rows)
        };
        let description = format!(
            "index {name} does not match the documents ({difference}); to rebuild it, run `kvstore index drop {name}` and then `{}`",
            self.index.definition.create_command()
        );
        Some(IndexFault { name, description })
    }
}

/// The state of an audit. It must see all rows of one view in key order, because it relies on the
/// catalog preceding the index rows and the documents.
#[derive(Default)]
pub(crate) struct IndexAudit {
    /// The indexes of the catalog, by id.
    indexes: BTreeMap<u64, AuditedIndex>,
    has_malformed_catalog: bool,
    /// The number of index rows whose id is not in the catalog.
    unknown_rows: u64,
}

impl IndexAudit {
    /// Audits all rows of `engine`.
    #[cfg(test)]
    pub(crate) fn of(engine: &dyn kvstore_storage::engine::Reader) -> Vec<IndexFault> {
        use kvstore_storage::engine::{Direction, KeyRange};

        let mut audit = Self::default();
        let mut rows = engine.scan(KeyRange::ALL, Direction::Forward).expect("readable");
        while let Some(row) = rows.next().expect("readable") {
            audit.visit(row);
        }
        audit.faults()
    }

    /// Accounts for the next row of the view. Returns the number of bytes that were parsed or derived
    /// from the row, which is 0 unless the row is a document that an index covers.
    pub(crate) fn visit(&mut self, row: EntryRef<'_>) -> u64 {
        if let Some(key) = row.key.strip_prefix(&[DOCUMENT]) {
            return self.visit_document(key, row);
        }

        if row.key == CATALOG {
            self.visit_catalog(row.value);
        } else if (&ENTRY[..]..&END[..]).contains(&row.key) {
            match rows::id_of(row.key).and_then(|id| self.indexes.get_mut(&id)) {
                Some(audited) => audited.stored.add(row),
                None => self.unknown_rows += 1,
            }
        }
        0
    }

    fn visit_catalog(&mut self, value: &[u8]) {
        let Some(catalog) = ShardCatalog::decode(value) else {
            self.has_malformed_catalog = true;
            return;
        };

        for index in catalog.indexes {
            let stored = RowSetHash::default();
            let expected = RowSetHash::default();
            self.indexes.insert(index.id, AuditedIndex { index, stored, expected });
        }
    }

    fn visit_document(&mut self, key: &[u8], document: EntryRef<'_>) -> u64 {
        if self.indexes.is_empty() {
            return 0;
        }
        let json = StoredDocument::decode(document.value).and_then(|stored| stored.json_text());

        let mut bytes = 0;
        for audited in self.indexes.values_mut().filter(|audited| audited.index.is_backfilled()) {
            let Some(index_rows) = audited.index.rows_of(key, json) else { continue };
            bytes += json.map_or(0, <[u8]>::len);
            for (key, value) in &index_rows {
                bytes += key.len() + value.len();
                audited.expected.add(EntryRef { key, value, ..document });
            }
        }
        bytes as u64
    }

    /// Returns the faults, at most one for each index and one for all other rows. The audit must have
    /// seen all rows.
    pub(crate) fn faults(&self) -> Vec<IndexFault> {
        let unknown = |description| IndexFault { name: UNKNOWN_INDEX.to_owned(), description };
        if self.has_malformed_catalog {
            return vec![unknown(format!("the index catalog is malformed; {RESTORE_REMEDY}"))];
        }

        let mut faults: Vec<_> = self.indexes.values().filter_map(AuditedIndex::fault).collect();
        if self.unknown_rows > 0 {
            faults.push(unknown(format!(
                "index rows that belong to no index: {}; dropping any index removes them, so create a temporary index and drop it",
                self.unknown_rows
            )));
        }
        faults
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvstore_core::cluster::IndexDefinition;
    use kvstore_core::types::{Value, Version};

    use super::*;
    use crate::state_machine::record::{document_key, document_row};

    /// The value and the expiry time of each row.
    type Rows = BTreeMap<Vec<u8>, (Vec<u8>, Option<Timestamp>)>;

    /// Returns the rows of a correct shard with two indexes. `by-age` has id 1 and the given cursor.
    fn shard(cursor: Option<&[u8]>) -> Rows {
        let index = |id, name: &str, field: &str, cursor: Option<&[u8]>| {
            let definition = IndexDefinition::new(name, "user/", &[field.to_owned()], None);
            let definition = Arc::new(definition.expect("it is valid"));
            ShardIndex {
                id,
                definition,
                cursor: cursor.map(<[u8]>::to_vec),
                documents: 0,
                format: rows::IndexFormat::Version5,
            }
        };
        let indexes = vec![index(1, "by-age", "/age", cursor), index(2, "by-name", "/name", None)];
        let catalog = ShardCatalog { generation: 2, indexes };

        let mut rows = Rows::from([(CATALOG.to_vec(), (catalog.encode(), None))]);
        for (key, value, expires_at) in [
            ("other", Value::Json("1".into()), None),
            ("user/a", Value::Json(r#"{"age":9,"name":"x"}"#.into()), None),
            ("user/b", Value::Json(r#"{"age":7}"#.into()), Some(Timestamp::from_millis(9))),
            ("user/c", Value::Raw(r#"{"age":8}"#.into()), None),
        ] {
            let json = matches!(value, Value::Json(_)).then(|| &value.bytes()[..]);
            for index in &catalog.indexes {
                for (key, value) in index.rows_of(key.as_bytes(), json).into_iter().flatten() {
                    rows.insert(key.to_vec(), (value, expires_at));
                }
            }
            let document = document_row(&value, Version(1), None);
            rows.insert(document_key(key.as_bytes()).to_vec(), (document, expires_at));
        }
        rows
    }

    fn audit(rows: &Rows) -> Vec<IndexFault> {
        let mut audit = IndexAudit::default();
        for (key, (value, expires_at)) in rows {
            audit.visit(EntryRef { key, value, expires_at: *expires_at });
        }
        audit.faults()
    }

    #[test]
    fn every_altered_row_is_attributed_to_its_index() {
        let correct = shard(None);
        assert_eq!(audit(&correct), []);

        let keys: Vec<_> = correct.keys().filter(|key| rows::id_of(key) == Some(1)).collect();
        assert_eq!(keys.len(), 6);
        for key in keys {
            let (value, expires_at) = correct[key].clone();
            let other_key = [key, &b"x"[..]].concat();
            let other_value = [&value, &b"x"[..]].concat();
            let other_time = Some(Timestamp::from_millis(10));

            for (replacements, difference) in [
                (vec![], "expected 6 rows, found 5"),
                (vec![(key, &value, expires_at), (&other_key, &value, None)], "found 7"),
                (vec![(&other_key, &value, expires_at)], "some rows differ"),
                (vec![(key, &other_value, expires_at)], "some rows differ"),
                (vec![(key, &value, other_time)], "some rows differ"),
            ] {
                let mut rows = correct.clone();
                rows.remove(key);
                for (key, value, expires_at) in replacements {
                    rows.insert(key.clone(), (value.clone(), expires_at));
                }

                let [IndexFault { name, description }] = &audit(&rows)[..] else {
                    panic!("expected one fault for {key:?} ({difference}): {:?}", audit(&rows));
                };
                let rebuild = "`kvstore index drop by-age` and then `kvstore index create by-age --prefix user/ --fields age`";
                assert_eq!(name, "by-age");
                assert!(description.contains(difference), "{description}");
                assert!(description.ends_with(rebuild), "{description}");
            }
        }
    }

    #[test]
    fn index_that_is_being_built_may_be_incomplete() {
        let mut rows = shard(Some(b"user/b"));
        rows.retain(|key, _| rows::id_of(key) != Some(1) || key.ends_with(b"a"));
        assert_eq!(audit(&rows), []);
    }

    #[test]
    fn rows_without_an_index_and_a_malformed_catalog_are_faults() {
        let described = |rows: &Rows, text: &str| {
            let faults = audit(rows);
            assert!(faults.len() == 1 && faults[0].description.contains(text), "{faults:?}");
        };

        let mut rows = shard(None);
        rows.insert(rows::row_prefix(ENTRY, 3).to_vec(), (Vec::new(), None));
        rows.insert(rows::REVERSE.to_vec(), (Vec::new(), None));
        described(&rows, "belong to no index: 2");

        rows.remove(&CATALOG[..]);
        described(&rows, "belong to no index: 14");

        rows.insert(CATALOG.to_vec(), (vec![0xff], None));
        described(&rows, "catalog is malformed");
    }
}
