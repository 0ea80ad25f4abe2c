//! Runs the fuzz targets on their seed corpus, using [`seeds`](super::seeds).

mod samples;

use super::TARGETS;
use super::seeds::{run_mutations, run_seeds};

#[test]
fn every_seed_of_every_target_is_refused_or_read() {
    run_seeds(&TARGETS);
}

#[test]
fn every_mutation_of_a_seed_is_refused_or_read() {
    run_mutations(&TARGETS);
}
