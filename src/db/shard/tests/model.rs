//! Model-based property test: runs random commands on a shard and on a simple reference model, and
//! compares the results.
//!
//! The commands of a round are committed either individually or as one group. Between rounds, time
//! passes, the wall clock is set back, and the shard is reopened.

use std::collections::BTreeMap;

use kvstore_storage::engine::testing::property;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const ROUNDS_MAX: usize = 20;
const COMMANDS_MAX: usize = 12;
/// Average number of commands in one generated test case.
const COMMANDS_EACH: u32 = 60;

/// The version condition of a generated write.
#[derive(Debug, Clone, Copy)]
enum Condition {
    None,
    Absent,
    /// Expects the key's current version, so the condition holds.
    Holds,
    /// Expects the key's current version plus one, so the condition fails.
    Fails,
}

#[derive(Debug, Clone)]
enum Action {
    Put { key: u8, ttl: Option<u32>, condition: Condition },
    Delete { key: u8, condition: Condition },
    PutMany { keys: Vec<u8>, ttl: Option<u32> },
    Tick,
}

#[derive(Debug, Clone)]
struct Round {
    /// Milliseconds that pass before this batch of commands runs.
    passes: u64,
    /// The time to which the wall clock is set before this batch of commands runs.
    wall: Option<u64>,
    reopen: bool,
    grouped: bool,
    /// The actions to run. Each has an optional request id, and a flag that turns the action into a
    /// retry of the first write with that id.
    actions: Vec<(Action, Option<u8>, bool)>,
}

fn round() -> impl Strategy<Value = Round> {
    let condition = || {
        prop_oneof![
            4 => Just(Condition::None),
            1 => Just(Condition::Absent),
            2 => Just(Condition::Holds),
            1 => Just(Condition::Fails),
        ]
    };
    let ttl = || prop::option::weighted(0.4, 1..4u32);
    let action = prop_oneof![
        5 => (0..6u8, ttl(), condition())
            .prop_map(|(key, ttl, condition)| Action::Put { key, ttl, condition }),
        3 => (0..6u8, condition()).prop_map(|(key, condition)| Action::Delete { key, condition }),
        1 => (vec(0..6u8, 0..4), ttl()).prop_map(|(keys, ttl)| Action::PutMany { keys, ttl }),
        1 => Just(Action::Tick),
    ];
    let actions =
        vec((action, prop::option::weighted(0.4, 0..6u8), any::<bool>()), 1..COMMANDS_MAX);
    let passes = prop_oneof![8 => 0..1_500u64, 1 => 590_000..610_000u64];
    // Only set the clock back, because a wall clock that is ahead speeds up the shard's clock
    // slightly (`raft/clock.rs`).
    let wall = prop::option::weighted(0.2, 0..NOON.as_millis());
    (passes, wall, prop::bool::weighted(0.1), any::<bool>(), actions).prop_map(
        |(passes, wall, reopen, grouped, actions)| Round { passes, wall, reopen, grouped, actions },
    )
}

/// The write that a request id belongs to.
struct Request {
    change: Change,
    outcome: Outcome,
    expires_at: u64,
}

/// The state that a shard ought to have.
#[derive(Default)]
struct Model {
    clock: u64,
    last: u64,
    /// Text, version and expiry of each key.
    documents: BTreeMap<u8, (String, u64, Option<u64>)>,
    requests: BTreeMap<u8, Request>,
}

impl Model {
    fn live(&self, key: u8) -> Option<&(String, u64, Option<u64>)> {
        self.documents
            .get(&key)
            .filter(|(.., expires_at)| expires_at.is_none_or(|at| at > self.clock))
    }

    fn version(&self, key: u8) -> u64 {
        self.live(key).map_or(0, |document| document.1)
    }

    fn put(&mut self, key: u8, text: String, ttl: Option<u32>) {
        self.last += 1;
        let expires_at = ttl.map(|seconds| self.clock + u64::from(seconds) * 1_000);
        self.documents.insert(key, (text, self.last, expires_at));
    }

    fn apply(&mut self, command: &Command, request: Option<u8>) -> Outcome {
        if let Some(id) = request
            && let Some(earlier) = self.requests.get(&id)
            && earlier.expires_at > self.clock
        {
            let is_repeat = earlier.change == command.change;
            return if is_repeat { earlier.outcome.clone() } else { Outcome::RequestIdReused };
        }
        let outcome = self.change(&command.change);
        if let Some(id) = request
            && outcome != Outcome::Done
        {
            let (change, expires_at) = (command.change.clone(), self.clock + 600_000);
            let outcome = outcome.clone();
            self.requests.insert(id, Request { change, outcome, expires_at });
        }
        outcome
    }

