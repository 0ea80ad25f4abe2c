//! Tests the results and the cost of query plans. Costs are counts from `explain`, never times.
//!
//! | file | purpose |
//! |---|---|
//! | `model` | the results that a query must have |
//! | `totals` | the totals that an aggregation must have |
//! | `ideal` | the cost of the best plan, given complete knowledge of the data |
//! | `generator` | random documents, indexes and queries |
//! | `store` | a node, and the model's copy of its documents |
//! | `seeded`, `workloads`, `edges`, `times`, `advice` | the tests |

mod advice;
mod edges;
mod generator;
mod ideal;
mod model;
mod seeded;
mod store;
mod times;
mod totals;
mod workloads;

/// Returns the seeds to run: `KVSTORE_TEST_SEED`, or `KVSTORE_TEST_SEEDS` random seeds, or `pinned`.
fn seeds(pinned: u64) -> impl Iterator<Item = u64> {
    let seeds = match (setting("KVSTORE_TEST_SEED"), setting("KVSTORE_TEST_SEEDS")) {
        (Some(seed), _) => vec![seed],
        (None, Some(count)) => (0..count).map(|_| rand::random()).collect(),
        (None, None) => vec![pinned],
    };
    seeds.into_iter().inspect(|seed| println!("KVSTORE_TEST_SEED={seed}"))
}

/// Multiplies a number of documents by `KVSTORE_TEST_LOAD`.
fn scaled(documents: usize) -> usize {
    documents * usize::try_from(setting("KVSTORE_TEST_LOAD").unwrap_or(1)).expect("a small factor")
}

fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}")))
}
