//! `kvstore bench`: a load generator for honest measurements. It also shows the distance to the
//! limit of the transport itself.
//!
//! * **Closed loop** (the default): a fixed number of operations is always in flight.
//! * **Open loop** (`--rate`): operations are due at fixed times, whatever the server does. Latency
//!   counts from the due time, so a stall shows in every operation that it delays (`schedule`).
//! * The client is lean (`wire`, `unary`, `session`, `rest`), so that the measurement shows the
//!   server. It still checks every answer. A wrong answer counts as an error, not as an operation.
//! * `--echo` runs the same load against a no-op on the same stack. Its rounds alternate with the
//!   product's, so that both meet the same noise. The report has the ratio of medians, and the
//!   spread over the pairs of rounds. `--secure` compares with the same load without TLS.
//! * The report also has the CPU time for an operation, of this process and of the server. That
//!   figure is steadier than the rate.
//!
//! Each client thread has a single-threaded runtime and a few lanes (`worker`). A lane is a
//! connection, or a pool of them, with its own keys, schedule and window. The window, the
//! histograms and one batch of the preload bound the memory.
//!
//! Keys are `bench` and a number. They stay in the store afterwards.
//!
//! Callers: the command line.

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

use kvstore_config as config;
use kvstore_core::types;
use kvstore_net::net;

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use tokio::signal::unix::{SignalKind, signal};

pub use self::args::{Args, Distribution, Output, Transport, Workload};
use self::args::{Plan, ServerAddresses};
use self::process::{OwnServer, ServerCpu};
use self::report::Report;
use self::round::{Bench, Contestant, RoundResult};

/// The reason why there are no figures, or why they do not count.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The arguments contradict each other or ask for something impossible.
    #[error("{0}")]
    Usage(String),
    /// The server cannot be reached, or failed in the preparation.
    #[error("{0}")]
    Server(String),
    /// The operating system gives no threads, timers or sockets.
    #[error("the operating system refused {what}: {source}")]
    System {
        /// The refused resource.
        what: &'static str,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// More operations failed than `--errors-max` allows. The report was printed.
    #[error("{errors} operations failed, --errors-max allows {max}")]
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

/// Runs the load, and writes the report to `out` in one piece at the end.
///
/// # Errors
///
/// See [`enum@Error`].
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
        plan.place = ServerAddresses { grpc: vec![own.grpc.clone()], http: vec![own.http.clone()] };
        plan.security.clone_from(&own.security);
    }
    let pid = own.as_ref().map(OwnServer::pid).or(args.server_pid);
    let report = measure(&plan, pid.map(ServerCpu::new).transpose()?, &interrupt.stop)?;
    drop(own);
    let text = match args.output {
        Output::Text => report.to_text(),
        Output::Json => report.to_json(),
    };
    // A closed pipe, as with `head`, is no failure.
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
        // They take turns to go first, so that a drift of the machine favours neither.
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

/// Notes the first Ctrl-C or SIGTERM. The report then shows the measurements until that time. The
/// second signal ends the program at once.
#[derive(Clone, Default)]
struct Interrupt {
    stop: Arc<AtomicBool>,
    /// Process of a server that must not outlive this one; 0: none.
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
            // A system without signal handlers keeps its default: the program ends.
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
