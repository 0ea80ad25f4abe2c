//! Measures the keys and bytes of each folder in a node's replicas, with bounded work.
//!
//! * `survey`: counts or estimates a key range of one replica.
//! * `work`: the limits on work and time.
//! * `report`: the results, which add up across replicas and nodes.
//!
//! `router/usage.rs` combines the reports of the nodes.

mod report;
mod survey;
#[cfg(test)]
mod tests;
mod work;

use kvstore_core::error::Result;
use kvstore_core::types::{ShardId, beyond_prefix};
use kvstore_storage::engine::{KeyRange, Reader};

pub use self::report::{Folder, REPORT_BYTES_MAX, Size, UsageReport};
use self::survey::Survey;
use self::work::{Allowance, SEEK_WORK, scan_work};
use super::ReadHandle;
use crate::state_machine::record::document_key;

/// Selects the folders to measure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsageQuery {
    pub(crate) prefix: String,
    /// The ASCII character that ends a folder's name.
    pub(crate) delimiter: u8,
    /// If not empty, the report lists only these folders, in this order, up to the work limit.
    pub(crate) candidates: Vec<Vec<u8>>,
}

impl UsageQuery {
    /// Runs the query on local replicas. Performs blocking I/O.
    pub(crate) fn run(&self, handles: &[(ShardId, ReadHandle)]) -> Result<UsageReport> {
        let engines: Vec<_> = handles.iter().map(|(_, handle)| handle.0.state().engine()).collect();
        let readers: Vec<_> = engines.iter().map(|engine| engine.as_ref() as &dyn Reader).collect();
        self.measure(&readers, Allowance::of_request())
    }

    fn measure(&self, readers: &[&dyn Reader], mut allowance: Allowance) -> Result<UsageReport> {
        if self.candidates.is_empty() {
            return self.survey(readers, self.prefix.as_bytes(), &mut allowance);
        }

        // The shares form a harmonic series, because the first candidates are the largest.
        let mut report = UsageReport::default();
        for (rank, name) in (1..).zip(&self.candidates) {
            let mut share = allowance.share(1, 5 * rank);
            let size = self.survey(readers, name, &mut share)?.total();
            report.folders.push(Folder::new(name, size));

            allowance.spend(share.spent());
            if allowance.is_exhausted() {
                break;
            }
        }
        Ok(report)
    }

    /// Measures the keys that start with `prefix`, and divides the allowance by the replicas' sizes.
    fn survey(
        &self,
        readers: &[&dyn Reader],
        prefix: &[u8],
        allowance: &mut Allowance,
    ) -> Result<UsageReport> {
        let start = document_key(prefix);
        let end = rows_end(prefix);

        let mut costs = vec![SEEK_WORK; readers.len()];
        for (cost, reader) in costs.iter_mut().zip(readers) {
            if reader.has_size_statistics() {
                let rows = KeyRange::new(&start, Some(&end));
                *cost += scan_work(reader.approximate_uncompressed_size(rows)?);
                allowance.spend(SEEK_WORK);
            }
        }

        // The largest replica gets an extra share. Equal shares of 256 replicas would be too small
        // to isolate a folder in any of them.
        let largest = (0..costs.len()).max_by_key(|index| costs[*index]).unwrap_or(0);
        let mut cost_left: u64 = costs.iter().sum();
        let mut report = UsageReport::default();
        for index in (largest..costs.len()).chain(0..largest) {
            let cost = costs[index];
            let extra = if index == largest { cost_left / 3 } else { 0 };
            let mut share = allowance.share(cost + extra, cost_left + extra);
            report.merge(Survey::new(readers[index], self, &mut share).run(&start, &end, cost)?);

            allowance.spend(share.spent());
            cost_left -= cost;
        }

        report.compact();
        Ok(report)
    }

    /// Returns the folder of a document's row, or `None` for a key directly below the prefix.
    fn folder_of<'r>(&self, row: &'r [u8]) -> Option<&'r [u8]> {
        let key = row.get(1..)?;
        let name = key.get(self.prefix.len()..)?.iter().position(|byte| *byte == self.delimiter)?;
        Some(&key[..=self.prefix.len() + name])
    }
}

/// Returns the exclusive end of the rows whose keys start with `prefix`.
fn rows_end(prefix: &[u8]) -> Vec<u8> {
    beyond_prefix(&document_key(prefix)).expect("a document's row does not start with 0xff")
}
