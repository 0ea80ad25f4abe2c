//! The interface that every benchmarked engine implements.

/// The result of a benchmark operation. Any error ends the benchmark.
pub type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The durability of a write when the call returns. Engines are compared only at the same
/// durability level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// The write is in the OS page cache, so it survives `kill -9` but not a power loss.
    PageCache,
    /// On stable storage.
    Synced,
}

impl Class {
    pub const fn name(self) -> &'static str {
        match self {
            Self::PageCache => "page cache",
            Self::Synced => "synced",
        }
    }
}

/// The memory that every engine gets.
#[derive(Debug, Clone, Copy)]
pub struct Budget {
    pub cache_bytes: usize,
    pub memtable_bytes: usize,
}

/// An open database, shared between threads.
pub trait Contestant: Send + Sync {
    fn put(&self, key: &[u8], value: &[u8], class: Class) -> Outcome<()>;

    /// Writes several pairs atomically.
    fn put_batch(&self, pairs: &[(Vec<u8>, Vec<u8>)], class: Class) -> Outcome<()>;

    fn delete(&self, key: &[u8], class: Class) -> Outcome<()>;

    /// Passes the value of `key` to `visit`, with as few copies as the engine allows. Returns false
    /// if the key does not exist.
    fn get(&self, key: &[u8], visit: &mut dyn FnMut(&[u8])) -> Outcome<bool>;

    /// Passes up to `limit` pairs to `visit`, in ascending order starting at `start`. Returns the
    /// number of pairs.
    fn scan(&self, start: &[u8], limit: u64, visit: &mut dyn FnMut(&[u8], &[u8])) -> Outcome<u64>;

    /// Like [`Self::scan`], but descends from the last key.
    fn scan_reverse(&self, limit: u64, visit: &mut dyn FnMut(&[u8], &[u8])) -> Outcome<u64>;

    /// Flushes all writes and fully compacts the database.
    fn settle(&self) -> Outcome<()>;
}
