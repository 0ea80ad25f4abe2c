//! Parses callgrind's output files, which must be written without name compression. The format is
//! specified in the Valgrind manual, under "Callgrind Format Specification".

use std::cmp::Reverse;
use std::collections::HashMap;

use crate::Outcome;

/// Prefixes of the mimalloc functions that allocate.
const ALLOCATOR_ENTRIES: [&str; 4] = ["mi_malloc", "mi_zalloc", "mi_calloc", "mi_realloc"];

/// The counts of one or more callgrind files.
#[derive(Debug, Default)]
pub struct Profile {
    /// Instructions by function, excluding callees.
    pub functions: HashMap<String, u64>,
    pub allocations: u64,
}

impl Profile {
    /// Adds the counts of one file.
    pub fn add(&mut self, text: &str) -> Outcome<()> {
        if !text.contains("\nevents: Ir\n") || !text.contains("\ntotals:") {
            return Err("the callgrind output is incomplete, or has unexpected events".into());
        }

        let mut function = "";
        let mut callee = "";
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            if let Some(name) = line.strip_prefix("fn=") {
                function = without_suffix(name);
            } else if let Some(name) = line.strip_prefix("cfn=") {
                callee = name;
            } else if let Some(call) = line.strip_prefix("calls=") {
                if is_allocation(function, callee) {
                    self.allocations += column(call, 0)?;
                }
                // The next line has the call's inclusive cost, which the callee also lists.
                lines.next();
            } else if line.starts_with(|first: char| matches!(first, '0'..='9' | '+' | '-' | '*')) {
                *self.functions.entry(function.to_owned()).or_default() += column(line, 1)?;
            }
        }
        Ok(())
    }

    /// Lists the instructions per request by function, most expensive first.
    pub fn listing(&self, requests: usize) -> String {
        let mut functions: Vec<_> = self.functions.iter().collect();
        functions.sort_unstable_by_key(|(name, count)| (Reverse(**count), *name));
        let line = |(name, count): (&String, &u64)| {
            format!("{:10.0} {name}", *count as f64 / requests as f64)
        };
        functions.into_iter().map(line).collect::<Vec<_>>().join("\n") + "\n"
    }

    pub fn instructions(&self) -> u64 {
        self.functions.values().sum()
    }
}

/// True if the call enters the allocator from outside, so that a `realloc` that calls `malloc`
/// counts once.
fn is_allocation(caller: &str, callee: &str) -> bool {
    let is_internal = caller.trim_start_matches('_').starts_with("mi_");
    !is_internal && ALLOCATOR_ENTRIES.iter().any(|entry| callee.starts_with(entry))
}

/// Removes the suffix that link-time optimisation adds, because it differs between builds.
fn without_suffix(name: &str) -> &str {
    name.split_once(".llvm.").map_or(name, |(name, _)| name)
}

/// Parses a number of a line. callgrind omits trailing zeros.
fn column(line: &str, index: usize) -> Outcome<u64> {
    let text = line.split_ascii_whitespace().nth(index).unwrap_or("0");
    text.parse().map_err(|error| format!("invalid callgrind line `{line}`: {error}").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "\
version: 1
events: Ir
summary: 160

fn=put.llvm.123
0 100
cfn=mi_realloc_aligned
calls=3 0
* 50
cfn=mi_free
calls=9 0
0 5
+2 10

fn=mi_realloc_aligned
0 20
cfn=mi_malloc_aligned
calls=3 0
0 30

fn=mi_malloc_aligned
0 30

totals: 160
";

    #[test]
    fn calls_and_nested_allocations_count_once() {
        let mut profile = Profile::default();
        profile.add(FILE).expect("valid");
        assert_eq!(profile.instructions(), 160);
        assert_eq!(profile.functions["put"], 110);
        assert_eq!(profile.allocations, 3);

        profile.add(FILE).expect("valid");
        assert_eq!(profile.instructions(), 320);
        assert_eq!(profile.listing(2).lines().next(), Some("       110 put"));
    }

    #[test]
    fn truncated_and_malformed_files_are_rejected() {
        for text in ["", &FILE[..100], &FILE.replace("0 100", "0 x"), &FILE.replace("Ir", "Dr")] {
            assert!(Profile::default().add(text).is_err(), "{text}");
        }
    }
}
