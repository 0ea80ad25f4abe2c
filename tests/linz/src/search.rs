//! Searches for a linearization of a key's steps: Wing and Gong's algorithm with Lowe's state
//! memoization ("Testing for linearizability", 2017).
//!
//! The search takes steps one by one. A step may come next if it was called before any remaining
//! step returned. Trying all candidates is exponential in the number of clients, so the search
//! prunes:
//!
//! * A read-only step (a Get, a mismatch, a Delete of an absent key) that matches the current state
//!   is taken immediately, because it cannot block another step.
//! * Of the Puts, only the one with the next version is a candidate.
//! * An optional write is placed only right before a pending step that needs it. An earlier
//!   position would have the same effect, and an unneeded write can be omitted. Only the number of
//!   each kind matters.
//! * Each state is visited once. A state consists of the taken steps, the register, and the counts
//!   of optional writes used.
//!
//! The search then only has to place Deletes and optional writes.

use std::collections::HashSet;

use crate::history::Version;
use crate::plan::{Condition, Effect, Optional, Plan, Step};

/// The result of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Found {
    /// There is a valid order.
    Order,
    /// There is no valid order.
    None,
    /// The search needed more states than allowed.
    GaveUp,
}

/// The content of the register.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Register {
    Absent,
    Version(Version),
    /// The register holds a value that no client read, from a write that may or may not have been
    /// applied.
    Unread,
}

/// The number of optional (possibly applied) writes of each kind that the search has linearized so
/// far.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Used {
    puts: u32,
    creates: u32,
    deletes: u32,
    guesses: u32,
}

/// The state of a search, apart from the set of steps that are already linearized.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct State {
    register: Register,
    used: Used,
}

/// A candidate transition of the search. It holds the resulting state and the step that is
/// linearized. There is no step if the transition applies an optional (possibly applied) write.
#[derive(Debug, Clone, Copy)]
struct Move {
    state: State,
    step: Option<usize>,
}

/// The search states that were already visited. Each entry has a `State` and the set of linearized
/// steps, in the compact form that `Bits::trimmed` returns.
type Seen = HashSet<(State, usize, Box<[u64]>)>;

/// A backtracking point.
struct Frame {
    state: State,
    /// The number of steps that were linearized at this point.
    depth: usize,
    moves: Vec<Move>,
}

/// Searches through at most `states_max` states.
pub(crate) fn search(plan: &Plan, states_max: usize) -> Found {
    let mut search = Search::new(plan);
    let mut seen = Seen::new();
    let mut frames: Vec<Frame> = Vec::new();
    loop {
        search.take_matching_reads();
        if search.left.is_empty() {
            return Found::Order;
        }
        let (first, words) = search.taken.trimmed();
        if seen.insert((search.state, first, words)) {
            if seen.len() > states_max {
                return Found::GaveUp;
            }
            let moves = search.moves();
            frames.push(Frame { state: search.state, depth: search.order.len(), moves });
        }
        let next = loop {
            let Some(frame) = frames.last_mut() else { return Found::None };
            search.back_to(frame.depth, frame.state);
            match frame.moves.pop() {
                Some(next) => break next,
                None => frames.pop(),
            };
        };
        search.state = next.state;
        if let Some(step) = next.step {
            search.take(step);
        }
    }
}

struct Search<'a> {
    plan: &'a Plan,
    state: State,
    /// The steps linearized so far, in order, each with the latest call time up to that step. Steps
    /// that found an absent key or a version mismatch do not advance this time, because they could
    /// also be linearized later, when the key is absent again.
    order: Vec<(usize, u64)>,
    taken: Bits,
    left: Events,
    /// Versions of the Puts, in order.
    versions: Vec<Version>,
    /// The number of Puts linearized so far.
    puts: usize,
}

impl<'a> Search<'a> {
    fn new(plan: &'a Plan) -> Self {
        let mut versions: Vec<_> = plan
            .steps
            .iter()
            .filter_map(|step| match step.effect {
                Effect::Put(version, _) => Some(version),
                _ => None,
            })
            .collect();
        versions.sort_unstable();
        Self {
            plan,
            state: State { register: Register::Absent, used: Used::default() },
            order: Vec::new(),
            taken: Bits::new(plan.steps.len()),
            left: Events::new(plan),
            versions,
            puts: 0,
        }
    }

    fn take(&mut self, step: usize) {
        self.left.remove(step);
        self.taken.set(step, true);
        let Step { called, effect, .. } = self.plan.steps[step];
        let counts = !matches!(effect, Effect::Mismatch(_) | Effect::Saw(None));
        self.order.push((step, self.until().max(if counts { called } else { 0 })));
        self.puts += usize::from(matches!(effect, Effect::Put(..)));
    }

    /// Returns the latest call time among the steps linearized so far, as recorded in `order`.
    fn until(&self) -> u64 {
        self.order.last().map_or(0, |(_, until)| *until)
    }

