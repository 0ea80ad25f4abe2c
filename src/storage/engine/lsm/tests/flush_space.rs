//! Tests of committed batches that do not fit on the disk.

use super::*;

#[test]
fn deletes_make_an_oversized_flush_fit() {
    for seed in 0..20 {
        let fs = SimFileSystem::new(seed);
        let open = |fs: &SimFileSystem| {
            let options = LsmOptions { log: false, ..simulated(seed) };
            let environment = LsmEnvironment::open(Arc::new(fs.clone()), DIRECTORY, options);
            environment.expect("opens").open("one").expect("opens")
        };
        let engine = open(&fs);
        let commit = |mut batch: WriteBatch| {
            batch.mark_committed();
            engine.write(&batch, Durability::None).expect("a committed batch is accepted");
        };
        commit(put(&[1, 0], b"old"));
        engine.flush().expect("there is space");
        let flushed = rows(&*engine);

        fs.set_capacity(fs.used() + (400 << 10));
        for number in 0..10 {
            let mut batch = put(&[1, number], &vec![number; 500 << 10]);
            if seed % 2 == 0 {
                batch.put(&[&[2, number]], &[&[number]], None);
            }
            commit(batch);
            assert!(matches!(engine.flush(), Err(Error::DiskFull { .. })), "seed {seed}");
        }
        assert_eq!(rows(&*open(&fs.restart(seed))), flushed, "seed {seed}");

        let mut deletes = put(&[1, 9], b"small");
        deletes.delete(&[&[1, 0]]);
        deletes.delete_range(&[1, 1], &[1, 9]);
        deletes.put(&[&[3]], &[b"new"], None);
        commit(deletes);
        let expected = rows(&*engine);
        engine.flush().expect("the live entries fit");

        assert_eq!(rows(&*engine), expected, "seed {seed}");
        assert_eq!(rows(&*open(&fs.restart(seed))), expected, "seed {seed}");
    }
}
