//! Counts the bytes that `scan.rs` passes over, and tests that no operation rescans nested text.

use std::cell::Cell;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::{Field, FieldTest, Limits, Patch, Pointer, Test, add, project};

thread_local! {
    static SCANNED: Cell<usize> = const { Cell::new(0) };
}

pub(crate) fn record(bytes: usize) {
    SCANNED.set(SCANNED.get() + bytes);
}

/// Runs `work`, which returns the bytes that its caller charges for it.
fn check(what: &str, work: impl FnOnce() -> usize) {
    SCANNED.set(0);
    let charged = work();
    let scanned = SCANNED.get();
    assert!(scanned <= 3 * charged, "{what}: scanned {scanned} bytes, but charged {charged}");
}

/// Returns a small or large value inside `levels` objects.
fn value(random: &mut SmallRng, levels: usize) -> String {
    let shapes = [
        ("[", "1,", "1]"),
        ("[", "{},", "2]"),
        ("[", " ", "]"),
        ("{", r#""a":[1],"#, r#""a":1}"#),
        (r#"{"a":["#, " ", "1]}"),
        (r#"{"a":[1."#, "0", "0]}"),
        ("\"", r"\n", "\""),
    ];
    let (open, item, close) = shapes.choose(random).expect("a shape");
    let items = item.repeat(*[0, 2_000, 2_001].choose(random).expect("a count"));
    format!("{}{open}{items}{close}{}", r#"{"a":"#.repeat(levels), "}".repeat(levels))
}

#[test]
fn scanned_bytes_are_proportional_to_the_charge() {
    let only = std::env::var("KVSTORE_SIM_SEED").ok().map(|seed| seed.parse().expect("a seed"));
    for seed in only.map_or(0..200, |seed: u64| seed..seed + 1) {
        println!("KVSTORE_SIM_SEED={seed}");
        let mut random = SmallRng::seed_from_u64(seed);
        let levels = random.random_range(0..120);
        let steps = random.random_range(0..=levels);
        let document = value(&mut random, levels).into_bytes();
        let operand = value(&mut random, levels - steps);
        let path = "/a".repeat(steps);
        let pointer = Pointer::parse(&path).expect("a pointer");
        let limits = Limits { document_bytes: 1 << 20 };

        for test in (1..=u8::MAX).map_while(Test::from_code) {
            let operand = if matches!(test, Test::Exists | Test::Missing) { "" } else { &operand };
            check("field test", || {
                let test = FieldTest::new(pointer.clone(), test, operand).expect("a test");
                test.matches(Some(&document));
                document.len() + operand.len()
            });
        }
        check("projection", || {
            drop(project(&document, std::slice::from_ref(&pointer), usize::MAX));
            document.len()
        });
        check("hashed key", || {
            Field::from(pointer.clone()).push_hashed_key(Some(&document), &mut Vec::new());
            document.len()
        });
        check("add", || {
            drop(add(&document, &pointer, 1, limits));
            document.len()
        });

        let patches = ["add", "remove", "replace", "move", "copy", "test"].map(|name| {
            let operation =
                format!(r#"{{"op":"{name}","path":"{path}","from":"{path}/a","value":{operand}}}"#);
            Patch::json_patch(&format!("[{operation},{operation}]"))
        });
        for patch in patches.into_iter().chain([Patch::merge(&operand)]).flatten() {
            check("patch", || {
                let (_, work) = patch.apply_metered(&document, limits);
                usize::try_from(work).expect("little work").max(document.len())
            });
        }
    }
}
