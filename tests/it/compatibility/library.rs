//! Checks that programs written against the released library API still compile. This test includes
//! source files of the engine benchmark, which uses the API of release 0.1.0. If an API change
//! breaks the test, restore compatibility instead of adapting the benchmark.

#[allow(unreachable_pub, dead_code, reason = "it belongs to another package")]
#[path = "../../../benches/engines/src/contestants/contract.rs"]
mod contract;
#[allow(unreachable_pub, reason = "it belongs to another package")]
#[path = "../../../benches/engines/src/contestants/kvstore.rs"]
mod program;

#[allow(unused_imports, reason = "the benchmark of the log named these at that commit")]
use kvstore::wal::{Error, Kind, Level, Options, Owner, Wal};

use self::contract::{Budget, Class, Contestant, Outcome};

#[test]
fn benchmark_of_b71431e_stores_and_reads() -> Outcome<()> {
    let directory = tempfile::tempdir()?;
    let budget = Budget { cache_bytes: 1 << 20, memtable_bytes: 1 << 20 };
    let engine = program::Kvstore::open(directory.path(), budget)?;
    engine.put(b"a", b"1", Class::Synced)?;
    engine
        .put_batch(&[(b"b".into(), b"2".into()), (b"c".into(), b"3".into())], Class::PageCache)?;
    engine.delete(b"b", Class::PageCache)?;
    engine.settle()?;
    let mut seen = Vec::new();
    engine.get(b"c", &mut |value| seen.extend_from_slice(value))?;
    engine.scan(b"", 9, &mut |_, value| seen.extend_from_slice(value))?;
    engine.scan_reverse(9, &mut |key, _| seen.extend_from_slice(key))?;
    assert_eq!(seen, b"313ca");
    Ok(())
}
