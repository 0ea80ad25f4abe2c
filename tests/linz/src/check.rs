//! Checks a history for linearizability. Linearizability is compositional, so each key is planned
//! and searched independently.

use std::fmt;

use crate::excerpt::{self, Violation};
use crate::history::History;
use crate::plan::{Contradiction, Forgotten, plan};
use crate::search::{Found, search};

/// Default limit on the states that the search visits per key. A state takes about 100 bytes.
pub const STATES_MAX: usize = 1_000_000;

/// The verdict on a history.
#[derive(Debug)]
#[must_use]
pub enum Verdict {
    /// Every key behaves like a linearizable register.
    Linearizable,
    /// The operations on some key are not linearizable.
    Violation(Box<Violation>),
    /// A search hit the state limit, and no violation was found. This is not a pass.
    Inconclusive(Inconclusive),
}

impl Verdict {
    /// Panics unless the history is linearizable. The message has the findings.
    pub fn expect_linearizable(self, context: &str) {
        match self {
            Self::Linearizable => {}
            Self::Violation(violation) => panic!("{context}: {violation}"),
            Self::Inconclusive(inconclusive) => panic!("{context}: {inconclusive}"),
        }
    }
}

/// A search that hit the state limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inconclusive {
    /// The key.
    pub key: String,
    /// The number of operations on the key.
    pub operations: usize,
    /// The state limit.
    pub states_max: usize,
}

impl fmt::Display for Inconclusive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, operations, states_max } = self;
        write!(
            f,
            "inconclusive: {operations} operations of {key:?} need more than {states_max} states"
        )
    }
}

/// Checks every key, visiting at most `states_max` states for each. A violation on any key takes
/// precedence over an inconclusive search.
pub fn check(history: &History, states_max: usize) -> Verdict {
    let mut verdict = Verdict::Linearizable;
    for (key, operations) in history.keys() {
        match plan(&operations, &Forgotten::new()).map(|plan| search(&plan, states_max)) {
            Ok(Found::Order) => {}
            Ok(Found::None) => {
                return Verdict::Violation(Box::new(excerpt::no_order(key, &operations)));
            }
            Ok(Found::GaveUp) => {
                let operations = operations.len();
                verdict = Verdict::Inconclusive(Inconclusive { key, operations, states_max });
            }
            Err(Contradiction { why, operations: chosen }) => {
                let violation = Violation::new(key, why, &operations, chosen);
                return Verdict::Violation(Box::new(violation));
            }
        }
    }
    verdict
}
