//! Tests of reads that must not wait for the disk, or must not fill the block cache. The simulated
//! file system has no page cache.

use super::*;
use crate::engine::Direction;
use crate::engine::testing::value;
use crate::util::blocking::without_disk;
use crate::util::caching::without_caching;

#[test]
fn read_without_the_disk_succeeds_only_from_memory() {
    let options = LsmOptions { threads: 0, ..LsmOptions::new(1) };
    let fs = Arc::new(SimFileSystem::new(1));
    let environment = LsmEnvironment::open(fs, DIRECTORY, options).expect("opens");
    let engine = environment.open("main").expect("opens");
    engine.write(&put(b"cold", b"1"), Durability::None).expect("writes");
    engine.flush().expect("flushes");
    engine.write(&put(b"hot", b"2"), Durability::None).expect("writes");

    let get = |key: &[u8]| without_disk(|| engine.get_with(key, &mut |_| {}).ok());
    let scan = || without_disk(|| engine.scan(KeyRange::ALL, Direction::Forward).is_ok());
    assert_eq!((get(b"hot"), get(b"cold"), scan()), (Some(Some(true)), None, None));
    assert!(engine.damage().is_none());

    assert_eq!(value(&*engine, b"cold"), Some(b"1".to_vec()));
    assert_eq!((get(b"cold"), scan()), (Some(Some(true)), Some(true)));
}

#[test]
fn read_without_caching_uses_cached_blocks_but_adds_none() {
    let options = LsmOptions { threads: 0, ..LsmOptions::new(1) };
    let fs = Arc::new(SimFileSystem::new(1));
    let environment = LsmEnvironment::open(fs, DIRECTORY, options).expect("opens");
    let engine = environment.open("main").expect("opens");
    engine.write(&put(b"key", b"1"), Durability::None).expect("writes");
    engine.flush().expect("flushes");

    let get = || engine.get(b"key").is_ok_and(|entry| entry.is_some());
    let scan = || {
        let rows = engine.scan(KeyRange::ALL, Direction::Forward);
        rows.is_ok_and(|mut rows| rows.next().is_ok_and(|row| row.is_some()))
    };
    assert!(without_caching(|| without_caching(get) && scan()));
    assert_eq!(without_disk(get), None, "the block was cached");

    assert!(scan());
    assert_eq!(without_disk(|| without_caching(|| get() && scan())), Some(true));
}
