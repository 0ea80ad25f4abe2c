//! `watch`: streams changes to keys.

use super::args::{Connection, OutputArgs, OutputFormat};
use super::error::Result;
use super::filter::{FilterArgs, ProjectionArgs};
use super::notation::Notation;
use super::output::{Item, Output, print_message};
use crate::proto::v1::{EventKind, WatchRequest, WatchResponse};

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
    #[arg(long)]
    keys_only: bool,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    projection: ProjectionArgs,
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

        let client = self.connection.client();
        let mut watch = client.watch(request);
        loop {
            for line in lines(watch.next().await?, text, notation) {
                output.line(&line)?;
            }
            output.finish()?;
        }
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

/// Formats a response as lines. In JSON output, the last line carries the resume token.
fn lines(message: WatchResponse, text: bool, notation: Notation) -> Vec<String> {
    let WatchResponse { reset, events, token } = message;
    let mut lines = Vec::new();
    if reset {
        lines.push(if text { "reset".to_owned() } else { r#"{"kind":"reset"}"#.to_owned() });
    }

    for event in events {
        let kind = match event.kind() {
            EventKind::Deleted => "deleted",
            EventKind::Expired => "expired",
            EventKind::Unmatched => "unmatched",
            EventKind::Put | EventKind::Unspecified => "put",
        };
        let Some(item) = event.item.map(Item::from) else { continue };
        lines.push(if text {
            format!("{kind}\t{}", notation.item(&item))
        } else {
            format!("{{\"kind\":\"{kind}\",{}", &item.to_json()[1..])
        });
    }

    if text || token.is_empty() {
        return lines;
    }
    let token = serde_json::Value::from(token);
    match lines.last_mut() {
        Some(last) => last.replace_range(last.len() - 1.., &format!(",\"token\":{token}}}")),
        None => lines.push(format!("{{\"kind\":\"token\",\"token\":{token}}}")),
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::v1::{self, Event, item};

    #[test]
    fn key_that_looks_like_a_prefix_gets_a_hint() {
        for (key, prefix) in [("jobs/", "jobs/"), ("jobs/*", "jobs/"), ("user:", "user:")] {
            assert!(prefix_hint(key).expect("a hint").ends_with(&format!("--prefix {prefix:?}")));
        }
        assert_eq!(prefix_hint("jobs/1"), None);
    }

    #[test]
    fn lines_are_json_and_the_last_has_the_token() {
        let event = |kind: EventKind, content| {
            let item =
                v1::Item { key: "a".to_owned(), content, version: 7, ttl: None, lease: None };
            Event { kind: kind.into(), item: Some(item) }
        };
        let stored = Some(item::Content::Value("{}".to_owned()));
        let events = vec![event(EventKind::Put, stored), event(EventKind::Expired, None)];
        let message = WatchResponse { reset: true, events, token: "x".to_owned() };
        let expected = [
            r#"{"kind":"reset"}"#,
            r#"{"kind":"put","key":"a","value":{},"version":7}"#,
            r#"{"kind":"expired","key":"a","version":7,"token":"x"}"#,
        ];
        assert_eq!(lines(message.clone(), false, Notation::Native), expected);
        assert_eq!(lines(message, true, Notation::Native), ["reset", "put\ta\t{}", "expired\ta"]);
        let quiet = WatchResponse { token: "y".to_owned(), ..WatchResponse::default() };
        assert_eq!(
            lines(quiet.clone(), false, Notation::Native),
            [r#"{"kind":"token","token":"y"}"#]
        );
        assert!(lines(quiet, true, Notation::Native).is_empty());
    }
}
