//! Derives membership, split, index, history and quota events from a change of the cluster state.
//! The node that commits the change records them, so no transition has to know about events.

use std::time::Duration;

use jiff::SignedDuration;
use kvstore_core::cluster::{
    ClusterState, HistoryCatalog, HistoryPolicy, IndexCatalog, IndexDefinition, KeyPattern,
    NodeLifecycle, NodeName, Quota, QuotaCatalog,
};

use super::{Event, EventKind};

/// Returns the events that turn `before` into `after`.
pub(in crate::node) fn events_between(before: &ClusterState, after: &ClusterState) -> Vec<Event> {
    let departed = before.members.keys().filter(|name| !after.members.contains_key(*name));
    let names = after.members.keys().chain(departed);

    let mut events: Vec<_> = names.filter_map(|name| member_change(name, before, after)).collect();
    events.extend(split_change(before, after));
    events.extend(index_events(before.indexes(), after.indexes(), "dropped"));
    events.extend(index_events(after.indexes(), before.indexes(), "created"));
    events.extend(policy_events(before.key_history(), after.key_history()));
    events.extend(quota_events(before.quotas(), after.quotas()));
    if before.version > 0 && after.version > before.version {
        let text = format!("the cluster was upgraded to version {}", after.version);
        events.push(Event::new(EventKind::Membership, &text).with("change", "upgraded"));
    }
    events
}

fn member_change(name: &NodeName, before: &ClusterState, after: &ClusterState) -> Option<Event> {
    let (change, text) = match (before.members.get(name), after.members.get(name)) {
        (None, _) => ("joined", "joined the cluster"),
        (_, None) => ("left", "left the cluster"),
        (Some(old), Some(new)) if old.life != new.life => match new.life {
            NodeLifecycle::Member => ("restored", "is a full member again"),
            NodeLifecycle::Draining => ("draining", "is being drained"),
            NodeLifecycle::Leaving => ("leaving", "is being removed"),
            NodeLifecycle::Lost => {
                ("lost", "was declared lost, and its replicas are being rebuilt")
            }
        },
        (Some(old), Some(new)) if old.meta != new.meta => ("renewed", "rejoined after losing data"),
        _ => match (before.is_cordoned(name), after.is_cordoned(name)) {
            (false, true) => ("cordoned", "was cordoned"),
            (true, false) => ("uncordoned", "was uncordoned"),
            _ => return None,
        },
    };

    let event = Event::new(EventKind::Membership, &format!("node {name} {text}"));
    Some(event.with("member", name).with("change", change))
}

fn split_change(before: &ClusterState, after: &ClusterState) -> Option<Event> {
    let postponement = after.split_postponement();
    let old = before.current_groups();
    let new = after.current_groups();

    let (change, text) = if old != new {
        let verb = if new.layout.shards < old.layout.shards { "merged" } else { "split" };
        ("done", format!("the cluster was {verb} into {}", new.layout))
    } else if let (None, Some(next)) = (before.next_groups(), after.next_groups()) {
        let noun = if next.layout.shards < old.layout.shards { "merge" } else { "split" };
        ("begun", format!("the {noun} into {} began", next.layout))
    } else if before.is_splitting() && !after.is_splitting() {
        let reason = after.split_cancellation().unwrap_or_default();
        ("cancelled", format!("the split was cancelled, because {reason}"))
    } else if postponement.request == before.split_postponement().request {
        return None;
    } else if postponement.seconds == 0 {
        ("resumed", "the postponement of the automatic split was removed".to_owned())
    } else {
        let delay = Duration::from_secs(postponement.seconds.into());
        let delay = SignedDuration::try_from(delay).unwrap_or(SignedDuration::MAX);
        ("postponed", format!("the automatic split was postponed by {delay:#}"))
    };
    Some(Event::new(EventKind::Split, &text).with("change", change))
}

/// Returns an event with `change` for each index that is in `catalog` but not in `other`.
fn index_events(catalog: &IndexCatalog, other: &IndexCatalog, change: &str) -> Vec<Event> {
    let describe = |index: &IndexDefinition| {
        Event::new(EventKind::Index, &format!("index {} was {change}", index.name()))
            .with("index", index.name())
            .with("change", change)
            .with_restricted("prefix", index.pattern().map_or(index.prefix(), KeyPattern::as_str))
    };

    let changed = catalog.indexes.iter().filter(|(id, _)| !other.indexes.contains_key(*id));
    changed.map(|(_, index)| describe(index)).collect()
}

