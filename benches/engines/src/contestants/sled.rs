//! sled 0.34, with its defaults, the common memory budget and no compression.
//!
//! sled is less durable than the other engines, for both synced and unsynced writes. An unflushed
//! write stays in a process buffer for up to 500 ms instead of reaching the page cache, and a flush
//! uses `sync_file_range`, which is weaker than fdatasync.

use std::path::Path;

use sled::{Batch, Config, Db, IVec, Mode};

use super::{Budget, Class, Contestant, Outcome};

pub struct Sled {
    db: Db,
}

impl Sled {
    pub fn open(directory: &Path, budget: Budget) -> Outcome<Self> {
        let bytes = (budget.cache_bytes + budget.memtable_bytes) as u64;
        let config = Config::new().path(directory).cache_capacity(bytes).mode(Mode::HighThroughput);
        Ok(Self { db: config.open()? })
    }

    fn finish(&self, class: Class) -> Outcome<()> {
        if class == Class::Synced {
            self.db.flush()?;
        }
        Ok(())
    }

    fn walk(
        pairs: impl Iterator<Item = sled::Result<(IVec, IVec)>>,
        limit: u64,
        visit: &mut dyn FnMut(&[u8], &[u8]),
    ) -> Outcome<u64> {
        let mut count = 0;
        for pair in pairs.take(usize::try_from(limit)?) {
            let (key, value) = pair?;
            visit(&key, &value);
            count += 1;
        }
        Ok(count)
    }
}

impl Contestant for Sled {
    fn put(&self, key: &[u8], value: &[u8], class: Class) -> Outcome<()> {
        self.db.insert(key, value)?;
        self.finish(class)
    }

    fn put_batch(&self, pairs: &[(Vec<u8>, Vec<u8>)], class: Class) -> Outcome<()> {
        let mut batch = Batch::default();
        for (key, value) in pairs {
            batch.insert(key.as_slice(), value.as_slice());
        }
        self.db.apply_batch(batch)?;
        self.finish(class)
    }

    fn delete(&self, key: &[u8], class: Class) -> Outcome<()> {
        self.db.remove(key)?;
        self.finish(class)
    }

    fn get(&self, key: &[u8], visit: &mut dyn FnMut(&[u8])) -> Outcome<bool> {
        let found = self.db.get(key)?;
        if let Some(value) = &found {
            visit(value);
        }
        Ok(found.is_some())
    }

    fn scan(&self, start: &[u8], limit: u64, visit: &mut dyn FnMut(&[u8], &[u8])) -> Outcome<u64> {
        Self::walk(self.db.range(start..), limit, visit)
    }

    fn scan_reverse(&self, limit: u64, visit: &mut dyn FnMut(&[u8], &[u8])) -> Outcome<u64> {
        Self::walk(self.db.iter().rev(), limit, visit)
    }

    fn settle(&self) -> Outcome<()> {
        self.db.flush()?;
        Ok(())
    }
}
