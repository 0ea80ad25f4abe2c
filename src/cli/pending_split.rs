//! Describes an upcoming automatic split for `status`, `doctor` and `node list`.

use serde_json::{Value, json};

use super::findings::Finding;
use super::output::age;
use crate::backup::key_group_rule;
use crate::cluster::{KeyGroups, ShardLayout};
use crate::proto::admin::PendingSplit;

const POSTPONE_COMMAND: &str = "kvstore cluster split --postpone 24h";

fn key_groups(split: &PendingSplit) -> Option<KeyGroups> {
    key_group_rule::decode(split.key_groups.as_ref()).ok().flatten()
}

/// Returns the split's layout and countdown.
fn describe(split: &PendingSplit) -> String {
    let layout = ShardLayout { shards: split.shards, key_groups: key_groups(split) };
    let into = if split.shards == 0 { String::new() } else { format!(" into {layout}") };
    let postponed = if split.postponed { " (postponed)" } else { "" };

    match split.remaining_seconds {
        Some(seconds) => {
            format!(
                "the cluster splits{into} in {}{postponed}, which cannot be undone",
                age(seconds)
            )
        }
        None => format!("a split{into} is pending{postponed}: {}", split.waiting_for),
    }
}

/// Returns one line with the countdown and the command that postpones it.
pub(super) fn notice(split: &PendingSplit) -> String {
    format!("{}; to postpone it, run: {POSTPONE_COMMAND}", describe(split))
}

/// Returns the finding of `doctor`, which concerns all `nodes`.
pub(super) fn finding(split: &PendingSplit, nodes: &[&str]) -> Finding {
    let remedy = format!(
        "review it with kvstore cluster split --dry-run; to postpone it, run {POSTPONE_COMMAND}"
    );
    Finding::warn("split_pending", nodes, describe(split), &remedy)
}

/// Returns the value of the field `pendingSplit`, which is null if no split is pending.
pub(super) fn to_json(split: Option<&PendingSplit>) -> Value {
    let Some(split) = split else { return Value::Null };
    json!({
        "shards": split.shards,
        "keyGroups": key_groups(split),
        "remainingSeconds": split.remaining_seconds,
        "waitingFor": split.waiting_for,
        "postponed": split.postponed,
        "effects": split.effects,
        "postponeCommand": POSTPONE_COMMAND,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_has_the_countdown_or_the_reason_for_waiting() {
        let mut split = PendingSplit::default();
        split.waiting_for = "node n2 is down".to_owned();
        assert!(notice(&split).starts_with("a split is pending: node n2 is down; to postpone"));

        split.shards = 16;
        split.remaining_seconds = Some(1_750.5);
        assert_eq!(
            notice(&split),
            "the cluster splits into 16 shards with no key groups in 29m 10s, which cannot be undone; to postpone it, run: kvstore cluster split --postpone 24h"
        );
    }
}
