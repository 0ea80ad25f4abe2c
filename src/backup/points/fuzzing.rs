//! The fuzz target for the files of restore points.

use kvstore_db::shard::export::ExportedRow;
use kvstore_storage::util::coding::Cursor;

use super::clocks::PointClocks;
use super::format::{PointManifest, PointName};

/// Fuzzes the decoders of file names, manifests, and the rows of a segment.
pub fn restore_point(data: &[u8]) {
    let path = String::from_utf8_lossy(data);
    if let Some((cluster, name)) = PointName::of_path(&path) {
        assert_eq!(name.path(cluster), path);
        assert_eq!(PointName::of_segment_path(&path), None);
    }

    if let Ok(point) = serde_json::from_slice::<PointManifest>(data)
        && let Some(clocks) = PointClocks::new(&point.switches, &point.shards)
    {
        for shard in point.switches.iter().flat_map(|switch| switch.sources.ids()) {
            assert!(clocks.lives_ms(shard.0, "a/b/c", point.name.time_ms).is_some());
        }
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
