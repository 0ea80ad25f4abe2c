//! `watch`: streams changes to keys.

use kvstore_net::proto::v1::WatchRequest;
use kvstore_tools::args::{Connection, OutputArgs, OutputFormat, RawTextArgs};
use kvstore_tools::changes::print_changes;
use kvstore_tools::error::Result;
use kvstore_tools::notation::Notation;
use kvstore_tools::output::{Output, print_message};

use super::filter::{FilterArgs, ProjectionArgs};

const HELP: &str = r#"Examples:
  kvstore watch --prefix jobs/
  kvstore watch --prefix jobs/ --state            (existing keys first, then changes)
  kvstore watch lock --token TOKEN                (resume an earlier watch of the same keys)

Each line is a JSON object: the kind (put, deleted, expired), the key and its value. Lines with
a "token" are resume points. {"kind":"reset"} means: discard all keys, the full state follows.
With --where, a put that fails a test has the kind "unmatched" and no value: discard that key.
With `--output text` each line is the kind, a tab, the key, a tab and its value.
If the node fails, the watch resumes on another node. Press Ctrl-C to exit."#;

/// `kvstore watch`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Watch {
    /// Keys to watch; all keys if no key, prefix or range is given
    #[arg(value_name = "KEY")]
    keys: Vec<String>,
    /// Watch keys with this prefix; may be repeated
    #[arg(long, value_name = "TEXT")]
    prefix: Vec<String>,
    /// Start of the range to watch (inclusive)
    #[arg(long, value_name = "KEY", default_value = "", hide_default_value = true)]
    start: String,
    /// End of the range to watch (exclusive); unbounded by default
    #[arg(long, value_name = "KEY", default_value = "", hide_default_value = true)]
    end: String,
    /// Print the existing keys first, then the changes
    #[arg(long, conflicts_with = "token")]
    state: bool,
    /// Resume from this token; use the same keys
    #[arg(long, value_name = "TOKEN", default_value = "", hide_default_value = true)]
    token: String,
    /// Omit values
    #[arg(long, conflicts_with = "raw_text")]
    keys_only: bool,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    projection: ProjectionArgs,
    #[command(flatten)]
    raw: RawTextArgs,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    pub(super) connection: Connection,
}

impl Watch {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let notation = output.notation;
        let text = self.form.form.map_or(notation == Notation::Etcd, |it| it == OutputFormat::Text);
        if let Some(hint) = self.keys.iter().find_map(|key| prefix_hint(&notation.key(key))) {
            print_message(&hint);
        }

        let request = WatchRequest {
            keys: self.keys,
            prefixes: self.prefix,
            start_key: self.start,
            end_key: self.end,
            token: self.token,
            state: self.state,
            keys_only: self.keys_only,
            filter: self.filter.tests,
            fields: self.projection.pointers(),
            ..WatchRequest::default()
        };

        print_changes(self.connection.client(), request, text, self.raw.form(text), output).await
    }
}

/// Returns a hint if `key` looks like a prefix or a glob, because `kvstore ls` takes a prefix in the
/// same position.
fn prefix_hint(key: &str) -> Option<String> {
    let prefix = key.trim_end_matches('*');
    key.ends_with(['/', ':', '*']).then(|| {
        format!("watching only the key {key:?}; to watch all keys that start with {prefix:?}, use --prefix {prefix:?}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_that_looks_like_a_prefix_gets_a_hint() {
        for (key, prefix) in [("jobs/", "jobs/"), ("jobs/*", "jobs/"), ("user:", "user:")] {
            assert!(prefix_hint(key).expect("a hint").ends_with(&format!("--prefix {prefix:?}")));
        }
        assert_eq!(prefix_hint("jobs/1"), None);
    }
}
