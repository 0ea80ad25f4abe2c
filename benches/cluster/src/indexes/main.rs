//! The load generator of `benches/indexes.py`. It runs one workload against a kvstore node or a
//! PostgreSQL server, and checks every response.
//!
//! The only argument is a [`Job`] as JSON. The generator prints one line when the measurement
//! starts and a JSON result when it ends. It then keeps its connections open until its standard
//! input closes, so that the script can read the CPU time of PostgreSQL's backend processes.

mod documents;
mod job;
#[path = "../keys.rs"]
#[allow(dead_code, reason = "only the random number generator is shared")]
mod keys;
mod orders;
mod plans;
mod postgres;
#[allow(
    clippy::all,
    clippy::pedantic,
    clippy::allow_attributes_without_reason,
    dead_code,
    reason = "generated code"
)]
mod proto {
    tonic::include_proto!("proto");
}
mod random_queue;
mod store;
mod workloads;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use job::Job;

/// A result whose error is printed to the user.
pub type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Ends a job whose server has stopped responding.
const TIMEOUT: Duration = Duration::from_hours(1);

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Outcome<()> {
    let argument = std::env::args().nth(1).ok_or("expected a job; use benches/run indexes")?;
    let job = Arc::new(Job::parse(&argument)?);

    // One thread avoids synchronisation, which leaves more CPU for the server.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, workloads::run(job)).await })?
}
