//! Checks that transactions on lists are strictly serializable, as Elle's list-append does.
//!
//! Each key holds a list, and each element is appended once, so the longest read of a key reveals
//! the order of its writes. The dependency graph has these edges:
//!
//! | edge | from | to |
//! |---|---|---|
//! | write-write | the writer of an element | the writer of the next element |
//! | write-read | the writer of a list's last element | the reader of that list |
//! | read-write | the reader of a list | the writer of an element that the list lacks |
//! | real time | a transaction that completed | a transaction that began later |
//!
//! The history is valid if the graph is acyclic. A read does not include its own transaction's
//! appends. A plain get is a transaction with one read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};

/// A key and the list that it held.
pub type Read = (String, Vec<u64>);

/// The transactions of all clients. The order of the method calls defines real time.
#[derive(Debug, Default)]
pub struct Lists(Mutex<Vec<Transaction>>);

/// A transaction in flight. Its outcome is unknown until it is passed to `done` or `failed`.
#[derive(Debug)]
pub struct Begun(usize);

/// One transaction of a history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transaction {
    appends: Vec<(String, u64)>,
    reads: Vec<Read>,
    ending: Ending,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Unknown,
    Failed,
    /// The transaction committed before the transaction with the given index began.
    Before(usize),
}

/// The reason why no serial order explains a history.
#[derive(Debug, PartialEq, Eq)]
pub enum Anomaly {
    /// Two reads of a key differ, and neither is a prefix of the other.
    Forked(Read, Vec<u64>),
    /// A list has an element twice.
    Repeated(String, u64),
    /// A list has an element that was never appended, or whose transaction failed.
    Unwritten(String, u64),
    /// A dependency cycle: each listed transaction must precede the next one, and the last must
    /// precede the first.
    Cycle(Vec<Transaction>),
}

impl Lists {
    /// Records that a transaction is about to be sent.
    pub fn begin(&self, appends: Vec<(String, u64)>) -> Begun {
        let mut all = self.all();
        all.push(Transaction { appends, reads: Vec::new(), ending: Ending::Unknown });
        Begun(all.len() - 1)
    }

    /// Records that a transaction committed and observed `reads`.
    pub fn done(&self, begun: Begun, reads: Vec<Read>) {
        let mut all = self.all();
        all[begun.0].ending = Ending::Before(all.len());
        all[begun.0].reads = reads;
    }

    /// Records that a transaction was definitely not applied.
    pub fn failed(&self, begun: Begun) {
        self.all()[begun.0].ending = Ending::Failed;
    }

    /// Returns the number of committed transactions that appended something.
    pub fn appended(&self) -> usize {
        let counts =
            |it: &&Transaction| matches!(it.ending, Ending::Before(_)) && !it.appends.is_empty();
        self.all().iter().filter(counts).count()
    }

    /// Checks the history.
    pub fn check(&self) -> Result<(), Anomaly> {
        let all = self.all();
        let mut graph = Graph::of_real_time(&all);
        let mut keys = BTreeMap::<&str, Uses<'_>>::new();
        for (number, it) in all.iter().enumerate().filter(|(_, it)| it.ending != Ending::Failed) {
            for (key, element) in &it.appends {
                keys.entry(key).or_default().writers.insert(*element, number);
            }
            for (key, list) in &it.reads {
                keys.entry(key).or_default().readers.push((number, list));
            }
        }
        for (key, uses) in keys {
            uses.add_edges(key, &mut graph)?;
        }
        let Some(cycle) = graph.cycle() else { return Ok(()) };
        Err(Anomaly::Cycle(cycle.into_iter().filter_map(|node| all.get(node).cloned()).collect()))
    }

    fn all(&self) -> MutexGuard<'_, Vec<Transaction>> {
        self.0.lock().expect("no holder of the lock panics")
    }
}

/// The readers and writers of one key, identified by transaction index.
#[derive(Default)]
struct Uses<'a> {
    writers: BTreeMap<u64, usize>,
    readers: Vec<(usize, &'a [u64])>,
}

impl Uses<'_> {
    fn add_edges(mut self, key: &str, graph: &mut Graph) -> Result<(), Anomaly> {
        let lists = self.readers.iter().map(|(_, list)| *list);
        let longest = lists.max_by_key(|list| list.len()).unwrap_or_default();
        let mut order = Vec::new();
        for (position, element) in longest.iter().enumerate() {
            let Some(writer) = self.writers.remove(element) else {
                let is_repeated = longest[..position].contains(element);
                let anomaly = if is_repeated { Anomaly::Repeated } else { Anomaly::Unwritten };
                return Err(anomaly(key.to_owned(), *element));
            };
            if let Some(earlier) = order.last() {
                graph.add(*earlier, writer);
            }
            order.push(writer);
        }
        for (reader, list) in self.readers {
            if !longest.starts_with(list) {
                return Err(Anomaly::Forked((key.to_owned(), list.to_vec()), longest.to_vec()));
            }
            if let Some(writer) = order[..list.len()].last() {
                graph.add(*writer, reader);
            }
            match order.get(list.len()) {
                Some(writer) => graph.add(reader, *writer),
                // Order this reader before every transaction whose appended element was never read.
                // If such a transaction was never applied, it has no outgoing edge, so it cannot
                // create a false cycle.
                None => self.writers.values().for_each(|unseen| graph.add(reader, *unseen)),
            }
        }
        Ok(())
    }
}

