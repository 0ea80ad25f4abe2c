//! `batch`: stores many values from a file or a pipe of JSON objects.
//!
//! A thread cuts the input into objects ([`objects`]), finds their keys and values ([`entry`]), and
//! packs these into parcels ([`read`]). The main thread sends several parcels at a time ([`send`]).
//! A short queue between them keeps memory from growing with the input.
//!
//! Promises:
//!
//! * The last value of a repeated key wins.
//! * An unreadable object ends the command after everything before it is stored.
//! * A parcel is applied once, however often it has to be sent.

mod entry;
mod hints;
mod objects;
mod read;
mod send;

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;

use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use self::read::{Reader, Sizes};
use super::args::{Connection, OutputArgs, ttl};
use super::error::{Error, Result};
use super::output::{Output, count, say};

/// Most packed parcels that wait to be sent.
const PACKED_MAX: usize = 4;

const HELP: &str = r#"Each key is one object; objects stand on lines, over several lines, or in an array:
  {"key": "user/1", "value": {"name": "John"}}  any JSON, stored byte for byte as written here
  {"key": "photo", "raw": "iVBORw0KGgo="}       any bytes, in base64
  {"key": "session", "value": 1, "ttl": 3600}   removed after so many seconds

What kvstore and its REST paths print is stored as it was: `kvstore scan`, `range` and `get` with
`--output json`, `engine dump`; the answers to /api/v1/kv/scan, range and batch-get; also the body
of POST /api/v1/kv/batch. There a string as "version" tells that "value" is JSON text in a string.
Beside "value" a "text" holds the exact bytes; it counts while both are the same document.

Keys are stored in batches, of which each is applied once, however often it has to be sent; all of
them together are no transaction. Of a key that comes again the last value wins. An object that
cannot be read ends the command after all before it are stored."#;

/// `kvstore batch`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// File to read; `-` or nothing reads standard input
    #[arg(default_value = "-", hide_default_value = true)]
    file: PathBuf,
    /// Remove keys after this time where the object has no ttl of its own: seconds, or 90s, 15m,
    /// 12h, 7d
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    ttl: Option<u32>,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

impl Args {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let (input, name, bytes) = self.open()?;
        let bar = progress_bar(bytes);
        let input = bar.wrap_read(input);
        let sizes = Arc::new(Sizes::default());
        let (packed, parcels) = tokio::sync::mpsc::channel(PACKED_MAX);
        let reader = Reader::new(input, self.ttl, Arc::clone(&sizes));
        let reading = std::thread::spawn(move || reader.run(&packed));
        let client = self.connection.client();
        let stored = send::all(&client, parcels, &sizes, &name, &bar).await;
        bar.finish_and_clear();
        // Do not wait for the thread after a failure: it may still read from a pipe, and ends with
        // the process.
        let stored = stored?;
        let more = reading.join().unwrap_or(false);
        let said = format!("stored {}", count(stored, "entry", "entries"));
        self.form.done(output, &said, &json!({ "stored": stored }))?;
        if more {
            output.finish()?;
            say(
                "more keys follow the page that was read; `kvstore scan` and /api/v1/kv/scan give all",
            );
        }
        Ok(())
    }

    /// Opens the input. Returns it with its name for messages, and its size if known.
    fn open(&self) -> Result<(Box<dyn Read + Send>, String, Option<u64>)> {
        if self.file.as_os_str() == "-" {
            return Ok((Box::new(io::stdin()), "standard input".to_owned(), None));
        }
        let name = self.file.display().to_string();
        let failed = |error: io::Error| Error::Failed(format!("cannot read {name}: {error}"));
        let file = File::open(&self.file).map_err(failed)?;
        let metadata = file.metadata().map_err(failed)?;
        let bytes = metadata.is_file().then_some(metadata.len());
        Ok((Box::new(file), name, bytes))
    }
}

/// Shows a bar on standard error, if that is a terminal.
fn progress_bar(bytes: Option<u64>) -> ProgressBar {
    let (bar, form) = match bytes {
        Some(bytes) => (
            ProgressBar::new(bytes),
            "{bar:32} {bytes}/{total_bytes} {msg} {bytes_per_sec} {eta} left",
        ),
        None => (ProgressBar::no_length(), "{spinner} {bytes} {msg} {bytes_per_sec}"),
    };
    bar.with_style(ProgressStyle::with_template(form).expect("the templates above are well formed"))
}
