//! `queue work`: runs a command for each job.

use std::cell::{Cell, RefCell};
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitStatus, Stdio};

use kvstore_db::tasks::spawn_blocking;
use kvstore_net::proto::v1::Job;
use kvstore_net::{JobOutcome, WorkOptions};
use kvstore_tools::args::{Connection, ttl};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::print_message;

use crate::stop::Stop;

/// The exit code of a command whose job cannot succeed: `EX_DATAERR` of `sysexits.h`.
const PERMANENT_FAILURE: i32 = 65;

const HELP: &str = r#"The command reads the job from standard input, and receives KVSTORE_JOB_ID, KVSTORE_JOB_DELIVERY
and KVSTORE_JOB_CLAIM. Exit code 0 finishes the job, 65 makes it a dead letter, and any other fails it.
To apply writes exactly once, end with: kvstore txn --finish "$KVSTORE_JOB_CLAIM" --put ...
Ctrl-C or SIGTERM waits for the running commands."#;

/// `kvstore queue work`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct Work {
    /// The queue's name
    queue: String,
    /// Run up to this many commands at once
    #[arg(long, value_name = "NUMBER", default_value = "1", value_parser = clap::value_parser!(u16).range(1..=256))]
    concurrency: u16,
    /// Time after which the jobs are delivered again if this worker dies
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = ttl)]
    ttl: u32,
    /// Exit after this many jobs
    #[arg(long, value_name = "NUMBER", conflicts_with = "concurrency", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    #[command(flatten)]
    connection: Connection,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl Work {
    pub(super) async fn run(self) -> Result<()> {
        let Self { queue, concurrency, ttl, limit, connection, command } = self;
        let options = WorkOptions { queue, concurrency: concurrency.into(), ttl };
        let (stop, jobs, unstarted) = (Stop::after(limit), Cell::new(0), RefCell::new(None));

        // A command is not killed when its claim ends, because it may have finished the job itself.
        let handler = |job: Job, _lost| {
            jobs.set(jobs.get() + 1);
            stop.count(jobs.get());

            let (id, command, stop, unstarted) =
                (job.id.clone(), command.clone(), &stop, &unstarted);
            async move {
                let ran = spawn_blocking(move || run_command(&command, &job)).await;
                let (error, permanent) = match ran.map_err(io::Error::other).flatten() {
                    Ok(status) if status.success() => return JobOutcome::Done,
                    Ok(status) => (status.to_string(), status.code() == Some(PERMANENT_FAILURE)),
                    // Continuing would use up the deliveries of every job.
                    Err(error) => {
                        stop.now();
                        (
                            format!(
                                "cannot run the command: {}",
                                unstarted.borrow_mut().insert(error)
                            ),
                            false,
                        )
                    }
                };

                print_message(&format!("job {id} failed: {error}"));
                JobOutcome::Failed { error, permanent }
            }
        };

        connection.client().work(&options, handler, stop.requested()?).await?;
        unstarted.into_inner().map_or(Ok(()), |_| Err(Error::AlreadyReported))
    }
}

fn run_command(words: &[OsString], job: &Job) -> io::Result<ExitStatus> {
    // In its own process group, the command does not receive the terminal's Ctrl-C.
    let mut child = Command::new(&words[0])
        .args(&words[1..])
        .env("KVSTORE_JOB_ID", &job.id)
        .env("KVSTORE_JOB_DELIVERY", job.deliveries.to_string())
        .env("KVSTORE_JOB_CLAIM", &job.claim)
        .stdin(Stdio::piped())
        .process_group(0)
        .spawn()?;

    // A command need not read its job.
    let mut input = child.stdin.take().expect("the input is a pipe");
    let _ = writeln!(input, "{}", job.value);
    drop(input);
    child.wait()
}
