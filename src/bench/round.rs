//! Runs one benchmark round: opens the connections, starts all workers together, and measures
//! elapsed and CPU time until the last response.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Barrier, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::runtime::{Builder, Runtime};

use super::args::{Plan, Transport};
use super::http2::Connection;
use super::process::{self, ServerCpu};
use super::rest::Rest;
use super::schedule::{Schedule, Timer};
use super::session::Session;
use super::tally::Tally;
use super::unary::Unary;
use super::wire::{Messages, Target};
use super::workload::{KnownKeys, Source};
use super::{Error, system, worker};

/// State shared by all rounds of a run.
pub(super) struct Bench<'a> {
    plan: &'a Plan,
    stop: &'a AtomicBool,
    server: Option<ServerCpu>,
    messages: Messages,
    known: KnownKeys,
}

/// The variants of the load that a benchmark compares. They run in alternating rounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Contestant {
    /// The real workload.
    Product,
    /// The same load against a no-op endpoint on the same network stack.
    Echo,
    /// The same workload without TLS or credentials.
    Plain,
}

impl Contestant {
    const fn target(self) -> Target {
        match self {
            Self::Product | Self::Plain => Target::Product,
            Self::Echo => Target::Echo,
        }
    }
}

/// The measurements of a round.
#[derive(Debug, Clone, Default)]
pub(super) struct RoundResult {
    pub(super) tally: Tally,
    /// The time from the start to the last response.
    pub(super) time: Duration,
    pub(super) client_cpu: Duration,
    pub(super) server_cpu: Option<Duration>,
}

/// The barriers that synchronize the start of a round's threads.
struct RoundBarrier {
    /// Releases the threads once every thread has connected or failed to connect.
    ready: Barrier,
    /// Releases the threads to start the load, once the main thread has sampled the start time and
    /// CPU times.
    go: Barrier,
    began: OnceLock<Instant>,
    failed: AtomicBool,
}

/// The parameters of a round, shared by its threads.
#[derive(Clone, Copy)]
struct Round<'a> {
    rival: Contestant,
    duration: Duration,
    number: u32,
    meeting: &'a RoundBarrier,
}

/// A connected worker.
struct Worker<'a> {
    carrier: WorkerTransport<'a>,
    number: usize,
    window: usize,
    timer: Timer,
}