/// Returns an event for each history policy that was removed or added, or has new limits.
fn policy_events(before: &HistoryCatalog, after: &HistoryCatalog) -> Vec<Event> {
    let describe = |policy: &HistoryPolicy, change: &str| {
        let (versions, keep_seconds) = policy.requested_limits();
        Event::new(EventKind::History, &format!("a history policy was {change}"))
            .with("change", change)
            .with("versions", versions)
            .with("keep_seconds", keep_seconds)
            .with_restricted(policy.scope.kind(), policy.scope.as_str())
    };

    let removed = before.policies.iter().filter(|old| after.get(old.id).is_none());
    let changed = after.policies.iter().filter_map(|new| match before.get(new.id) {
        None => Some(describe(new, "enabled")),
        Some(old) if old.requested_limits() == new.requested_limits() => None,
        Some(_) => Some(describe(new, "changed")),
    });
    removed.map(|old| describe(old, "disabled")).chain(changed).collect()
}

/// Returns an event for each quota that was deleted or created, or has other limits.
fn quota_events(before: &QuotaCatalog, after: &QuotaCatalog) -> Vec<Event> {
    let limit = |limit: Option<u64>| limit.map_or_else(|| "none".to_owned(), |it| it.to_string());
    let describe = |quota: &Quota, change: &str| {
        Event::new(EventKind::Quota, &format!("a quota was {change}"))
            .with("change", change)
            .with("max_bytes", limit(quota.max_bytes))
            .with("max_keys", limit(quota.max_keys))
            .with_restricted(quota.scope.kind(), quota.scope.as_str())
    };

    let removed = before.quotas.iter().filter(|old| after.get(old.id).is_none());
    let changed = after.quotas.iter().filter_map(|new| match before.get(new.id) {
        None => Some(describe(new, "created")),
        Some(old) => (old != new).then(|| describe(new, "changed")),
    });
    removed.map(|old| describe(old, "deleted")).chain(changed).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kvstore_core::cluster::{Settings, SplitPreference};

    use super::*;
    use crate::node::testing::newcomer;

    #[test]
    fn each_transition_is_described() {
        let names: BTreeSet<_> = ["n1", "n2", "n3", "n4"].map(NodeName::from).into();
        let founders = names.iter().map(newcomer).collect();
        let mut state = ClusterState::found_whole(founders, 4, Settings::default());
        let mut check = |transition: &dyn Fn(&mut ClusterState) -> bool, expected: &[&str]| {
            let before = state.clone();
            assert!(transition(&mut state), "{expected:?}");
            let texts: Vec<_> =
                events_between(&before, &state).into_iter().map(|it| it.text).collect();
            assert_eq!(texts, expected);
        };

        let n4 = NodeName::from("n4");
        check(&|state| state.cordon(&n4, &[1, 2, 3]).is_ok(), &["node n4 was cordoned"]);
        check(&|state| state.uncordon(&n4).is_ok(), &["node n4 was uncordoned"]);
        check(&|state| state.uncordon(&n4).is_ok(), &[]);
        check(
            &|state| state.postpone_split(86_400).is_ok(),
            &["the automatic split was postponed by 24h"],
        );
        check(&|state| state.shorten_split_postponement(state.split_postponement(), 60), &[]);
        check(
            &|state| state.postpone_split(0).is_ok(),
            &["the postponement of the automatic split was removed"],
        );
        check(
            &|state| state.split_automatically(SplitPreference::default(), &names),
            &["the split into 4 shards with no key groups began"],
        );
        check(
            &|state| state.cancel_split("a disk was full").is_ok(),
            &["the split was cancelled, because a disk was full"],
        );
        let index = IndexDefinition::new("by-age", "", &["/age".to_owned()], None).expect("valid");
        check(&|state| state.create_index(&index).is_ok(), &["index by-age was created"]);
        check(&|state| state.create_index(&index).is_ok(), &[]);
        check(&|state| state.drop_index("by-age"), &["index by-age was dropped"]);
        check(&|state| state.remove(&n4).is_ok(), &["node n4 is being removed"]);
        check(&|state| state.members.remove(&n4).is_some(), &["node n4 left the cluster"]);
    }
}
