//! Tests what counting for quotas costs a replica, and which tenants the replica reports as changed.

use kvstore_core::command::QuotaCommand;

use super::super::long_entries::LimitedReader;
use super::updates::Shard;
use super::*;
use crate::state_machine::apply_entry;
use crate::state_machine::quotas::testing::catalog;

fn shard_with_quota() -> Shard {
    let shard = Shard::new();
    shard.apply(&[QuotaCommand::SetCatalog(catalog(1, &[("*/", 9_000, 9)])).into()]);
    shard
}

#[test]
fn put_reads_only_its_quota_rows_and_can_be_staged_after_a_put_of_the_same_key() {
    let shard = shard_with_quota();
    let state = &shard.state;
    shard.apply(&[put("a/1", "1", 0), put("uncovered", "1", 0)]);
    let now = state.engine().clock();

    for (key, expected) in [("uncovered", 0), ("a/1", 8)] {
        let commands = [put(key, "22", 0)];
        let engine = state.engine();
        let reader = LimitedReader::new(&*engine, usize::MAX);
        apply_entry(&reader, &state.head(), now, state.rules(), commands.iter()).expect("applies");
        assert_eq!(reader.bytes(), expected);

        let refuse = |_, error| panic!("{error}");
        let (staged, _) =
            state.stage_commands(now, &mut commands.to_vec(), std::slice::from_ref, refuse);
        assert!(state.stage_after(&staged, now, commands.iter()).is_some());
    }
}

#[test]
fn changed_tenants_are_reported_once_and_within_a_bound() {
    let shard = shard_with_quota();
    let changed_by = |commands: &[Command]| {
        shard.apply(commands);
        shard.state.take_changed_tenants().map(|tenants| tenants.join(" "))
    };

    assert_eq!(changed_by(&[put("a/1", "1", 0)]), None);
    assert_eq!(changed_by(&[put("a/1", "2", 0), put("b/1", "1", 0)]).as_deref(), Some("b/"));

    let marks = vec![("c/".to_owned(), None)];
    let mark = QuotaCommand::Mark { sequence: 0, marks };
    assert_eq!(changed_by(&[mark.into()]).as_deref(), Some("c/"));

    let many: Vec<_> = (0..300).map(|it| put(&format!("{it:01000}/"), "1", 0)).collect();
    assert_eq!(changed_by(&many), None);
}
