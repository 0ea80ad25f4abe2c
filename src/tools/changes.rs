//! Prints the changes that `kvstore watch` and `kvstore feed read` receive.

use futures::future::LocalBoxFuture;
use kvstore_net::Client;
use kvstore_net::proto::v1::{EventKind, ReadFeedResponse, WatchRequest, WatchResponse};

use crate::error::Result;
use crate::notation::Notation;
use crate::output::{Item, Output, RawForm};

const RESET_LINE: &str = r#"{"kind":"reset"}"#;

/// Prints the changes as text or NDJSON, until the watch or the output fails.
pub fn print_changes(
    client: Client,
    request: WatchRequest,
    text: bool,
    raw_form: RawForm,
    output: &mut Output,
) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let mut watch = client.watch(request);
        loop {
            for line in lines(watch.next().await?, text, output.notation, raw_form) {
                output.line(&line)?;
            }
            output.finish()?;
        }
    })
}

/// Prints a feed's batch as NDJSON, and flushes it.
pub fn print_batch(batch: ReadFeedResponse, raw_form: RawForm, output: &mut Output) -> Result<()> {
    if batch.reset {
        output.line(RESET_LINE)?;
    }

    for change in batch.changes {
        let kind = kind_name(change.kind());
        let Some(item) = change.item.map(|item| Item::from(item).to_json_with(raw_form)) else {
            continue;
        };
        let members = &item[1..item.len() - 1];
        output.line(&format!(r#"{{"kind":"{kind}",{members},"timeMs":{}}}"#, change.time_ms))?;
    }

    output.line(if batch.partial {
        r#"{"kind":"commit","partial":true}"#
    } else {
        r#"{"kind":"commit"}"#
    })?;
    output.finish()
}

const fn kind_name(kind: EventKind) -> &'static str {
    match kind {
        EventKind::Deleted => "deleted",
        EventKind::Expired => "expired",
        EventKind::Unmatched => "unmatched",
        EventKind::Put | EventKind::Unspecified => "put",
    }
}

/// Formats a response as lines. In JSON output, the last line carries the resume token.
fn lines(message: WatchResponse, text: bool, notation: Notation, raw_form: RawForm) -> Vec<String> {
    let WatchResponse { reset, events, token } = message;
    let mut lines = Vec::new();
    if reset {
        lines.push(if text { "reset" } else { RESET_LINE }.to_owned());
    }

    for event in events {
        let kind = kind_name(event.kind());
        let Some(item) = event.item.map(Item::from) else { continue };
        lines.push(if text {
            format!("{kind}\t{}", notation.item(&item, raw_form))
        } else {
            format!("{{\"kind\":\"{kind}\",{}", &item.to_json_with(raw_form)[1..])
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
    use kvstore_net::proto::v1::{self, Event, item};

    use super::*;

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
        assert_eq!(lines(message.clone(), false, Notation::Native, RawForm::Base64), expected);
        assert_eq!(
            lines(message, true, Notation::Native, RawForm::Base64),
            ["reset", "put\ta\t{}", "expired\ta"]
        );
        let quiet = WatchResponse { token: "y".to_owned(), ..WatchResponse::default() };
        assert_eq!(
            lines(quiet.clone(), false, Notation::Native, RawForm::Base64),
            [r#"{"kind":"token","token":"y"}"#]
        );
        assert!(lines(quiet, true, Notation::Native, RawForm::Base64).is_empty());
    }
}