enum WorkerTransport<'a> {
    Unary(Box<Unary<'a>>),
    Session(Session<'a>),
    Rest(Rest<'a>),
}

impl<'a> Bench<'a> {
    pub(super) fn new(plan: &'a Plan, stop: &'a AtomicBool, server: Option<ServerCpu>) -> Self {
        Self {
            plan,
            stop,
            server,
            messages: Messages::new(plan.key_bytes, plan.value_bytes),
            known: KnownKeys::new(plan.keys, plan.keys_max),
        }
    }

    pub(super) fn messages(&self) -> &Messages {
        &self.messages
    }

    /// Runs one round that lasts `duration`. `rival` selects the real workload or a baseline.
    pub(super) fn round(
        &self,
        rival: Contestant,
        duration: Duration,
        number: u32,
    ) -> Result<RoundResult, Error> {
        let threads = self.plan.threads;
        let meeting = RoundBarrier {
            ready: Barrier::new(threads + 1),
            go: Barrier::new(threads + 1),
            began: OnceLock::new(),
            failed: AtomicBool::new(false),
        };
        let round = Round { rival, duration, number, meeting: &meeting };
        thread::scope(|scope| {
            let running: Vec<_> = (0..threads)
                .map(|thread| scope.spawn(move || self.run_thread(thread, round)))
                .collect();
            meeting.ready.wait();
            let server_before = self.server.as_ref().map(ServerCpu::used).transpose();
            let client_before = process::own_cpu();
            let began = *meeting.began.get_or_init(Instant::now);
            meeting.go.wait();
            let mut measured = RoundResult::default();
            for thread in running {
                let (tally, ended) =
                    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
                measured.tally.merge(tally);
                measured.time = measured.time.max(ended - began);
            }
            measured.client_cpu = process::own_cpu().saturating_sub(client_before);
            let server_after = self.server.as_ref().map(ServerCpu::used).transpose()?;
            measured.server_cpu = server_after
                .zip(server_before?)
                .map(|(after, before)| after.saturating_sub(before));
            Ok(measured)
        })
    }

    /// Runs one thread's share of the workers. Returns their results and the time at which the last
    /// one finished.
    fn run_thread(&self, thread: usize, round: Round<'_>) -> Result<(Tally, Instant), Error> {
        let opened = self.open(thread, round.rival);
        if opened.is_err() {
            round.meeting.failed.store(true, Ordering::Relaxed);
        }
        round.meeting.ready.wait();
        round.meeting.go.wait();
        let (runtime, opened) = opened?;
        let tally = RefCell::new(Tally::default());
        if !round.meeting.failed.load(Ordering::Relaxed) {
            let lanes: FuturesUnordered<_> =
                opened.into_iter().map(|lane| self.drive(lane, round, &tally)).collect();
            runtime.block_on(lanes.collect::<()>());
        }
        Ok((tally.into_inner(), Instant::now()))
    }

    /// Creates the runtime and connects the workers for thread `thread`.
    fn open(&self, thread: usize, rival: Contestant) -> Result<(Runtime, Vec<Worker<'_>>), Error> {
        let runtime =
            Builder::new_current_thread().enable_all().build().map_err(system("an event loop"))?;
        let mine = (thread..self.plan.connections).step_by(self.plan.threads);
        let opened = runtime.block_on(async {
            let mut opened = Vec::new();
            if self.plan.transport == Transport::Rest {
                let places = &self.plan.addresses.http;
                let endpoints: Vec<_> =
                    mine.map(|number| places[number % places.len()].clone()).collect();
                let carrier = WorkerTransport::Rest(Rest::new(&endpoints, &self.messages).await?);
                opened.push(Worker::new(carrier, thread, endpoints.len())?);
            } else {
                for number in mine {
                    opened.push(self.open_lane(number, rival).await?);
                }
            }
            Ok(opened)
        });
        opened.map(|opened| (runtime, opened))
    }

    async fn open_lane(&self, number: usize, rival: Contestant) -> Result<Worker<'_>, Error> {
        let (plan, messages) = (self.plan, &self.messages);
        let places = &plan.addresses.grpc;
        let mut endpoint = places[number % places.len()].clone();
        // The plaintext baseline uses neither TLS nor credentials, so the comparison shows their
        // combined cost.
        let security = plan.security.as_ref().filter(|_| rival != Contestant::Plain);
        if plan.secure && rival != Contestant::Plain {
            endpoint = endpoint.secured();
        }
        let connection = Connection::open(&endpoint, security).await?;
        let target = rival.target();
        let window = plan.in_flight / plan.connections
            + usize::from(number < plan.in_flight % plan.connections);
        let carrier = if plan.transport == Transport::Session {
            WorkerTransport::Session(Session::new(&connection, target, messages).await?)
        } else {
            WorkerTransport::Unary(Box::new(
                Unary::new(&connection, target, messages, window).await?,
            ))
        };
        Worker::new(carrier, number, window)
    }

    async fn drive(&self, lane: Worker<'_>, round: Round<'_>, tally: &RefCell<Tally>) {
        let plan = self.plan;
        let rest = plan.transport == Transport::Rest;
        let lanes = if rest { plan.threads } else { plan.connections } as u64;
        let number = lane.number as u64;
        let began = *round.meeting.began.get().expect("the main thread has set the start time");
        let pace = Source::pace(plan, number, lanes);
        let schedule = Schedule::new(began, round.duration, pace, self.stop);
        let source = Source::new(plan, &self.known, schedule, round.number, number, lanes);
        match lane.carrier {
            WorkerTransport::Unary(unary) => {
                worker::drive(&*unary, source, lane.window, &lane.timer, tally).await;
            }
            WorkerTransport::Rest(rest) => {
                worker::drive(&rest, source, lane.window, &lane.timer, tally).await;
            }
            WorkerTransport::Session(session) => {
                session.drive(source, lane.window, &lane.timer, tally).await;
            }
        }
    }
}

impl<'a> Worker<'a> {
    fn new(carrier: WorkerTransport<'a>, number: usize, window: usize) -> Result<Self, Error> {
        let timer = Timer::new().map_err(system("a timer"))?;
        Ok(Self { carrier, number, window, timer })
    }
}
