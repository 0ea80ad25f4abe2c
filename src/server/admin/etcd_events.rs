//! Describes the keys of an event as etcd's clients name them.
//!
//! etcd has no prefix delete: `etcdctl del --prefix a/` sends the range from `a/` to `a0`. The
//! prefix is recovered when the event is listed, which also covers the events of older nodes.

use kvstore_core::command::etcd::notation;
use kvstore_db::node::events::Event;

/// Returns the description for admins. If the event's range is a prefix or all keys, adds the
/// detail `prefix` or `all`. Details stay native keys, because programs read them.
pub(super) fn describe(event: &mut Event) -> String {
    if event.restricted.is_empty() {
        return event.text.clone();
    }

    let details = event.restricted.iter().rev().map(|(name, value)| describe_detail(name, value));
    let text = format!("{}: {}", event.text, details.collect::<Vec<_>>().join(", "));

    let bound = |name: &str| event.restricted.get(name).map_or("", String::as_str);
    let scope = scope(bound("start"), bound("end")).filter(|_| bound("prefix").is_empty());
    let Some((name, value)) = scope else { return text };

    let text = format!("{text} ({})", describe_detail(&name, &value));
    event.restricted.insert(name, value);
    text
}

fn describe_detail(name: &str, value: &str) -> String {
    if matches!(name, "prefix" | "start" | "end") {
        format!("{name} \"{}\"", notation::display(value).replace('"', r"\x22"))
    } else {
        format!("{name} {value:?}")
    }
}

/// Returns the detail that selects the same keys as a range. An empty `end` is unbounded.
fn scope(start: &str, end: &str) -> Option<(String, String)> {
    if start == "\0" && end.is_empty() {
        return Some(("all".to_owned(), "true".to_owned()));
    }

    let mut prefix_end = start.trim_end_matches('\u{ff}').to_owned();
    if let Some(last) = prefix_end.pop() {
        prefix_end.push(char::from(u8::try_from(last).ok()? + 1));
    }
    (!start.is_empty() && end == prefix_end).then(|| ("prefix".to_owned(), start.to_owned()))
}
