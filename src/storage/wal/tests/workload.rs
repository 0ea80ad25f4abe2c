//! A random, single-threaded workload with several owners, and a checker that compares a recovered
//! log with the acknowledgements that the workload received.

use std::cell::RefCell;
use std::collections::BTreeMap;

use super::*;

/// A deterministic pseudo-random number generator (SplitMix64).
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }
}

/// The acknowledgements and errors that the workload received from the log.
#[derive(Debug, Default, Clone)]
pub(super) struct Acknowledgements {
    /// Every record that was appended, in order.
    pub(super) records: Vec<Seen>,
    /// How many records are guaranteed to survive a power loss (`synced`) and a process kill
    /// (`written`).
    pub(super) synced: usize,
    pub(super) written: usize,
    /// First position each owner still needs.
    pub(super) needed: BTreeMap<Owner, Position>,
    /// How many appends failed because the disk was full (`disk_full`), or because a segment could
    /// not be created for another reason (`not_made`). `poisoned` is set if any operation found the
    /// log poisoned.
    pub(super) disk_full: u64,
    pub(super) not_made: u64,
    pub(super) poisoned: bool,
}

impl Acknowledgements {
    /// Notes that `count` records have reached `level`.
    fn reached(&mut self, count: usize, level: Level) {
        self.written = self.written.max(count);
        if level == Level::Sync {
            self.synced = self.synced.max(count);
        }
    }

    /// Checks the recovered records (`seen`) against the appended records. The `sure` argument is
    /// the number of records, counted from the start of the log, that were guaranteed to survive.
    pub(super) fn check(&self, seen: &[Seen], sure: usize) -> Result<(), String> {
        let Some(first) = seen.first() else {
            let lost = self.records[..sure].iter().find(|record| self.needs(record));
            return lost.map_or(Ok(()), |lost| Err(format!("{} is lost", lost.position)));
        };
        let start = self.records.iter().position(|record| record.position == first.position);
        let start = start.ok_or_else(|| format!("{} was never appended", first.position))?;
        if let Some(lost) = self.records[..start].iter().find(|record| self.needs(record)) {
            return Err(format!("{} was needed and is gone", lost.position));
        }
        for (expected, seen) in self.records[start..].iter().zip(seen) {
            if expected != seen {
                return Err(format!("{} became {}", expected.position, seen.position));
            }
        }
        let end = start + seen.len();
        if end > self.records.len() {
            return Err("more records than were appended".to_owned());
        }
        if end < sure {
            return Err(format!("{end} records are left of {sure} that were acknowledged"));
        }
        Ok(())
    }

    fn needs(&self, record: &Seen) -> bool {
        self.needed.get(&record.owner).is_none_or(|&needed| record.position >= needed)
    }
}

/// Runs `steps` random operations, chosen by `seed`, against the log. `acks` is updated after each
/// operation, so that it is accurate if an operation fails.
pub(super) fn run(wal: &Wal, seed: u64, steps: u32, acks: &mut Acknowledgements) {
    let mut random = Random(seed);
    // Discard callback results left over from an earlier log.
    take_called();
    for _ in 0..steps {
        match random.below(16) {
            0..=7 => append_one(wal, &mut random, acks),
            8 | 9 => commit_one(wal, &mut random, acks, Level::Sync),
            10 | 11 => commit_one(wal, &mut random, acks, Level::Buffered),
            12 => note(acks, wal.maintain()),
            13 => release_some(wal, &mut random, acks),
            14 => register(wal, acks),
            _ => _ = wal.drive(),
        }
        // A successful callback is an acknowledgement, just like a commit that returned.
        for (count, level) in take_called() {
            acks.reached(count, level);
        }
    }
}

thread_local! {
    static CALLED: RefCell<Vec<(usize, Level)>> = const { RefCell::new(Vec::new()) };
}

fn take_called() -> Vec<(usize, Level)> {
    CALLED.with_borrow_mut(std::mem::take)
}

fn note(acks: &mut Acknowledgements, outcome: Result<()>) {
    match outcome {
        Ok(()) | Err(Error::Io { operation: Operation::Remove, .. }) => {}
        Err(Error::DiskFull { .. }) => acks.disk_full += 1,
        Err(Error::Poisoned { .. }) => acks.poisoned = true,
        Err(error @ Error::Io { .. }) if error.changed_nothing() => acks.not_made += 1,
        Err(error) => panic!("unexpected error: {error}"),
    }
}

fn append_one(wal: &Wal, random: &mut Random, acks: &mut Acknowledgements) {
    let owner = Owner(random.below(3));
    let kind = Kind(16 + u8::try_from(random.below(4)).expect("small"));
    // Now and then a record is larger than a segment.
    let length = if random.below(24) == 0 { 3000 } else { random.below(300) };
    let number = acks.records.len() as u64;
    let byte = |n: u64| ((n * 7 + number) % 251).to_le_bytes()[0];
    let body: Vec<u8> = (0..length).map(byte).collect();
    match wal.append(owner, kind, &[&body]) {
        Ok(position) => {
            assert!(!acks.poisoned, "appended to a poisoned log");
            acks.needed.entry(owner).or_insert(position);
            acks.records.push(Seen { position, owner, kind, body });
        }
        Err(error) => note(acks, Err(error)),
    }
}

fn commit_one(wal: &Wal, random: &mut Random, acks: &mut Acknowledgements, level: Level) {
    let count = acks.records.len();
    if count == 0 {
        return;
    }
    // Pick one of the four newest records at random, and commit the log up to that record.
    let index = count - 1 - usize::try_from(random.below(4)).expect("small").min(count - 1);
    let outcome = wal.commit(acks.records[index].position, level);
    if outcome.is_ok() {
        acks.reached(index + 1, level);
    }
    note(acks, outcome);
}

fn release_some(wal: &Wal, random: &mut Random, acks: &mut Acknowledgements) {
    let count = acks.records.len();
    if count == 0 {
        return;
    }
    // Release only durable records, as an engine does after a flush, or a Raft group after purging
    // its log.
    let index = usize::try_from(random.below(count as u64)).expect("small").min(acks.synced);
    let Some(position) = acks.records.get(index).map(|record| record.position) else { return };
    for owner in 0..3 {
        let needed = acks.needed.entry(Owner(owner)).or_insert(position);
        *needed = (*needed).max(position);
        wal.release(Owner(owner), *needed);
    }
}

fn register(wal: &Wal, acks: &Acknowledgements) {
    let Some(last) = acks.records.last() else { return };
    let count = acks.records.len();
    let callback = move |outcome: Result<()>| {
        if outcome.is_ok() {
            CALLED.with_borrow_mut(|called| called.push((count, Level::Sync)));
        }
    };
    wal.on_level(last.position, Level::Sync, callback).expect("a position of the log");
}
