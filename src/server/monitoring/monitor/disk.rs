//! Measures the data disk so that its utilization equals the `Use%` column of `df`.

use std::path::Path;

use kvstore_storage::util::fs::Space;
use rustix::fs::{StatVfs, statvfs};

/// Returns the space of the file system at `directory`. The total excludes reserved blocks (5 % by
/// default on ext4), because they are neither used nor available.
pub(super) fn usable_space(directory: &Path) -> Option<Space> {
    statvfs(directory).ok().as_ref().map(without_reserved_blocks)
}

fn without_reserved_blocks(stat: &StatVfs) -> Space {
    let used = stat.f_blocks.saturating_sub(stat.f_bfree).saturating_mul(stat.f_frsize);
    let available = stat.f_bavail.saturating_mul(stat.f_frsize);
    Space { total: used.saturating_add(available), available }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_blocks_do_not_count_as_used() {
        let mut stat = statvfs(".").expect("a file system");
        stat.f_frsize = 10;
        stat.f_blocks = 100;
        stat.f_bfree = 90;
        stat.f_bavail = 30;

        assert_eq!(without_reserved_blocks(&stat), Space { total: 400, available: 300 });
    }
}