    fn back_to(&mut self, depth: usize, state: State) {
        while self.order.len() > depth {
            let (step, _) = self.order.pop().expect("it is longer than the depth");
            self.left.restore(step);
            self.taken.set(step, false);
            self.puts -= usize::from(matches!(self.plan.steps[step].effect, Effect::Put(..)));
        }
        self.state = state;
    }

    /// Linearizes every read-only step whose response matches the current state of the register.
    fn take_matching_reads(&mut self) {
        let (steps, register) = (&self.plan.steps, self.state.register);
        loop {
            let mut right = self
                .left
                .next_ones()
                .filter(|step| is_matching_read(steps[*step].effect, register));
            let Some(step) = right.next() else { return };
            drop(right);
            self.take(step);
        }
    }

    /// Returns the candidate moves, with the most promising move last.
    fn moves(&self) -> Vec<Move> {
        let mut takes = Vec::new();
        let mut wanted = Wanted::default();
        for step in self.left.next_ones() {
            let effect = self.plan.steps[step].effect;
            if !self.has_its_turn(effect) {
                continue;
            }
            match after(effect, self.state.register) {
                Ok(register) => {
                    let state = State { register, used: self.state.used };
                    takes.push(Move { state, step: Some(step) });
                }
                Err(wants) => wanted.add(wants),
            }
        }
        let mut moves = Vec::new();
        if let Some(now) = self.left.first_return() {
            let able = Able { optional: &self.plan.optional, now, until: self.until() };
            // Also try the opposite of the wanted register state, because reaching the wanted state
            // may take two optional writes. For example, the key may be deleted and then created.
            // Or a Put may store a value that is never read, and a Delete that is conditional on an
            // unknown version (`guesses`) may then remove that value.
            let guess = able.has_more(&self.plan.optional.guesses, self.state.used.guesses);
            if wanted.absent || wanted.unread {
                able.become_absent(self.state, &mut moves);
            }
            if wanted.unread || wanted.absent && guess {
                able.become_unread(self.state, &mut moves);
            }
        }
        moves.extend(takes);
        moves
    }

    /// Returns false for a Put that cannot be linearized yet, because Puts must be linearized in
    /// version order.
    fn has_its_turn(&self, effect: Effect) -> bool {
        match effect {
            Effect::Put(version, _) => self.versions.get(self.puts) == Some(&version),
            _ => true,
        }
    }
}

/// The register states that would unblock pending steps.
#[derive(Debug, Clone, Copy, Default)]
struct Wanted {
    absent: bool,
    /// True if a pending step needs a version that was never read, or any version other than the
    /// current one.
    unread: bool,
}

impl Wanted {
    const NOTHING: Self = Self { absent: false, unread: false };
    const ABSENT: Self = Self { absent: true, unread: false };
    const UNREAD: Self = Self { absent: false, unread: true };

    fn add(&mut self, other: Self) {
        self.absent |= other.absent;
        self.unread |= other.unread;
    }
}

/// True if a step is read-only and its response matches the register's current content.
fn is_matching_read(effect: Effect, register: Register) -> bool {
    matches!(effect, Effect::Saw(_) | Effect::Mismatch(_)) && after(effect, register).is_ok()
}

/// Returns the register after applying `effect`. If the effect is impossible now, returns the
/// register states that would make it possible.
fn after(effect: Effect, register: Register) -> Result<Register, Wanted> {
    match effect {
        Effect::Saw(None) if register != Register::Absent => Err(Wanted::ABSENT),
        Effect::Saw(Some(version)) if register != Register::Version(version) => {
            Err(Wanted::NOTHING)
        }
        Effect::Saw(_) => Ok(register),
        Effect::Mismatch(condition) => match condition {
            Condition::Absent if register == Register::Absent => Err(Wanted::UNREAD),
            Condition::Version(version) if register == Register::Version(version) => {
                Err(Wanted::UNREAD)
            }
            _ => Ok(register),
        },
        Effect::Put(version, condition) => {
            holds(condition, register).map(|()| Register::Version(version))
        }
        Effect::Removed(condition) => {
            holds(condition, register)?;
            if register == Register::Absent { Err(Wanted::UNREAD) } else { Ok(Register::Absent) }
        }
    }
}

fn holds(condition: Condition, register: Register) -> Result<(), Wanted> {
    let (right, wanted) = match condition {
        Condition::None => (true, Wanted::NOTHING),
        Condition::Absent => (register == Register::Absent, Wanted::ABSENT),
        Condition::Version(version) => (register == Register::Version(version), Wanted::NOTHING),
        Condition::UnknownVersion => (register == Register::Unread, Wanted::UNREAD),
    };
    if right { Ok(()) } else { Err(wanted) }
}

/// Determines which optional writes may be linearized next.
struct Able<'a> {
    optional: &'a Optional,
    /// The earliest return time among the remaining steps. An optional write is eligible only if it
    /// was called before this time.
    now: u64,
    /// The latest call time among the steps linearized so far. A write whose response is ignored is
    /// eligible only if it returned after this time.
    until: u64,
}

