//! Replays the seed corpus in `fuzz/corpus/`, both unmodified and mutated. Called by the tests of
//! every crate that has fuzz targets.
//!
//! `KVSTORE_TEST_SEED` seeds the mutations, and `KVSTORE_TEST_MUTATIONS` sets the number of
//! mutations per target. `KVSTORE_TEST_WRITE_SEEDS=1` writes the tests' samples to the corpus.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::Target;

/// Default number of mutated inputs per target.
const MUTATIONS: u64 = 3_000;

/// Maximum size of a mutated input.
const BYTES_MAX: usize = 64 << 10;

/// Returns the directory that holds the seed inputs of the fuzz target `name`.
fn corpus(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus").join(name)
}

fn seeds(name: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let entries = std::fs::read_dir(corpus(name)).expect("a directory of seeds");
    let mut paths: Vec<_> = entries.map(|entry| entry.expect("readable").path()).collect();
    paths.sort();
    let read = |path: PathBuf| {
        let bytes = std::fs::read(&path).expect("readable");
        (path, bytes)
    };
    paths.into_iter().map(read).collect()
}

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// Runs the target, and prints the input if the target panics.
pub fn run(target: Target, bytes: &[u8], what: &str) {
    if catch_unwind(AssertUnwindSafe(|| target(bytes))).is_err() {
        let shown = &bytes[..bytes.len().min(2_000)];
        panic!("{what}: {} bytes {shown:02x?}", bytes.len());
    }
}

/// Runs a target on a valid sample. If `KVSTORE_TEST_WRITE_SEEDS` is set, also writes the sample
/// and a truncated copy to the corpus.
pub fn run_sample((name, target): (&str, Target), number: usize, bytes: &[u8]) {
    run(target, bytes, name);
    if std::env::var_os("KVSTORE_TEST_WRITE_SEEDS").is_some() {
        let directory = corpus(name);
        std::fs::create_dir_all(&directory).expect("a directory");
        let write = |name: String, bytes: &[u8]| {
            std::fs::write(directory.join(name), bytes).expect("written");
        };
        write(format!("sample-{number}"), bytes);
        write(format!("sample-{number}-cut"), &bytes[..bytes.len() * 2 / 3]);
    }
}

/// Runs each fuzz target in `targets` on all of its seed inputs.
pub fn run_seeds(targets: &[(&str, Target)]) {
    for &(name, target) in targets {
        let seeds = seeds(name);
        assert!(seeds.len() >= 2, "{name} has {} seeds", seeds.len());
        for (path, bytes) in seeds {
            run(target, &bytes, &path.display().to_string());
        }
    }
}

/// Runs each fuzz target in `targets` on random mutations of its seed inputs.
pub fn run_mutations(targets: &[(&str, Target)]) {
    let seed = number("KVSTORE_TEST_SEED", 1);
    for &(name, target) in targets {
        let seeds = seeds(name);
        for round in 0..number("KVSTORE_TEST_MUTATIONS", MUTATIONS) {
            let mut random = StdRng::seed_from_u64(seed.wrapping_mul(1 << 32) ^ round);
            let bytes = mutation(&seeds, &mut random);
            run(target, &bytes, &format!("{name}, KVSTORE_TEST_SEED={seed}, mutation {round}"));
        }
    }
}

/// Picks a random input from the seed corpus, and applies one to four mutations of the kinds that
/// libFuzzer uses most often.
fn mutation(seeds: &[(PathBuf, Vec<u8>)], random: &mut StdRng) -> Vec<u8> {
    let any = |random: &mut StdRng| seeds[random.random_range(0..seeds.len())].1.clone();
    let mut bytes = any(random);

    for _ in 0..random.random_range(1..5) {
        let end = bytes.len();
        let at = if end == 0 { 0 } else { random.random_range(0..end) };
        let upto = random.random_range(at..end + 1).min(at + 40);
        match random.random_range(0..8) {
            0 if end > 0 => bytes[at] ^= 1 << random.random_range(0..8),
            1 if end > 0 => bytes[at] = random.random(),
            2 => bytes.truncate(at),
            3 => drop(bytes.drain(at..upto)),
            4 => {
                let piece = bytes[at..upto].to_vec();
                bytes.splice(at..at, piece);
            }
            5 if at + 4 <= end => {
                let word = [0u32, 1, 0xff, 0x7fff_ffff, u32::MAX, 64, 4096];
                let word = word[random.random_range(0..word.len())];
                bytes[at..at + 4].copy_from_slice(&word.to_le_bytes());
            }
            6 => {
                let other = any(random);
                bytes.truncate(at);
                bytes.extend(other.iter().skip(at));
            }
            _ => bytes.insert(at, random.random()),
        }
        bytes.truncate(BYTES_MAX);
    }
    bytes
}
