//! The cluster's event list: a bounded, replicated record of what happened.
//!
//! A node appends an event to a queue in memory, which never blocks. A background task moves the
//! queued events to the meta group, from which every node can list them. Each kind of event has
//! its own queue and its own rows, so a flood of one kind evicts no other kind.
//!
//! | Topic | Module |
//! |---|---|
//! | the queue of events that are not replicated yet | `queue` |
//! | the rows in the meta group | `pages` |
//! | which events of a kind survive a flood | `retention` |
//! | writing and listing the rows | `replication` |
//! | range deletes, which may take several requests | `range_deletes` |
//! | membership changes, splits and indexes | `state_changes` |
//! | elections | `elections` |
//!
//! Recording is best effort: a node that crashes loses its queue.

pub(super) mod elections;
mod pages;
mod queue;
mod range_deletes;
pub(crate) mod replication;
mod retention;
mod state_changes;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::queue::EventQueue;
pub use self::range_deletes::DeleteOutcome;
pub(crate) use self::range_deletes::RangeDelete;
pub(super) use self::state_changes::events_between;

/// Maximum length of each text in an event, in bytes.
const TEXT_BYTES_MAX: usize = 512;

tokio::task_local! {
    static USER: String;
}

/// Attributes the events that `work` records to `user`.
pub fn on_behalf_of<F: Future>(user: &str, work: F) -> impl Future<Output = F::Output> + use<F> {
    USER.scope(user.to_owned(), work)
}

/// The category of an event.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventKind {
    #[default]
    RangeDelete,
    Restore,
    Split,
    Index,
    History,
    Quota,
    Membership,
    Alarm,
    Election,
}

impl EventKind {
    /// All kinds, in the order in which a node replicates them.
    pub const ALL: [Self; 9] = [
        Self::RangeDelete,
        Self::Restore,
        Self::Split,
        Self::Index,
        Self::History,
        Self::Quota,
        Self::Membership,
        Self::Alarm,
        Self::Election,
    ];

    /// Returns the name that the API and the row keys use. Names never change.
    pub const fn name(self) -> &'static str {
        match self {
            Self::RangeDelete => "range_delete",
            Self::Restore => "restore",
            Self::Split => "split",
            Self::Index => "index",
            Self::History => "history",
            Self::Quota => "quota",
            Self::Membership => "membership",
            Self::Alarm => "alarm",
            Self::Election => "election",
        }
    }
}

/// Something that happened in the cluster. The serialized form is stored in the meta group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Event {
    /// Not serialized, because the key of a row names the kind.
    #[serde(skip)]
    pub kind: EventKind,
    /// The time by the wall clock of `node`.
    pub time_ms: u64,
    pub node: String,
    /// The number of events that the node's process recorded earlier.
    sequence: u64,
    /// Increases when the event is updated. The highest revision wins.
    #[serde(skip_serializing_if = "is_zero")]
    revision: u64,
    /// The number of earlier events that the node dropped from its full queue.
    #[serde(skip_serializing_if = "is_zero")]
    dropped: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// A description without keys or user names.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub text: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub details: BTreeMap<String, String>,
    /// The details that only admins may see, such as keys.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub restricted: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    range_delete: Option<RangeDelete>,
}

impl Event {
    /// Creates an event of the current task's user. The queue sets its time and node.
    pub fn new(kind: EventKind, text: &str) -> Self {
        let user = USER.try_with(|user| truncated(user)).unwrap_or_default();
        Self { kind, user, text: truncated(text), ..Self::default() }
    }

    /// Sets the user who caused the event.
    pub fn by(self, user: &str) -> Self {
        Self { user: truncated(user), ..self }
    }

    /// Adds a detail that observers may see.
    pub fn with(mut self, name: &str, value: impl ToString) -> Self {
        self.details.insert(name.to_owned(), truncated(&value.to_string()));
        self
    }

    /// Adds a detail that only admins may see, unless `value` is empty.
    pub fn with_restricted(mut self, name: &str, value: &str) -> Self {
        if !value.is_empty() {
            self.restricted.insert(name.to_owned(), truncated(value));
        }
        self
    }

    /// Formats the restricted details with their control characters escaped: `prefix "a/"`.
    pub fn describe_restricted(&self) -> String {
        let details = self.restricted.iter().rev();
        details.map(|(name, value)| format!("{name} {value:?}")).collect::<Vec<_>>().join(", ")
    }

    /// Returns what identifies the event in all its revisions, and orders events by time.
    fn id(&self) -> (u64, &str, u64) {
        (self.time_ms, &self.node, self.sequence)
    }

    /// Merges another copy of this event, keeping the later revision.
    fn update(&mut self, copy: &Self) {
        let dropped = self.dropped.max(copy.dropped);
        if copy.revision > self.revision {
            self.clone_from(copy);
        }
        self.dropped = dropped;
    }
}

/// Sorts `events` by time, and keeps only the latest revision of each.
fn merge_copies(events: &mut Vec<Event>) {
    events.sort_by(|one, other| one.id().cmp(&other.id()));
    events.dedup_by(|copy, kept| {
        let is_copy = copy.id() == kept.id();
        if is_copy {
            kept.update(copy);
        }
        is_copy
    });
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Returns at most [`TEXT_BYTES_MAX`] bytes of `text`, followed by `...` if it is longer.
fn truncated(text: &str) -> String {
    if text.len() <= TEXT_BYTES_MAX {
        return text.to_owned();
    }
    format!("{}...", &text[..text.floor_char_boundary(TEXT_BYTES_MAX)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_truncated_and_escaped() {
        let event = Event::new(EventKind::RangeDelete, "")
            .with_restricted("end", &format!("a{}", "é".repeat(TEXT_BYTES_MAX)))
            .with_restricted("prefix", "")
            .with_restricted("start", "a\n\u{1b}[2J");

        let text = event.describe_restricted();
        assert!(text.starts_with(r#"start "a\n\u{1b}[2J", end "aéé"#), "{text}");
        assert!(text.ends_with("é...\"") && text.len() < 2 * TEXT_BYTES_MAX, "{text}");
    }

    #[test]
    fn stored_format_is_stable() {
        let stored = r#"{"time_ms":5,"node":"n1","sequence":2,"revision":1,"dropped":3,"user":"ada","text":"t","details":{"a":"b"},"restricted":{"prefix":"p"},"range_delete":{"series":7,"until_ms":9,"deleted":650,"outcome":"complete"}}"#;
        let event: Event = serde_json::from_str(stored).expect("a valid event");
        assert_eq!(serde_json::to_string(&event).expect("serializable"), stored);
    }
}