impl Able<'_> {
    fn has_more(&self, calls: &[u64], used: u32) -> bool {
        calls.get(used as usize).is_some_and(|called| *called < self.now)
    }

    fn is_called(&self, call: Option<&u64>) -> bool {
        call.is_some_and(|called| *called < self.now)
    }

    /// Adds a move for each kind of eligible optional write that makes the key absent.
    fn become_absent(&self, state: State, moves: &mut Vec<Move>) {
        let State { register, used } = state;
        if register == Register::Absent {
            return;
        }
        let mut push = |used| {
            moves.push(Move { state: State { register: Register::Absent, used }, step: None });
        };
        if register == Register::Unread && self.has_more(&self.optional.guesses, used.guesses) {
            push(Used { guesses: used.guesses + 1, ..used });
        }
        if self.optional.forgotten_deletes.is_open(self.now, self.until) {
            push(used);
        }
        if self.has_more(&self.optional.deletes, used.deletes) {
            push(Used { deletes: used.deletes + 1, ..used });
        }
        if let Register::Version(version) = register
            && self.is_called(self.optional.removes.get(&version))
        {
            push(used);
        }
    }

    /// Adds a move for each kind of eligible optional write that gives the key a version that was
    /// never read.
    fn become_unread(&self, state: State, moves: &mut Vec<Move>) {
        let State { register, used } = state;
        if register == Register::Unread {
            return;
        }
        let mut push = |used| {
            moves.push(Move { state: State { register: Register::Unread, used }, step: None });
        };
        if self.optional.forgotten_puts.is_open(self.now, self.until) {
            push(used);
        }
        if self.has_more(&self.optional.puts, used.puts) {
            push(Used { puts: used.puts + 1, ..used });
        }
        if register == Register::Absent && self.has_more(&self.optional.creates, used.creates) {
            push(Used { creates: used.creates + 1, ..used });
        }
        if let Register::Version(version) = register
            && self.is_called(self.optional.replaces.get(&version))
        {
            push(used);
        }
    }
}

/// The set of steps that are already linearized.
struct Bits {
    words: Vec<u64>,
}

impl Bits {
    fn new(bits: usize) -> Self {
        Self { words: vec![0; bits.div_ceil(64)] }
    }

    fn set(&mut self, bit: usize, on: bool) {
        let (word, mask) = (bit / 64, 1 << (bit % 64));
        if on {
            self.words[word] |= mask;
        } else {
            self.words[word] &= !mask;
        }
    }

    /// Returns a compact form of the bitset: the index of the first word that is not all ones, and
    /// the words from there without trailing zero words. The result is short, because steps are
    /// indexed by call time and are taken in roughly that order.
    fn trimmed(&self) -> (usize, Box<[u64]>) {
        let first = self.words.iter().position(|word| *word != u64::MAX);
        let first = first.unwrap_or(self.words.len());
        let end = self.words.iter().rposition(|word| *word != 0).map_or(0, |last| last + 1);
        (first, self.words[first..end.max(first)].into())
    }
}

/// Calls and returns of the remaining steps, in order. A doubly linked list over 0 (the sentinel),
/// `2 * step + 1` (a step's call) and `2 * step + 2` (its return). Steps must be restored in
/// reverse order of removal.
struct Events {
    next: Vec<usize>,
    previous: Vec<usize>,
    /// The time of each event.
    at: Vec<u64>,
}

/// The position after the last event.
const END: usize = 0;

impl Events {
    fn new(plan: &Plan) -> Self {
        let mut at = vec![0];
        for step in &plan.steps {
            at.extend([step.called, step.returned]);
        }
        let mut events: Vec<usize> = (1..at.len()).collect();
        events.sort_unstable_by_key(|event| at[*event]);
        let (mut next, mut previous) = (vec![END; at.len()], vec![END; at.len()]);
        let mut last = 0;
        for event in events {
            next[last] = event;
            previous[event] = last;
            last = event;
        }
        next[last] = END;
        previous[END] = last;
        Self { next, previous, at }
    }

    fn is_empty(&self) -> bool {
        self.next[0] == END
    }

    fn remove(&mut self, step: usize) {
        for event in [2 * step + 1, 2 * step + 2] {
            let (previous, next) = (self.previous[event], self.next[event]);
            self.next[previous] = next;
            self.previous[next] = previous;
        }
    }

    fn restore(&mut self, step: usize) {
        for event in [2 * step + 2, 2 * step + 1] {
            let (previous, next) = (self.previous[event], self.next[event]);
            self.next[previous] = event;
            self.previous[next] = event;
        }
    }

    /// Returns the steps that may come next: those called before any remaining step returned.
    fn next_ones(&self) -> impl Iterator<Item = usize> {
        let calls = std::iter::successors(Some(self.next[0]), |event| Some(self.next[*event]));
        calls.take_while(|event| event % 2 == 1).map(|event| event / 2)
    }

    /// Returns the time of the first return of the remaining steps.
    fn first_return(&self) -> Option<u64> {
        let mut event = self.next[0];
        while event % 2 == 1 {
            event = self.next[event];
        }
        (event != END).then(|| self.at[event])
    }
}
