//! The fuzz target for the files of restore points.

use super::format::PointName;
use crate::shard::export::ExportedRow;
use crate::util::coding::Cursor;

/// Fuzzes the decoders of file names, and of the rows of a segment.
pub fn restore_point(data: &[u8]) {
    let path = String::from_utf8_lossy(data);
    if let Some((cluster, name)) = PointName::of_path(&path) {
        assert_eq!(name.path(cluster), path);
        assert_eq!(PointName::of_segment_path(&path), None);
    }

    let mut cursor = Cursor::new(data);
    while let Some(row) = ExportedRow::read(&mut cursor) {
        let mut encoded = Vec::new();
        row.put(&mut encoded);
        assert_eq!(ExportedRow::read(&mut Cursor::new(&encoded)), Some(row));
    }
}

#[cfg(test)]
mod tests {
    use kvstore_storage::fuzzing::Target;
    use kvstore_storage::fuzzing::seeds::{run_mutations, run_seeds};

    #[test]
    fn seeds_and_mutations_are_handled() {
        let targets: &[(&str, Target)] = &[("restore_point", super::restore_point)];
        run_seeds(targets);
        run_mutations(targets);
    }
}
