//! The calls that every engine of the benchmark takes.

/// The result of a step. Any failure ends the run.
pub type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The safety of a write when the call returns. Engines are compared within one class only.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// In the page cache: survives `kill -9`, not a power loss.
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

/// An open database. Threads share it.
pub trait Contestant: Send + Sync {
    fn put(&self, key: &[u8], value: &[u8], class: Class) -> Outcome<()>;

    /// Many puts as one atomic write.
    fn put_batch(&self, pairs: &[(Vec<u8>, Vec<u8>)], class: Class) -> Outcome<()>;

    fn delete(&self, key: &[u8], class: Class) -> Outcome<()>;

    /// Passes the value to `visit`, with as few copies as the engine allows. Returns false if there
    /// is none.
    fn get(&self, key: &[u8], visit: &mut dyn FnMut(&[u8])) -> Outcome<bool>;

    /// Passes up to `limit` pairs from `start` on to `visit`, upwards. Returns their number.
    fn scan(&self, start: &[u8], limit: u64, visit: &mut dyn FnMut(&[u8], &[u8])) -> Outcome<u64>;

    /// Does the same as [`Self::scan`], downwards from the last key.
    fn scan_reverse(&self, limit: u64, visit: &mut dyn FnMut(&[u8], &[u8])) -> Outcome<u64>;

    /// Waits until everything is in the engine's tables, and these are fully compacted.
    fn settle(&self) -> Outcome<()>;
}
