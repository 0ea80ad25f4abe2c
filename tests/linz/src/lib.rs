//! A linearizability checker: [`check()`] verifies a [`History`] of client operations against a
//! model with one versioned register per key.
//!
//! [`lists`] checks transactions over several keys.
//!
//! # Use
//!
//! ```
//! use linz::{Action, Answer, History, Outcome, STATES_MAX, Value, Verdict, Version, check};
//!
//! let history = History::new(1000);
//! let put = history.call(1, "k", Action::put(Value(7)), 0).expect("history not full");
//! history.returns(put, Outcome::Ok(Answer::Stored(Version(1))), 10);
//! let get = history.call(2, "k", Action::Get, 20).expect("history not full");
//! history.returns(get, Outcome::Ok(Answer::Found(Value(7), Version(1))), 30);
//! assert!(matches!(check(&history, STATES_MAX), Verdict::Linearizable));
//! ```
//!
//! # Rules
//!
//! Each key is a separate register. It is absent at first, and holds a value and its version.
//! There must be an order of the operations that respects real time: an operation that returned
//! before another was called comes first. In this order every response must be valid:
//!
//! * a Get finds the value of the last write before it, with the version of that write;
//! * a key's versions increase in that order, and are at least 1;
//! * a condition on the version holds exactly when the response reports that it did;
//! * an operation that ended as [`Outcome::Failed`] is not in the order;
//! * a write that ended as [`Outcome::Unknown`], or did not end, is in the order at most once. It
//!   may be anywhere after its call, even after the end of the history.
//!
//! Put values are unique for each key, so that a value identifies its write.
//!
//! # Verdicts
//!
//! `Linearizable`; `Violation`, with the few operations that contradict each other; `Inconclusive`
//! when the search gave up, **which is not a pass**.
//!
//! # Limits
//!
//! Expiry is not modelled: use keys without ttl. A condition may name a version that appears in no
//! response. The checker assumes that such a condition can hold whenever the key's current value
//! could come from a write whose version is unknown.
//!
//! Callers: simulations of clusters (virtual time) and `tests/cluster` (real processes).

mod check;
mod excerpt;
mod history;
pub mod lists;
mod plan;
mod search;

pub use check::{Inconclusive, STATES_MAX, Verdict, check};
pub use excerpt::Violation;
pub use history::{Action, Answer, Call, Counts, History, Operation, Outcome, Value, Version};
