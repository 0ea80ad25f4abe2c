//! Turns the operations on a key into constraints on their linearization order.
//!
//! Unique values and increasing versions keep the search small, because every value read identifies
//! its write and that write's version. The plan has two parts:
//!
//! * [`Step`]s must be in the order: completed operations, and writes of unknown outcome whose
//!   value was read. Each Put among them has a known version, and the versions order the Puts.
//! * [`Optional`] writes have an unknown outcome, and their value was never read. Only the number
//!   that were applied matters, so they are counted by kind.
//!
//! To shrink a violation, the caller can have the plan ignore responses ([`Forgotten`]). A
//! forgotten read is dropped. A forgotten write may have been applied between its call and its
//! return.
//!
//! Planning also reports the contradictions that can be detected without a search.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::history::{Action, Answer, Operation, Outcome, Value, Version};

/// The condition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Condition {
    /// No condition.
    None,
    /// The key is absent.
    Absent,
    /// The key has this version, which appears in some response.
    Version(Version),
    /// The key has a version that appears in no response. Only a write whose value was never read
    /// can have produced it.
    UnknownVersion,
}

/// The precondition and effect of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The operation read this version, or found the key absent.
    Saw(Option<Version>),
    /// The operation found that its version condition did not hold.
    Mismatch(Condition),
    /// Stored a value with this version.
    Put(Version, Condition),
    /// Removed the key.
    Removed(Condition),
}

/// An operation that must appear in the linearization, at some point between its call and its
/// return.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Step {
    pub(crate) called: u64,
    pub(crate) returned: u64,
    pub(crate) effect: Effect,
}

/// The call times of optional writes: writes that may or may not have been applied, and whose
/// values were never read. Each list is sorted.
#[derive(Debug, Default)]
pub(crate) struct Optional {
    /// Puts without condition.
    pub(crate) puts: Vec<u64>,
    /// Puts that require the key to be absent.
    pub(crate) creates: Vec<u64>,
    /// Deletes without condition.
    pub(crate) deletes: Vec<u64>,
    /// Deletes that require a version that appears in no response.
    pub(crate) guesses: Vec<u64>,
    /// For each version, the call time of the first Put that is conditional on that version. Later
    /// Puts are not tracked, because at most one can succeed: a key never returns to an old
    /// version.
    pub(crate) replaces: HashMap<Version, u64>,
    /// For each version, the call time of the first Delete that is conditional on that version.
    pub(crate) removes: HashMap<Version, u64>,
    /// Puts whose response is ignored.
    pub(crate) forgotten_puts: Windows,
    /// Deletes whose response is ignored.
    pub(crate) forgotten_deletes: Windows,
}

/// The call-to-return intervals of writes whose responses are ignored while a violation is being
/// shrunk. Unlike other optional writes, the search may apply these writes any number of times,
/// because each of them may explain many responses.
#[derive(Debug, Default)]
pub(crate) struct Windows {
    /// For each write, its call time and the latest return time among this write and all earlier
    /// writes.
    windows: Vec<(u64, u64)>,
}

impl Windows {
    /// Adds a write, which must have been called after all the writes added so far.
    fn push(&mut self, called: u64, returned: u64) {
        let latest = self.windows.last().map_or(returned, |(_, latest)| returned.max(*latest));
        self.windows.push((called, latest));
    }

    /// True if any of these writes was called before the time `now` and returned after the time
    /// `until`.
    pub(crate) fn is_open(&self, now: u64, until: u64) -> bool {
        let called = self.windows.partition_point(|(called, _)| *called < now);
        called > 0 && self.windows[called - 1].1 > until
    }
}

/// Indexes of the operations whose responses are ignored.
pub(crate) type Forgotten = HashSet<usize>;

/// The constraints on the order of a key's operations.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) steps: Vec<Step>,
    pub(crate) optional: Optional,
}

/// Operations that contradict each other, by index, and the reason.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Contradiction {
    pub(crate) why: &'static str,
    pub(crate) operations: Vec<usize>,
}

/// What the history reveals about the write of one value.
struct Write {
    /// The operation that stored the value.
    operation: usize,
    /// The value's version, and the operation whose response contains that version.
    version: Option<(Version, usize)>,
    /// The earliest return time among the Gets that read this value.
    read_by: Option<u64>,
}

/// Builds the ordering constraints for the operations on one key.
pub(crate) fn plan(operations: &[Operation], forgotten: &Forgotten) -> Result<Plan, Contradiction> {
    let writes = writes(operations, forgotten)?;
    let told = known_versions(&writes)?;
    let condition = |action: Action| match action.if_version() {
        None => Condition::None,
        Some(Version(0)) => Condition::Absent,
        Some(version) if told.contains(&version) => Condition::Version(version),
        Some(_) => Condition::UnknownVersion,
    };
    let mut plan = Plan::default();
    for (index, operation) in operations.iter().enumerate() {
        let condition = condition(operation.action);
        let mut returned = operation.returned;
        let effect = match operation.outcome {
            Outcome::Failed => continue,
            Outcome::Ok(_) if forgotten.contains(&index) => {
                let Some((version, read)) = observed(operation, &writes) else {
                    plan.optional.forget(operation);
                    continue;
                };
                returned = returned.min(read);
                Effect::Put(version, Condition::None)
            }
            Outcome::Ok(answer) => effect(answer, condition)
                .map_err(|why| Contradiction { why, operations: vec![index] })?,
            Outcome::Unknown => {
                let Some((version, read)) = observed(operation, &writes) else {
                    plan.optional.add(operation, condition);
                    continue;
                };
                returned = read;
                Effect::Put(version, condition)
            }
        };
        plan.steps.push(Step { called: operation.called, returned, effect });
    }
    Ok(plan)
}

