//! The sizes of the folders below a prefix, in bounded memory.

use std::cmp::Ordering;
use std::collections::BTreeSet;

/// The memory of a report's folders after a compaction. Between compactions, it can double.
pub const REPORT_BYTES_MAX: usize = 1 << 20;

/// The minimum number of candidates, because the first round ranks the folders only roughly.
const CANDIDATES_MIN: usize = 32;

/// The size of a set of keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    pub keys: u64,
    /// The bytes of the keys and their values, before compression.
    pub bytes: u64,
    pub is_estimate: bool,
}

impl Size {
    pub(super) const fn add(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.is_estimate |= other.is_estimate;
    }

    const fn without(self, other: Self) -> Self {
        Self {
            keys: self.keys.saturating_sub(other.keys),
            bytes: self.bytes.saturating_sub(other.bytes),
            is_estimate: self.is_estimate || other.is_estimate,
        }
    }
}

/// The keys that share a prefix which ends with the delimiter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Folder {
    pub prefix: Vec<u8>,
    pub size: Size,
    /// The most bytes that were found in one shard.
    pub(crate) peak_bytes: u64,
}

impl Folder {
    pub(super) fn new(prefix: &[u8], size: Size) -> Self {
        Self { prefix: prefix.to_vec(), size, peak_bytes: 0 }
    }

    pub(super) const fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.prefix.len()
    }
}

/// Divides the keys below a prefix into three disjoint parts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UsageReport {
    pub folders: Vec<Folder>,
    /// The keys that are in no folder.
    pub direct: Size,
    /// The remaining keys. Until the report is corrected, some may belong to the listed folders.
    pub other: Size,
}

impl UsageReport {
    /// Returns the size of all keys.
    pub fn total(&self) -> Size {
        let mut total = self.direct;
        total.add(self.other);
        for folder in &self.folders {
            total.add(folder.size);
        }
        total
    }

    /// Adds the report of other shards. A folder can be listed twice until the next compaction.
    pub(crate) fn merge(&mut self, report: Self) {
        self.direct.add(report.direct);
        self.other.add(report.other);
        self.folders.extend(report.folders);

        if self.folders.iter().map(Folder::memory_bytes).sum::<usize>() > 2 * REPORT_BYTES_MAX {
            self.compact();
        }
    }

    /// Lists each folder once, by descending bytes, and as many as fit into [`REPORT_BYTES_MAX`].
    pub(crate) fn compact(&mut self) {
        sort(&mut self.folders, by_prefix);
        self.folders.dedup_by(|next, kept| {
            let is_same = next.prefix == kept.prefix;
            if is_same {
                kept.size.add(next.size);
                kept.peak_bytes = kept.peak_bytes.max(next.peak_bytes);
            }
            is_same
        });
        sort(&mut self.folders, |a, b| b.size.bytes.cmp(&a.size.bytes));

        let mut bytes = 0;
        let excess = self.folders.iter().position(|folder| {
            bytes += folder.memory_bytes();
            bytes > REPORT_BYTES_MAX
        });
        self.truncate(excess.unwrap_or(usize::MAX));
    }

    /// Moves all but the first `limit` folders to `other`.
    fn truncate(&mut self, limit: usize) {
        for folder in self.folders.drain(limit.min(self.folders.len())..) {
            self.other.add(folder.size);
        }
    }

    /// Keeps the `limit` largest folders of a compacted report, except those with only dead rows.
    pub(crate) fn keep_largest(&mut self, limit: usize) {
        self.truncate(limit.min(self.folders.partition_point(|folder| folder.size.bytes > 0)));
    }

    /// Returns the folders of a compacted report that may be among the `limit` largest, the most
    /// likely first. Returns none if the sizes of all folders are complete.
    pub(crate) fn candidates(&self, limit: usize) -> Vec<Vec<u8>> {
        if self.other == Size::default() && !self.direct.is_estimate {
            return Vec::new();
        }

        // The sums alone would favor a small folder that all shards have isolated over a large
        // folder that only one shard has.
        let mut by_peak = self.folders.clone();
        sort(&mut by_peak, |a, b| b.peak_bytes.cmp(&a.peak_bytes));

        let mut seen = BTreeSet::new();
        let ranked = self.folders.iter().zip(&by_peak).take(limit.max(CANDIDATES_MIN));
        let prefixes = ranked.flat_map(|(a, b)| [&a.prefix[..], &b.prefix[..]]);
        prefixes.filter(|prefix| seen.insert(*prefix)).map(<[u8]>::to_vec).collect()
    }

    /// Replaces the folders with the candidates that all of the `reports` have measured.
    pub(crate) fn correct(&mut self, reports: &[Self]) {
        let mut partial = std::mem::take(&mut self.folders);
        sort(&mut partial, by_prefix);

        // A node that served no shard lists no candidates.
        let lists = reports.iter().map(|report| &report.folders).filter(|list| !list.is_empty());
        let lists: Vec<_> = lists.collect();
        for index in 0..lists.iter().map(|list| list.len()).min().unwrap_or(0) {
            let mut folder = Folder::new(&lists[0][index].prefix, Size::default());
            for list in &lists {
                folder.size.add(list[index].size);
            }

            let position = partial.binary_search_by(|it| by_prefix(it, &folder));
            let known = position.map_or_default(|at| std::mem::take(&mut partial[at].size));
            self.other = self.other.without(folder.size.without(known));
            self.folders.push(folder);
        }

        for folder in partial {
            self.other.add(folder.size);
        }
        self.compact();
    }
}

fn by_prefix(a: &Folder, b: &Folder) -> Ordering {
    a.prefix.cmp(&b.prefix)
}

/// Takes a function pointer, so that the sort is compiled once.
fn sort(folders: &mut [Folder], order: fn(&Folder, &Folder) -> Ordering) {
    folders.sort_by(order);
}