    fn change(&mut self, change: &Change) -> Outcome {
        let number = |key: &Key| key.as_bytes()[0] - b'a';
        let text = |value: &Value| String::from_utf8(value.bytes().to_vec()).expect("text");
        match change {
            Change::Put { key, if_version: Some(expected), .. }
            | Change::Delete { key, if_version: Some(expected) }
                if expected.0 != self.version(number(key)) =>
            {
                Outcome::Mismatch {
                    expected: *expected,
                    actual: Version(self.version(number(key))),
                }
            }
            Change::Put { key, value, ttl, .. } => {
                self.put(number(key), text(value), ttl.map(TtlSeconds::get));
                Outcome::Put { version: Version(self.last) }
            }
            Change::Delete { key, .. } => {
                let deleted = self.version(number(key)) != 0;
                self.last += u64::from(deleted);
                self.documents.remove(&number(key));
                Outcome::Delete { deleted }
            }
            Change::PutMany { entries, ttl, .. } => {
                for (key, value) in entries {
                    self.put(number(key), text(value), ttl.map(TtlSeconds::get));
                }
                Outcome::PutMany { count: u32::try_from(entries.len()).expect("few") }
            }
            Change::Tick | Change::Check { .. } => Outcome::Done,
            Change::DeleteMany { .. }
            | Change::Txn(_)
            | Change::TxnStep(..)
            | Change::Split(_)
            | Change::Reshard(_)
            | Change::Lease(_)
            | Change::Etcd(_)
            | Change::KeyHistory(_)
            | Change::Quota(_)
            | Change::Index(_)
            | Change::History(_) => {
                unreachable!("the model does not generate these commands")
            }
        }
    }

    fn check(&self, shard: &Shard) {
        let mut wanted = Vec::new();
        for key in self.documents.keys() {
            if let Some((text, version, expires_at)) = self.live(*key) {
                wanted.push((
                    vec![b'a' + key],
                    text.clone(),
                    Version(*version),
                    expires_at.is_some(),
                ));
            }
        }
        let mut found = Vec::new();
        let reader = shard.reader(&shard.read_handle(Freshness::Stale).expect("it is here"));
        let mut scan = reader.scan(KeyRange::ALL, Direction::Forward).expect("scans");
        while let Some(document) = scan.next().expect("reads") {
            let text = String::from_utf8(document.value().bytes().to_vec()).expect("text");
            let expires = document.ttl_seconds.is_some();
            found.push((document.key.to_vec(), text, document.version(), expires));
        }
        assert_eq!(found, wanted);
        assert_eq!(shard.status().expect("is open").last_version, Version(self.last));
        assert_eq!(shard.status().expect("is open").engine.keys, wanted.len() as u64);
    }
}

fn command(action: &Action, request: Option<u8>, serial: usize, model: &Model) -> Command {
    let name = |key: u8| key_of(key);
    let condition = |key: u8, condition: &Condition| match condition {
        Condition::None => None,
        Condition::Absent => Some(Version::ABSENT),
        Condition::Holds => Some(Version(model.version(key))),
        Condition::Fails => Some(Version(model.version(key) + 1)),
    };
    // Every value is unique.
    let value = |part: usize| json(&format!("{serial}.{part}"));
    let change = match action {
        Action::Put { key, ttl, condition: holds } => Change::Put {
            key: name(*key),
            value: value(0),
            ttl: ttl.and_then(TtlSeconds::new),
            if_version: condition(*key, holds),
        },
        Action::Delete { key, condition: holds } => {
            Change::Delete { key: name(*key), if_version: condition(*key, holds) }
        }
        Action::PutMany { keys, ttl } => Change::PutMany {
            entries: keys.iter().enumerate().map(|(part, key)| (name(*key), value(part))).collect(),
            ttl: ttl.and_then(TtlSeconds::new),
            part_of: None,
        },
        Action::Tick => Change::Tick,
    };
    match (request, &change) {
        // Ticks are internal and have no request id.
        (Some(id), Change::Put { .. } | Change::Delete { .. } | Change::PutMany { .. }) => {
            with_id(&id.to_string(), change)
        }
        _ => change.into(),
    }
}

fn key_of(number: u8) -> Key {
    key(&char::from(b'a' + number).to_string())
}

fn play(rounds: &[Round]) {
    let mut bench = Bench::new();
    let mut model = Model { clock: NOON.as_millis(), ..Model::default() };
    let mut serial = 0;
    for round in rounds {
        if round.reopen {
            bench.reopen();
        }
        if let Some(wall) = round.wall {
            bench.clock.set(Timestamp::from_millis(wall));
        }
        bench.clock.advance(Duration::from_millis(round.passes));
        model.clock += round.passes;
        let parked = round.grouped.then(|| {
            bench.files.hold();
            let ticket = bench.propose(Change::Tick);
            bench.files.wait_for_sync();
            ticket
        });
        let mut tickets = Vec::new();
        for (action, request, repeats) in &round.actions {
            serial += 1;
            let mut command = command(action, *request, serial, &model);
            if *repeats
                && command.request_id.is_some()
                && let Some(earlier) = request.and_then(|id| model.requests.get(&id))
            {
                command.change = earlier.change.clone();
            }
            // Each command runs on the model before it runs on the shard, so conditional writes
            // take their expected versions from the model.
            let request = request.filter(|_| command.request_id.is_some());
            let wanted = model.apply(&command, request);
            let ticket = bench.propose(command.clone());
            if round.grouped {
                tickets.push((ticket, wanted, command));
            } else {
                assert_eq!(wait(ticket).expect("is applied"), wanted, "{command:?}");
            }
        }
        bench.files.release();
        if let Some(ticket) = parked {
            wait(ticket).expect("is applied");
        }
        for (ticket, wanted, command) in tickets {
            assert_eq!(wait(ticket).expect("is applied"), wanted, "{command:?}");
        }
        model.check(bench.shard());
    }
    bench.reopen();
    model.check(bench.shard());
}

#[test]
#[ignore = "long"]
fn shard_matches_the_reference_model() {
    property::check(file!(), (20_000, COMMANDS_EACH), &vec(round(), 1..ROUNDS_MAX), |rounds| {
        play(&rounds);
    });
}