/// Returns the effect that a response implies, or why the response is impossible.
fn effect(answer: Answer, condition: Condition) -> Result<Effect, &'static str> {
    Ok(match (answer, condition) {
        (Answer::Found(_, version), _) => Effect::Saw(Some(version)),
        (Answer::Missing, _) | (Answer::Deleted(false), Condition::None | Condition::Absent) => {
            Effect::Saw(None)
        }
        (Answer::Mismatch, condition) => Effect::Mismatch(condition),
        (Answer::Stored(version), condition) => Effect::Put(version, condition),
        (Answer::Deleted(true), Condition::Absent) => {
            return Err("removed a key that had to be absent");
        }
        (Answer::Deleted(true), condition) => Effect::Removed(condition),
        (Answer::Deleted(false), _) => {
            return Err("a delete whose condition did not hold was not refused");
        }
    })
}

/// Returns the facts about each value: its write, its version, and its first read.
fn writes(
    operations: &[Operation],
    forgotten: &Forgotten,
) -> Result<BTreeMap<Value, Write>, Contradiction> {
    let mut writes = BTreeMap::new();
    for (index, operation) in operations.iter().enumerate() {
        if let Action::Put { value, .. } = operation.action {
            let version = match operation.outcome {
                Outcome::Ok(Answer::Stored(version)) if !forgotten.contains(&index) => {
                    Some((version, index))
                }
                _ => None,
            };
            let write = Write { operation: index, version, read_by: None };
            let twice = writes.insert(value, write).is_some();
            assert!(!twice, "the value {value} was put twice: values of a key must be unique");
        }
    }
    for (index, operation) in operations.iter().enumerate() {
        let Outcome::Ok(Answer::Found(value, version)) = operation.outcome else { continue };
        if forgotten.contains(&index) {
            continue;
        }
        let contradiction = |why, operations| Err(Contradiction { why, operations });
        let Some(write) = writes.get_mut(&value) else {
            return contradiction("read a value that nobody wrote", vec![index]);
        };
        let writer = &operations[write.operation];
        let pair = vec![write.operation, index];
        if matches!(writer.outcome, Outcome::Failed | Outcome::Ok(Answer::Mismatch)) {
            return contradiction("read a value whose write was certainly not applied", pair);
        }
        if operation.returned < writer.called {
            return contradiction("read a value before it was written", pair);
        }
        match write.version {
            Some((known, told_by)) if known != version => {
                let why = "one write has two versions: it was applied twice";
                let mut all = vec![write.operation, told_by, index];
                all.dedup();
                return contradiction(why, all);
            }
            _ => write.version = Some((version, index)),
        }
        let earliest = write.read_by.map_or(operation.returned, |at| at.min(operation.returned));
        write.read_by = Some(earliest);
    }
    Ok(writes)
}

/// Returns the versions that appear in responses. Fails if a version is 0 or is used twice.
fn known_versions(writes: &BTreeMap<Value, Write>) -> Result<HashSet<Version>, Contradiction> {
    let mut told: HashMap<Version, (usize, usize)> = HashMap::new();
    for write in writes.values() {
        let Some((version, told_by)) = write.version else { continue };
        if version.0 == 0 {
            let why = "a version is 0, which means absent";
            return Err(Contradiction { why, operations: vec![told_by] });
        }
        if let Some((other, other_by)) = told.insert(version, (write.operation, told_by)) {
            let mut operations = vec![write.operation, told_by, other, other_by];
            operations.sort_unstable();
            operations.dedup();
            return Err(Contradiction { why: "two writes have the same version", operations });
        }
    }
    Ok(told.into_keys().collect())
}

/// Returns the version and the latest possible linearization point of a write that was read.
fn observed(operation: &Operation, writes: &BTreeMap<Value, Write>) -> Option<(Version, u64)> {
    let Action::Put { value, .. } = operation.action else { return None };
    let write = &writes[&value];
    Some((write.version?.0, write.read_by?))
}

impl Optional {
    /// Adds a write whose response is ignored. Operations that changed nothing are dropped.
    fn forget(&mut self, operation: &Operation) {
        let (called, returned) = (operation.called, operation.returned);
        match operation.outcome {
            Outcome::Ok(Answer::Stored(_)) => self.forgotten_puts.push(called, returned),
            Outcome::Ok(Answer::Deleted(true)) => self.forgotten_deletes.push(called, returned),
            _ => {}
        }
    }

    fn add(&mut self, operation: &Operation, condition: Condition) {
        let called = operation.called;
        match (operation.action, condition) {
            // These operations need no tracking, because they have no observable effect. A Put that
            // requires an unknown version only replaces one unread value with another.
            (Action::Get, _)
            | (Action::Delete { .. }, Condition::Absent)
            | (Action::Put { .. }, Condition::UnknownVersion) => {}
            (Action::Delete { .. }, Condition::UnknownVersion) => self.guesses.push(called),
            (Action::Put { .. }, Condition::None) => self.puts.push(called),
            (Action::Delete { .. }, Condition::None) => self.deletes.push(called),
            (Action::Put { .. }, Condition::Absent) => self.creates.push(called),
            (Action::Put { .. }, Condition::Version(version)) => {
                self.replaces.entry(version).or_insert(called);
            }
            (Action::Delete { .. }, Condition::Version(version)) => {
                self.removes.entry(version).or_insert(called);
            }
        }
    }
}
