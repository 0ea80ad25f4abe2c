//! `kvstore bench`: a YCSB-style load generator that can also compare the store's throughput with
//! the maximum that its transport allows.
//!
//! * **Closed loop** (the default): a fixed number of operations is always in flight.
//! * **Open loop** (`--rate`): operations are due at fixed times, regardless of the server's
//!   speed. Latency is measured from the due time, which avoids coordinated omission
//!   (`schedule`).
//! * The client is lightweight (`wire`, `unary`, `session`, `rest`), so that the server is the
//!   bottleneck. It still validates every response, and counts an invalid one as an error.
//! * `--echo` runs the same load against a no-op endpoint on the same stack. Its rounds
//!   alternate with those of the real workload, so that both see the same noise. The report
//!   shows the ratio of the medians, and the spread over paired rounds. Similarly, `--secure`
//!   compares the load with and without TLS.
//! * The report also shows client and server CPU time per operation, which is more stable than
//!   throughput.
//!
//! Each client thread runs a few workers on a single-threaded runtime (`worker`). A worker,
//! also called a lane in the code, has a connection or connection pool, a key generator, a
//! schedule and a window of in-flight operations. Memory use is bounded by the windows, the
//! histograms and the preload batches.
//!
//! Keys are `bench` followed by a number, and remain in the store after the run.

mod args;
mod http2;
mod keys;
mod preload;
mod process;
mod report;
mod rest;
mod round;
mod schedule;
mod session;
mod tally;
mod unary;
mod wire;
mod worker;
mod workload;

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use tokio::signal::unix::{SignalKind, signal};

pub use self::args::{Args, Distribution, Output, Transport, Workload};
use self::args::{Plan, ServerAddresses};
use self::process::{OwnServer, ServerCpu};
use self::report::Report;
use self::round::{Bench, Contestant, RoundResult};

/// Why a benchmark could not run, or why its results are invalid.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The arguments are invalid or conflict with each other.
    #[error("{0}")]
    Usage(String),
    /// The server is unreachable, or failed during setup.
    #[error("{0}")]
    Server(String),
    /// The operating system could not provide a resource such as a thread, timer or socket.
    #[error("the operating system refused {what}: {source}")]
    System {
        /// The resource that was requested.
        what: &'static str,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// More operations failed than `--errors-max` allows. The report was printed.
    #[error("{errors} operations failed, but --errors-max allows only {max}")]
    TooManyErrors {
        /// The number of failed operations.
        errors: u64,
        /// The allowed number.
        max: u64,
    },
}

impl Error {
    /// True if the command line is wrong.
    pub const fn is_usage(&self) -> bool {
        matches!(self, Self::Usage(_))
    }
}

fn system(what: &'static str) -> impl Fn(std::io::Error) -> Error {
    move |source| Error::System { what, source }
}

/// Runs the benchmark, and writes the report to `out` when it has finished.
///
/// # Errors
///
/// Returns an [`enum@Error`] if the arguments are invalid, setup fails, or too many operations
/// fail.
pub fn run(args: &Args, out: &mut impl Write) -> Result<(), Error> {
    let mut plan = args.plan()?;
    let interrupt = Interrupt::watch()?;
    let own = plan
        .own_server
        .take()
        .map(|settings| OwnServer::start(&settings, plan.secure))
        .transpose()?;
    if let Some(own) = &own {
        interrupt.owned.store(own.pid(), Ordering::Relaxed);
        plan.addresses =
            ServerAddresses { grpc: vec![own.grpc.clone()], http: vec![own.http.clone()] };
        plan.security.clone_from(&own.security);
    }
    let pid = own.as_ref().map(OwnServer::pid).or(args.server_pid);
    let report = measure(&plan, pid.map(ServerCpu::new).transpose()?, &interrupt.stop)?;
    drop(own);
    let text = match args.output {
        Output::Text => report.to_text(),
        Output::Json => report.to_json(),
    };
    // Ignore write errors, such as a pipe closed by `head`.
    let _ = writeln!(out, "{text}");
    let errors = report.errors();
    if errors > args.errors_max {
        return Err(Error::TooManyErrors { errors, max: args.errors_max });
    }
    Ok(())
}

fn measure(plan: &Plan, server: Option<ServerCpu>, stop: &AtomicBool) -> Result<Report, Error> {
    let bench = Bench::new(plan, stop, server);
    if plan.preload {
        preload::run(plan, bench.messages(), stop)?;
    }
    let rivals: &[Contestant] = match (plan.echo, plan.secure) {
        (true, _) => &[Contestant::Product, Contestant::Echo],
        (_, true) => &[Contestant::Product, Contestant::Plain],
        _ => &[Contestant::Product],
    };
    if !plan.warmup.is_zero() {
        for &rival in rivals {
            bench.round(rival, plan.warmup, 0)?;
        }
    }
    let mut report = Report::new(plan);
    for round in 1..=plan.rounds {
        // Alternate whether the workload or its baseline runs first, so that drift in machine
        // performance favours neither.
        let mut measured: Vec<(Contestant, RoundResult)> = Vec::new();
        let order = rivals.iter().copied();
        let order: Vec<Contestant> =
            if round % 2 == 0 { order.rev().collect() } else { order.collect() };
        for rival in order {
            if !stop.load(Ordering::Relaxed) {
                measured.push((rival, bench.round(rival, plan.duration, round)?));
            }
        }
        report.add(measured);
        if stop.load(Ordering::Relaxed) {
            report.interrupted();
            break;
        }
    }
    Ok(report)
}

/// Handles Ctrl-C and SIGTERM. The first signal stops the run and reports the results so far. A
/// second signal exits the process immediately.
#[derive(Clone, Default)]
struct Interrupt {
    stop: Arc<AtomicBool>,
    /// The pid of a child server that must not outlive this process; 0 if there is none.
    owned: Arc<AtomicU32>,
}

impl Interrupt {
    fn watch() -> Result<Self, Error> {
        let interrupt = Self::default();
        let seen = interrupt.clone();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(system("an event loop"))?;
        let watch = move || {
            // If the handlers cannot be installed, the default action of terminating the process
            // remains.
            let _ = runtime.block_on(seen.signals());
        };
        let named = std::thread::Builder::new().name("interrupt".to_owned());
        named.spawn(watch).map_err(system("a thread"))?;
        Ok(interrupt)
    }

    async fn signals(&self) -> std::io::Result<()> {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        loop {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
            if self.stop.swap(true, Ordering::Relaxed) {
                process::signal(self.owned.load(Ordering::Relaxed), rustix::process::Signal::KILL);
                std::process::exit(130);
            }
        }
    }
}
