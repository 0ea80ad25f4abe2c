//! The workloads of the index benchmark. A failed request or a wrong result fails the job.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::task::JoinSet;

use crate::Outcome;
use crate::documents::{Row, email, status};
use crate::job::Job;
use crate::keys::Random;
use crate::orders::Orders;
use crate::store::{Store, TOP};
use crate::{plans, random_queue};

/// A request that every caller repeats for the duration of the job.
#[derive(Clone, Copy)]
enum Request {
    Lookup,
    Top,
    Put,
}

/// Generates the document at a position.
type Generator = fn(&Job, u64) -> Row;

/// Shared by the callers of a timed workload.
#[derive(Default)]
struct Progress {
    completed: AtomicU64,
    is_over: AtomicBool,
}

pub async fn run(job: Arc<Job>) -> Outcome<()> {
    match job.workload.as_str() {
        "load" => load(&job, |job, position| job.documents.row(position)).await,
        "load_orders" => load(&job, |job, position| Orders::of(job).row(position)).await,
        "lookup" => timed(&job, Request::Lookup).await,
        "top" => timed(&job, Request::Top).await,
        "put" => timed(&job, Request::Put).await,
        "queue" => queue(&job).await,
        "random_queue" => random_queue::run(&job).await,
        _ => plans::run(&job).await,
    }
}

/// Stores the documents in batches.
async fn load(job: &Arc<Job>, row: Generator) -> Outcome<()> {
    let stores = Store::open(job, job.callers).await?;
    let next = Arc::new(AtomicU64::new(job.positions.start));

    let start = begin();
    let mut callers = JoinSet::new();
    for store in stores {
        callers.spawn(insert_batches(store, Arc::clone(job), Arc::clone(&next), row));
    }
    join(callers).await?;
    report(job.positions.end - job.positions.start, start.elapsed(), Duration::ZERO)
}

async fn insert_batches(
    mut store: Store,
    job: Arc<Job>,
    next: Arc<AtomicU64>,
    row: Generator,
) -> Outcome<()> {
    let batch = u64::from(job.batch);
    loop {
        let start = next.fetch_add(batch, Ordering::Relaxed);
        if start >= job.positions.end {
            return Ok(());
        }
        let positions = start..job.positions.end.min(start + batch);
        store.insert(positions.map(|position| row(&job, position)).collect()).await?;
    }
}

/// Counts the requests that complete between the warm-up and the end of the job.
async fn timed(job: &Arc<Job>, request: Request) -> Outcome<()> {
    let progress = Arc::new(Progress::default());
    let mut seeds = Random::new(job.seed);
    let mut callers = JoinSet::new();
    for store in Store::open(job, job.callers).await? {
        callers.spawn(repeat(store, request, Arc::clone(job), Arc::clone(&progress), seeds.next()));
    }

    tokio::time::sleep(job.warm_up).await;
    let start = begin();
    progress.completed.store(0, Ordering::Relaxed);
    tokio::time::sleep(job.duration).await;
    report(progress.completed.load(Ordering::Relaxed), start.elapsed(), Duration::ZERO)?;

    progress.is_over.store(true, Ordering::Relaxed);
    join(callers).await
}

async fn repeat(
    mut store: Store,
    request: Request,
    job: Arc<Job>,
    progress: Arc<Progress>,
    seed: u64,
) -> Outcome<()> {
    let documents = &job.documents;
    let newest_open = newest_open(&job);
    let mut random = Random::new(seed);

    while !progress.is_over.load(Ordering::Relaxed) {
        let position = job.positions.start + random.below(job.positions.end - job.positions.start);
        match request {
            Request::Lookup => {
                let found = store.lookup(documents, &email(position)).await?;
                check(&found, &[documents.row(position)])?;
            }
            Request::Top => check(&store.newest_open(documents).await?, &newest_open)?,
            Request::Put => {
                // A new `created` changes every indexed field, which is the most work for an index.
                let text = documents.text(random.below(1 << 40));
                store.put(documents.key(position), text).await?;
            }
        }
        progress.completed.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

fn newest_open(job: &Job) -> Vec<Row> {
    let open = job.positions.clone().rev().filter(|position| status(*position) == "open");
    open.take(TOP as usize).map(|position| job.documents.row(position)).collect()
}

/// Takes and deletes the entries at `job.positions`. A producer appends as many entries at the same
/// time, so that the queue keeps its length and queries race with writes.
async fn queue(job: &Job) -> Outcome<()> {
    let mut stores = Store::open(job, 2).await?;
    let mut consumer = stores.pop().expect("two callers are connected");
    let mut producer = stores.pop().expect("two callers are connected");

    let start = begin();
    let mut query_time = Duration::ZERO;
    let mut head = job.positions.start;
    while head < job.positions.end {
        let next = head + u64::from(job.batch);
        let tail = job.documents.rows(head + job.backlog..next + job.backlog);
        let (taken, appended) = tokio::join!(take(&mut consumer, job, head), producer.insert(tail));
        query_time += taken?;
        appended?;
        head = next;
    }
    report(head - job.positions.start, start.elapsed(), query_time)
}

/// Reads and deletes the entries from position `head`. Returns the duration of the query.
async fn take(consumer: &mut Store, job: &Job, head: u64) -> Outcome<Duration> {
    let start = Instant::now();
    let found = consumer.head(job).await?;
    let query_time = start.elapsed();

    check(&found, &job.documents.rows(head..head + u64::from(job.batch)))?;
    let keys: Vec<String> = found.into_iter().map(|(key, _)| key).collect();
    consumer.delete(keys).await?;
    Ok(query_time)
}

pub fn check(found: &[Row], expected: &[Row]) -> Outcome<()> {
    if found == expected {
        return Ok(());
    }
    let difference = found.iter().zip(expected).find(|(found, expected)| found != expected);
    let counts = format!("{} documents, expected {}", found.len(), expected.len());
    Err(format!("wrong result: {counts}; first difference: {difference:?}").into())
}

async fn join(mut callers: JoinSet<Outcome<()>>) -> Outcome<()> {
    while let Some(outcome) = callers.join_next().await {
        outcome??;
    }
    Ok(())
}

/// Announces the start of the measurement.
pub fn begin() -> Instant {
    println!("measuring");
    Instant::now()
}

/// Prints the result, and blocks all callers until standard input closes.
pub fn report(operations: u64, elapsed: Duration, query_time: Duration) -> Outcome<()> {
    let seconds = elapsed.as_secs_f64();
    let query_seconds = query_time.as_secs_f64();
    let result =
        json!({"operations": operations, "seconds": seconds, "query_seconds": query_seconds});
    println!("{result}");

    std::io::stdin().read_line(&mut String::new())?;
    Ok(())
}
