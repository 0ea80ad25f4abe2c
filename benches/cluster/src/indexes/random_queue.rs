//! A priority queue whose entries have random keys. Finished entries leave dead index rows between
//! the live ones, unlike in a FIFO queue, where the dead rows form one run.

use std::time::{Duration, Instant};

use crate::Outcome;
use crate::documents::Row;
use crate::job::Job;
use crate::keys::Random;
use crate::proto::kvstore::v1::QueryRequest;
use crate::store::{Query, Store, equal};
use crate::workloads::{begin, check, report};

/// Each priority has one digit, so documents sort as text in the order of their priorities.
const PRIORITIES: u64 = 10;

/// Adds the entries at `job.positions` in batches. Polls each batch and marks it as done.
pub async fn run(job: &Job) -> Outcome<()> {
    let mut store = Store::open(job, 1).await?.pop().expect("one caller is connected");

    let start = begin();
    let mut query_time = Duration::ZERO;
    for first in job.positions.clone().step_by(job.batch as usize) {
        let open = batch(job, first, "open");
        store.insert(open.clone()).await?;

        let poll_start = Instant::now();
        let mut found = store.select(poll(job)).await?;
        query_time += poll_start.elapsed();

        if !found.is_sorted_by_key(|(_, document)| document) {
            return Err("a poll is not ordered by priority".into());
        }
        // PostgreSQL returns ties in any order.
        found.sort_unstable();
        check(&found, &open)?;

        store.replace(batch(job, first, "done")).await?;
    }
    report(job.positions.end - job.positions.start, start.elapsed(), query_time)
}

/// Returns the batch that starts at the position `first`, in key order.
fn batch(job: &Job, first: u64, status: &str) -> Vec<Row> {
    let entry = |position| {
        let mut random = Random::new(position);
        let key = format!("{}{:016x}", job.documents.prefix, random.next());
        let priority = random.below(PRIORITIES);
        (key, format!(r#"{{"status": "{status}", "priority": {priority}}}"#))
    };

    let end = job.positions.end.min(first + u64::from(job.batch));
    let mut rows: Vec<Row> = (first..end).map(entry).collect();
    rows.sort_unstable();
    rows
}

fn poll(job: &Job) -> Query<'static> {
    let request = QueryRequest {
        prefix: job.documents.prefix.clone(),
        filter: vec![equal("/status", "open")],
        order_by: Some("/priority".into()),
        limit: Some(job.batch),
        ..Default::default()
    };
    Query { request, statement: "poll", parameters: Vec::new() }
}
