//! The table of all configuration keys, assembled from one module per topic.
//!
//! To add a key, add a field to [`Config`] and an entry in the topic's module. The entry's
//! description appears in the generated configuration reference. Each entry has a typed setter, so
//! it cannot fill a field of the wrong type. A test sets every key to its minimum and maximum, which
//! guarantees that the integer conversion in [`narrow`] cannot fail.

mod cluster;
mod etcd;
mod legacy;
mod limits;
mod maintenance;
mod node;
mod security;
mod serving;
mod storage;
mod traces;

use std::time::Duration;

pub(super) use self::legacy::{FOREIGN, REFUSED};
use super::keys::{Key, Kind};
use super::settings::Config;

const KB: u64 = 1 << 10;
const MB: u64 = 1 << 20;
const GB: u64 = 1 << 30;
const TB: u64 = 1 << 40;
const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// Maximum number of replicas of a shard.
pub const REPLICATION_FACTOR_MAX: u64 = 9;

/// Every key, in the order of the documentation.
pub static KEYS: &[Key] = &concat::<{ count(TOPICS) }>(TOPICS);

const TOPICS: &[&[Key]] = &[
    node::KEYS,
    storage::KEYS,
    cluster::KEYS,
    limits::KEYS,
    serving::KEYS,
    etcd::KEYS,
    traces::KEYS,
    maintenance::KEYS,
    security::KEYS,
];

const fn count(topics: &[&[Key]]) -> usize {
    match topics {
        [] => 0,
        [first, rest @ ..] => first.len() + count(rest),
    }
}

/// Concatenates the topics at compile time, so that [`KEYS`] is a plain slice.
const fn concat<const N: usize>(mut topics: &[&[Key]]) -> [Key; N] {
    // The loop overwrites every element.
    let mut all = [const { Key { ..node::KEYS[0] } }; N];
    let mut start = 0;
    while let [topic, rest @ ..] = topics {
        let mut index = 0;
        while index < topic.len() {
            all[start + index] = Key { ..topic[index] };
            index += 1;
        }
        start += topic.len();
        topics = rest;
    }
    all
}

const fn key(path: &'static str, default: &'static str, about: &'static str, kind: Kind) -> Key {
    Key { path, default, about, secret: false, aliases: &[], kind }
}

/// Converts a setting's validated value to the integer type of its configuration field.
fn narrow<T: TryFrom<u64>>(number: u64) -> T {
    let Ok(number) = T::try_from(number) else {
        unreachable!("a setting's allowed range fits the integer type of its field")
    };
    number
}

fn word<T>(word: Option<T>) -> T {
    word.expect("every allowed value of the setting is a variant of its enum")
}

fn above_zero(duration: Duration) -> Option<Duration> {
    (!duration.is_zero()).then_some(duration)
}

fn is_non_empty(text: &str) -> bool {
    !text.is_empty()
}

impl Default for Config {
    /// Returns a configuration in which every setting has its default value.
    fn default() -> Self {
        let mut config = Self::blank();
        for key in KEYS {
            key.apply(&mut config, key.default).expect("every default value is valid");
        }
        config
    }
}