/// The dependency graph as adjacency lists. The first vertices are the transactions. The remaining
/// vertices represent their start times, and are chained to encode real-time order.
struct Graph(Vec<Vec<usize>>);

impl Graph {
    fn of_real_time(all: &[Transaction]) -> Self {
        let moment = |number: usize| all.len() + number;
        let mut graph = Self(vec![Vec::new(); 2 * all.len() + 1]);
        for (number, transaction) in all.iter().enumerate() {
            graph.add(moment(number), moment(number + 1));
            graph.add(moment(number), number);
            if let Ending::Before(next) = transaction.ending {
                graph.add(number, moment(next));
            }
        }
        graph
    }

    fn add(&mut self, from: usize, to: usize) {
        if from != to {
            self.0[from].push(to);
        }
    }

    /// Finds a cycle by depth-first search, following each edge once.
    fn cycle(mut self) -> Option<Vec<usize>> {
        for start in 0..self.0.len() {
            let (mut path, mut on_path) = (vec![start], BTreeSet::from([start]));
            while let Some(&node) = path.last() {
                match self.0[node].pop() {
                    Some(next) if on_path.insert(next) => path.push(next),
                    Some(next) => {
                        return Some(path.into_iter().skip_while(|it| *it != next).collect());
                    }
                    None => {
                        on_path.remove(&node);
                        path.pop();
                    }
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A test transaction: its appends and its reads. The reads are `None` if its outcome is
    /// unknown.
    type Step<'a> = (&'a [(&'a str, u64)], Option<&'a [(&'a str, &'a [u64])]>);

    /// Checks a sequence of rounds. The transactions within a round are concurrent.
    fn check(rounds: &[&[Step<'_>]]) -> Result<(), Anomaly> {
        let lists = Lists::default();
        for round in rounds {
            let begin = |(appends, _): &Step<'_>| {
                lists.begin(appends.iter().map(|&(key, it)| (key.to_owned(), it)).collect())
            };
            let begun: Vec<_> = round.iter().map(begin).collect();
            for (begun, (_, reads)) in begun.into_iter().zip(*round) {
                let Some(reads) = reads else { continue };
                lists.done(begun, reads.iter().map(|&(key, it)| (key.into(), it.into())).collect());
            }
        }
        lists.check()
    }

    fn has_cycle(rounds: &[&[Step<'_>]]) -> bool {
        matches!(check(rounds), Err(Anomaly::Cycle(_)))
    }

    #[test]
    fn stale_read_is_a_cycle_only_after_the_answer() {
        let (write, read): (Step<'_>, Step<'_>) =
            ((&[("a", 1)], Some(&[])), (&[], Some(&[("a", &[])])));
        assert_eq!(check(&[&[write, read]]), Ok(()));
        assert!(has_cycle(&[&[write], &[read]]));
    }

    #[test]
    fn transaction_with_unknown_outcome_is_atomic() {
        let unknown: Step<'_> = (&[("a", 1), ("b", 1)], None);
        let none: Step<'_> = (&[], Some(&[("a", &[]), ("b", &[])]));
        let both: Step<'_> = (&[], Some(&[("a", &[1]), ("b", &[1])]));
        assert_eq!(check(&[&[unknown], &[none]]), Ok(()));
        assert_eq!(check(&[&[unknown], &[none], &[both]]), Ok(()));
        assert!(has_cycle(&[&[unknown], &[both], &[none]]));
        assert!(has_cycle(&[&[unknown, (&[], Some(&[("a", &[1]), ("b", &[])]))]]));
    }

    #[test]
    fn write_skew_and_lost_update_are_cycles() {
        for (one, other) in [("a", "b"), ("a", "a")] {
            let first: Step<'_> = (&[(one, 1)], Some(&[(other, &[])]));
            assert!(has_cycle(&[&[first, (&[(other, 2)], Some(&[(one, &[])]))]]));
            assert_eq!(check(&[&[first, (&[(other, 2)], Some(&[(one, &[1])]))]]), Ok(()));
        }
    }

    #[test]
    fn writes_in_two_orders_are_a_cycle() {
        let writes: [Step<'_>; 2] = [(&[("a", 1), ("b", 1)], None), (&[("a", 2), ("b", 2)], None)];
        assert!(has_cycle(&[&writes, &[(&[], Some(&[("a", &[1, 2]), ("b", &[2, 1])]))]]));
    }

    #[test]
    fn impossible_lists_are_named() {
        let writes: [Step<'_>; 2] = [(&[("a", 1)], None), (&[("a", 2)], None)];
        let read = |reads| check(&[&writes, &[(&[], Some(reads))]]);
        assert_eq!(read(&[("a", &[1, 1])]), Err(Anomaly::Repeated("a".into(), 1)));
        assert!(matches!(read(&[("a", &[1]), ("a", &[2])]), Err(Anomaly::Forked(..))));
        let lists = Lists::default();
        lists.failed(lists.begin(vec![("a".into(), 1)]));
        lists.done(lists.begin(Vec::new()), vec![("a".into(), vec![1])]);
        assert_eq!(lists.check(), Err(Anomaly::Unwritten("a".into(), 1)));
    }
}
