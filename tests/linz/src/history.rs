//! Records the clients' operations and their outcomes.
//!
//! Real-time order is the order of the calls to [`History::call`] and [`History::returns`]. A
//! client calls `call` before it sends a request, and `returns` after it receives the response. The
//! timestamp arguments are only used in reports.
//!
//! A history has a fixed capacity. When it is full, `call` returns `None` and the workload stops.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The value of a Put. It must be unique per key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Value(pub u64);

/// The version of a key. As a condition, 0 means "absent".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub u64);

/// The request of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Reads the key, linearizably.
    Get,
    /// Stores a value.
    Put {
        /// The value.
        value: Value,
        /// Required version of the key.
        if_version: Option<Version>,
    },
    /// Removes the key.
    Delete {
        /// Required version of the key.
        if_version: Option<Version>,
    },
}

impl Action {
    /// Returns a Put without condition.
    pub const fn put(value: Value) -> Self {
        Self::Put { value, if_version: None }
    }

    /// Returns a conditional Put.
    pub const fn put_if(value: Value, version: Version) -> Self {
        Self::Put { value, if_version: Some(version) }
    }

    /// Returns a Delete without condition.
    pub const fn delete() -> Self {
        Self::Delete { if_version: None }
    }

    /// Returns a conditional Delete.
    pub const fn delete_if(version: Version) -> Self {
        Self::Delete { if_version: Some(version) }
    }

    /// Returns the required version, if there is one.
    pub const fn if_version(self) -> Option<Version> {
        match self {
            Self::Get => None,
            Self::Put { if_version, .. } | Self::Delete { if_version } => if_version,
        }
    }
}

/// The response to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// A Get returned this value and version.
    Found(Value, Version),
    /// A Get found that the key does not exist.
    Missing,
    /// A Put stored its value with this new version.
    Stored(Version),
    /// A Delete succeeded. The flag is true if the key existed.
    Deleted(bool),
    /// A conditional Put or Delete found that its condition did not hold.
    Mismatch,
}

/// The outcome of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The client received a response.
    Ok(Answer),
    /// The operation was certainly not applied, and never will be.
    Failed,
    /// A write may be applied at any time after its call, or never.
    Unknown,
}

/// One operation of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Operation {
    /// The client id, for reports.
    pub client: u32,
    /// The request.
    pub action: Action,
    /// The outcome, which is `Unknown` until the operation returns.
    pub outcome: Outcome,
    /// Position of the call among all calls and returns.
    pub called: u64,
    /// Position of the return among all calls and returns, or `u64::MAX` if the operation has not
    /// returned.
    pub returned: u64,
    /// Timestamp of the call, for reports.
    pub called_at: u64,
    /// Timestamp of the return, for reports.
    pub returned_at: u64,
}

/// An operation in flight.
#[derive(Debug)]
#[must_use = "an operation that never returns has an unknown outcome"]
pub struct Call {
    key: usize,
    operation: usize,
}

/// Operation counts by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of operations that completed with a response.
    pub ok: usize,
    /// The number of operations that were certainly not applied.
    pub failed: usize,
    /// The number of operations that have an unknown outcome or have not returned.
    pub unknown: usize,
}

/// All operations of a run, in the order of their calls for each key. Many clients may record at
/// the same time.
#[derive(Debug)]
pub struct History {
    records: Mutex<Records>,
}

#[derive(Debug)]
struct Records {
    /// The number of calls and returns recorded so far.
    events: u64,
    /// Remaining capacity, in operations.
    room: usize,
    names: HashMap<String, usize>,
    keys: Vec<(String, Vec<Operation>)>,
}

impl History {
    /// Creates an empty history with a capacity of `operations_max` operations.
    pub fn new(operations_max: usize) -> Self {
        let records =
            Records { events: 0, room: operations_max, names: HashMap::new(), keys: Vec::new() };
        Self { records: Mutex::new(records) }
    }

    /// Records the invocation of an operation. Returns `None` if the history is full.
    pub fn call(&self, client: u32, key: &str, action: Action, at: u64) -> Option<Call> {
        let mut records = self.records();
        records.room = records.room.checked_sub(1)?;
        let called = records.next();
        let key = records.key(key);
        let operations = &mut records.keys[key].1;
        operations.push(Operation {
            client,
            action,
            outcome: Outcome::Unknown,
            called,
            returned: u64::MAX,
            called_at: at,
            returned_at: at,
        });
        Some(Call { key, operation: operations.len() - 1 })
    }

    /// Records the outcome of an operation.
    pub fn returns(&self, call: Call, outcome: Outcome, at: u64) {
        let mut records = self.records();
        let returned = records.next();
        let operation = &mut records.keys[call.key].1[call.operation];
        let fits = fits(operation.action, outcome);
        assert!(fits, "{outcome:?} is not a valid outcome of {:?}", operation.action);
        operation.outcome = outcome;
        operation.returned = returned;
        operation.returned_at = at;
    }

    /// Returns the keys with the operations recorded so far. Keys are in the order of their first
    /// use.
    pub fn keys(&self) -> Vec<(String, Vec<Operation>)> {
        self.records().keys.clone()
    }

    /// Counts the operations by outcome.
    pub fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        for operation in self.records().keys.iter().flat_map(|(_, operations)| operations) {
            match operation.outcome {
                Outcome::Ok(_) => counts.ok += 1,
                Outcome::Failed => counts.failed += 1,
                Outcome::Unknown => counts.unknown += 1,
            }
        }
        counts
    }

    fn records(&self) -> MutexGuard<'_, Records> {
        // Ignore poisoning, because a panic cannot leave the records inconsistent.
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Records {
    fn next(&mut self) -> u64 {
        self.events += 1;
        self.events
    }

    fn key(&mut self, name: &str) -> usize {
        if let Some(key) = self.names.get(name) {
            return *key;
        }
        let key = self.keys.len();
        self.names.insert(name.to_owned(), key);
        self.keys.push((name.to_owned(), Vec::new()));
        key
    }
}

/// True if an action can have this outcome.
fn fits(action: Action, outcome: Outcome) -> bool {
    let Outcome::Ok(answer) = outcome else { return true };
    match answer {
        Answer::Found(..) | Answer::Missing => action == Action::Get,
        Answer::Stored(_) => matches!(action, Action::Put { .. }),
        Answer::Deleted(_) => matches!(action, Action::Delete { .. }),
        Answer::Mismatch => action.if_version().is_some(),
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Get => write!(f, "get")?,
            Self::Put { value, .. } => write!(f, "put {value}")?,
            Self::Delete { .. } => write!(f, "delete")?,
        }
        match self.if_version() {
            Some(version) => write!(f, " if version {version}"),
            None => Ok(()),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ok(Answer::Found(value, version)) => write!(f, "{value}, version {version}"),
            Self::Ok(Answer::Missing) => write!(f, "missing"),
            Self::Ok(Answer::Stored(version)) => write!(f, "version {version}"),
            Self::Ok(Answer::Deleted(deleted)) => write!(f, "deleted: {deleted}"),
            Self::Ok(Answer::Mismatch) => write!(f, "version mismatch"),
            Self::Failed => write!(f, "failed"),
            Self::Unknown => write!(f, "unknown"),
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {}: {} -> {}", self.client, self.action, self.outcome)?;
        write!(f, "   [#{} at {}, ", self.called, self.called_at)?;
        match self.returned {
            u64::MAX => write!(f, "never returned]"),
            returned => write!(f, "#{returned} at {}]", self.returned_at),
        }
    }
}
