//! Property tests on seeded random documents.

use std::fs;

use kvstore_json::{Test, select};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use crate::differential::check;
use crate::{holds, op, patch, pointer};

struct Generator(SmallRng);

fn cases(count: u64) -> impl Iterator<Item = Generator> {
    (0..count).map(|seed| Generator(SmallRng::seed_from_u64(seed)))
}

impl Generator {
    fn below(&mut self, bound: usize) -> usize {
        self.0.random_range(0..bound)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn space(&mut self) -> &'static str {
        self.pick(&["", "", " ", "\r\n\t"])
    }

    fn value(&mut self, levels: usize) -> String {
        let value = match self.below(if levels == 0 { 2 } else { 7 }) {
            0 => self.pick(&["null", "null", "true", "false", "0", "-17"]).to_owned(),
            1 => {
                let longest = self.pick(&[2, 10, 80, 700]);
                let ending = self.pick(&["", r"\\", r#"\"]"#, r#"\\\",{"#, "é#"]);
                format!("\"{}{ending}\"", "x".repeat(self.below(longest)))
            }
            2 | 3 => {
                let elements: Vec<_> = (0..self.below(6)).map(|_| self.value(levels - 1)).collect();
                format!("[{}{}]", elements.join(","), self.space())
            }
            _ => {
                let members: Vec<_> = (0..self.below(5)).map(|_| self.member(levels - 1)).collect();
                format!("{{{}{}}}", members.join(","), self.space())
            }
        };
        format!("{}{value}{}", self.space(), self.space())
    }

    fn member(&mut self, levels: usize) -> String {
        let name = self.pick(&["a", r"\u0061", "ab", r"a\u0062", "", "0", "-", "~/"]);
        format!("{}\"{name}\"{}:{}", self.space(), self.space(), self.value(levels))
    }

    /// Returns a pointer that usually exists in `value`.
    fn path(&mut self, value: &Value) -> String {
        let (token, child) = match value {
            Value::Array(elements) if !elements.is_empty() && self.below(5) > 0 => {
                let index = self.below(elements.len());
                (index.to_string(), &elements[index])
            }
            Value::Object(members) if !members.is_empty() && self.below(5) > 0 => {
                let (name, child) = self.pick(&members.iter().collect::<Vec<_>>());
                (name.replace('~', "~0").replace('/', "~1"), child)
            }
            _ => return self.pick(&["", "", "", "", "/-", "/a", "/0", "/3"]).to_owned(),
        };
        format!("/{token}{}", self.path(child))
    }

    /// Returns a JSON Patch of which only the last operation may fail.
    fn patch(&mut self, mut value: Value) -> String {
        let mut operations = Vec::new();
        for remaining in (0..self.below(12)).rev() {
            let name = self.pick(&["add", "remove", "replace", "move", "copy", "test"]);
            let path = self.path(&value);
            let argument = match (name, value.pointer(&path)) {
                ("move" | "copy", _) => self.path(&value),
                ("test", Some(part)) if self.below(3) > 0 => part.to_string(),
                _ => self.value(1),
            };
            let operation = op(name, &path, &argument);
            let parsed = serde_json::from_str(&operation).expect("an operation");
            let mut next = value.clone();
            if json_patch::patch_unsafe(&mut next, &[parsed]).is_ok() || remaining == 0 {
                operations.push(operation);
                value = next;
            }
        }
        format!("[{}]", operations.join(","))
    }

    fn corrupt(&mut self, mut input: Vec<u8>) -> Vec<u8> {
        let at = self.below(input.len());
        let end = input.len().min(at + self.pick(&[0, 1, 1, 9]));
        input.splice(at..end, [self.pick(b"[]{}\"\\,:0-.eu |\x0c\xff")]);
        input
    }
}

#[test]
fn results_match_the_reference() {
    for mut random in cases(2_000) {
        let document = random.value(3);
        let value: Value = serde_json::from_str(&document).expect("JSON");
        for request in
            [random.path(&value), random.value(3), value.to_string(), random.patch(value)]
        {
            let input = format!("{document}|{request}").into_bytes();
            check(&input);
            check(&random.corrupt(input));
        }
    }
}

#[test]
fn fuzzing_seeds_and_their_mutations_pass() {
    let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/../../fuzz/corpus/json_patch");
    for file in fs::read_dir(corpus).expect("the corpus") {
        let seed = fs::read(file.expect("an entry").path()).expect("a seed");
        check(&seed);
        for mut random in cases(3_000) {
            check(&random.corrupt(seed.clone()));
        }
    }
}

#[test]
fn replace_changes_only_the_bytes_of_its_target() {
    for mut random in cases(2_000) {
        let document = random.value(3);
        let path = random.path(&serde_json::from_str(&document).expect("JSON"));
        let Some(part) = select(document.as_bytes(), &pointer(&path)) else { continue };
        let start = part.as_ptr().addr() - document.as_ptr().addr();
        let expected = format!("{}1.50{}", &document[..start], &document[start + part.len()..]);
        assert_eq!(patch(&document, &[op("replace", &path, "1.50")]), Ok(expected));
    }
}

#[test]
fn equality_of_similar_documents_matches_the_reference() {
    for mut random in cases(2_000) {
        let left = random.value(3);
        let value: Value = serde_json::from_str(&left).expect("JSON");
        let edit = op(random.pick(&["add", "replace"]), &random.path(&value), &random.value(0));
        let Ok(right) = patch(&left, &[edit]) else { continue };
        let other: Value = serde_json::from_str(&right).expect("JSON");
        assert_eq!(holds(&left, Test::Equal, &right), value == other, "{left} {right}");
        check(format!("{left}|{}", right.replace('x', "X")).as_bytes());

        // Only the last of several members with one name counts, in the longer and the shorter text.
        let repeated = format!(r#"{{"a":{left},"a":{right}}}"#);
        for padding in [String::new(), " ".repeat(repeated.len())] {
            let single = |member: &Value| format!(r#"{{"a":{padding}{member}}}"#);
            assert!(holds(&repeated, Test::Equal, &single(&other)), "{repeated}");
            assert_eq!(
                holds(&repeated, Test::Equal, &single(&value)),
                value == other,
                "{repeated}"
            );
        }
    }
}

#[test]
fn short_numbers_compare_like_floats() {
    for mut random in cases(10_000) {
        let [left, right] = [(); 2].map(|()| {
            let whole = random.pick(&["0", "-0", "1", "-1", "10", "-15", "150"]);
            let fraction = random.pick(&["", ".0", ".5", ".015", ".10"]);
            [whole, fraction, random.pick(&["", "e1", "E-1", "e+02", "e-2", "e9", "e-11"])].concat()
        });
        let [a, b] = [&left, &right].map(|text| text.parse::<f64>().expect("a number"));
        assert_eq!(holds(&left, Test::Less, &right), a < b, "{left} {right}");
        assert_eq!(holds(&left, Test::Equal, &right), a == b, "{left} {right}");
    }
}
