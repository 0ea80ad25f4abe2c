//! Tools for tests that compare a charge with the work done.

use std::ops::Range;

use kvstore_json::{FieldTest, Pointer, Test};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

/// Returns the seed in `KVSTORE_SIM_SEED`, or else the first `count` seeds.
pub fn seeds(count: u64) -> Range<u64> {
    let only = std::env::var("KVSTORE_SIM_SEED").ok().map(|seed| seed.parse().expect("a seed"));
    only.map_or(0..count, |seed: u64| seed..seed + 1)
}

/// Wraps `value` in `levels` objects, each with the single member `a`.
pub(crate) fn nested(levels: usize, value: &str) -> String {
    format!("{}{value}{}", r#"{"a":"#.repeat(levels), "}".repeat(levels))
}

/// Returns about 32 KB of JSON that is expensive to parse, inside `levels` objects.
pub fn expensive_document(random: &mut StdRng, levels: usize) -> String {
    let shapes = [
        ("[", "1,", "1]"),
        ("[", r#"{"a":1},"#, "1]"),
        ("{", r#""\u0062":1,"#, r#""a":1}"#),
        ("\"", r"x\n", "\""),
        ("1e", "9", ""),
    ];
    let (open, item, close) = shapes.choose(random).expect("a shape");
    nested(levels, &format!("{open}{}{close}", item.repeat(32_000 / item.len())))
}

/// Returns a test of any kind, with a small operand, for an [`expensive_document`].
pub fn field_test(random: &mut StdRng, levels: usize) -> FieldTest {
    let tests: Vec<_> = (1..=u8::MAX).map_while(Test::from_code).collect();
    let test = *tests.choose(random).expect("a test");
    let steps = if random.random() { 0 } else { levels };
    let pointer = Pointer::parse(&"/a".repeat(steps)).expect("a pointer");

    let value = ["{}", "[1]", "1", r#""x""#].choose(random).expect("a value");
    let operand = match test {
        Test::Exists | Test::Missing => String::new(),
        _ => nested(levels - steps, value),
    };
    FieldTest::new(pointer, test, &operand).expect("an operand")
}
